#!/usr/bin/env python3
"""Runs the commands that a page of the manual shows, and compares their output with the page's.

    transcript.py [--block N] [--replace SHOWN=REAL]... PAGE HEADING
    transcript.py --list PAGE...        prints the page, heading and number of each block
    transcript.py --self-test

A transcript is a `console` block, in which commands begin with `$ `. A `yaml` block whose first line is a comment with a
file name is written to the current directory. Output is compared word by word. `...` stands for any words. Words that
vary between runs, such as times and sizes, match each other. A command that only reads is
repeated until its output matches. With TRANSCRIPT_RECORD=1, the output is printed instead of compared.
"""

import argparse
import os
import re
import subprocess
import sys
import textwrap
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

COMMAND_SECONDS = 600
RETRY_SECONDS = 240
HEADING_OR_BLOCK = re.compile(r"^#+ (?P<heading>[^\n]*)|^(?P<indent> *)```(?P<kind>\w*)\n(?P<text>.*?)^(?P=indent)```", re.M | re.S)
FILE_NAME = re.compile(r"# ([\w-]+\.yaml)\n")
READS = re.compile(
    r"(kubectl (-n \S+ )?(get|ballast (status|volumes|pools|disks|snapshots|history|describe|standby list|undelete -A))|ballast pool list)\b"
)
# Numbers, units, and generated names, whose random part may lack a digit.
VARIES = re.compile(r".*\d.*|[KMGT]?i?B\W*|.*-(pool|revert)-.*")
# Counts of replicas do not vary.
COUNT = re.compile(r"\d/\d")


@dataclass(frozen=True)
class Block:
    heading: str
    kind: str
    text: str


def blocks(page: str) -> Iterator[Block]:
    heading = ""
    for match in HEADING_OR_BLOCK.finditer(page):
        if match["heading"]:
            heading = match["heading"]
        else:
            yield Block(heading, match["kind"], textwrap.dedent(match["text"]))


def commands(transcript: str) -> Iterator[tuple[str, str]]:
    """Yields each command with the output that follows it."""
    for entry in re.split(r"^\$ ", transcript, flags=re.M)[1:]:
        command, output = re.split(r"(?<!\\)\n", entry, maxsplit=1)
        yield command, output


def words(output: str) -> str:
    masked = ("#" if VARIES.fullmatch(word) and not COUNT.fullmatch(word) else word for word in output.split())
    return re.sub(r"( #(?= ))+", " #", "".join(f" {word}" for word in masked) + " ").rstrip()


def matches(shown: str, output: str) -> bool:
    pattern = "( .*)?".join(re.escape(part) for part in re.split(r" \.\.\.(?= |$)", words(shown)))
    return re.fullmatch(pattern, words(output)) is not None


def run(command: str, shown: str) -> bool:
    print(f"$ {command}", flush=True)
    deadline = time.monotonic() + (RETRY_SECONDS if READS.match(command) else 0)
    while True:
        result = subprocess.run(
            ["bash", "-o", "pipefail", "-c", command],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=COMMAND_SECONDS,
            check=False,
        )
        is_right = result.returncode == 0 and (bool(os.environ.get("TRANSCRIPT_RECORD")) or matches(shown, result.stdout))
        if is_right or time.monotonic() >= deadline:
            break
        time.sleep(2)
    print(result.stdout, end="")
    if not is_right:
        print(f"It ended with {result.returncode}. The manual shows:\n{shown}", end="")
    return is_right


def run_section(page: Path, heading: str, number: int | None, replacements: list[str]) -> bool:
    def real(text: str) -> str:
        for replacement in replacements:
            text = text.replace(*replacement.split("=", 1))
        return text

    section = [block for block in blocks(page.read_text(encoding="utf-8")) if block.heading == heading]
    for block in section:
        if block.kind == "yaml" and (name := FILE_NAME.match(block.text)):
            Path(name[1]).write_text(real(block.text), encoding="utf-8")
    transcripts = [block.text for block in section if block.kind == "console"]
    chosen = transcripts[number - 1 : number] if number else transcripts
    if not chosen:
        sys.exit(f"{page} has no such transcript under '{heading}'")
    return all(run(real(command), real(shown)) for transcript in chosen for command, shown in commands(transcript))


def print_list(page: Path) -> None:
    headings = [block.heading for block in blocks(page.read_text(encoding="utf-8")) if block.kind == "console"]
    for at, heading in enumerate(headings):
        print(f"{page}\t{heading}\t{headings[: at + 1].count(heading)}")


def self_test() -> None:
    assert matches("data 1 GiB Healthy 3/3 2m 5s\ncstor-pool-a1b2", "data  512 MiB  Healthy 3/3 9s cstor-pool-qzpt")
    assert matches("", "") and matches("...", "") and matches("a\n...\nb", "a b") and matches("a ... d", "a b c d")
    for shown, output in (("Healthy", "Degraded"), ("3/3", "2/3"), ("", "error"), ("a 1", "a"), ("a ... b", "a cb")):
        assert not matches(shown, output), (shown, output)
    page = "# A\n## B\n1. x\n\n   ```console\n   $ a \\\n     b\n   # c\n   $ d\n   ```\n"
    assert [(block.heading, list(commands(block.text))) for block in blocks(page)] == [("B", [("a \\\n  b", "# c\n"), ("d", "")])]


def main() -> int:
    if sys.argv[1:] == ["--self-test"]:
        self_test()
        return 0
    if sys.argv[1:2] == ["--list"]:
        for page in sys.argv[2:]:
            print_list(Path(page))
        return 0
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--block", type=int)
    parser.add_argument("--replace", action="append", default=[])
    parser.add_argument("page", type=Path)
    parser.add_argument("heading")
    arguments = parser.parse_args()
    return 0 if run_section(arguments.page, arguments.heading, arguments.block, arguments.replace) else 1


if __name__ == "__main__":
    sys.exit(main())
