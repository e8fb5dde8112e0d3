"""Runs steps, and records their results as they arrive."""

import os
import re
import signal
import subprocess
import time
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import BinaryIO

from checkout import DIRECTORY, TREE, Checkout
from results import Results
from step import Files, Step

# libiscsi's `[SKIPPED]`, and the tests that nextest leaves to another tier, do not match.
SKIP = re.compile(r"\bSKIPPED[: ]|^[0-9]+ passed, [0-9]+ failed, [1-9][0-9]* skipped$")
SCENARIO_RESULT = re.compile(r"k8s: result of (\S+): (passed|failed)$")


class Stopped(Exception):
    """A signal has asked the check to stop."""


def batches(steps: list[Step]) -> list[list[Step]]:
    """Groups the steps that can share a cluster, at the place of the first."""
    groups: dict[object, list[Step]] = {}
    for step in steps:
        groups.setdefault((step.cluster, step.command, step.reads) if step.cluster else step.name, []).append(step)
    return list(groups.values())


class Runner:
    def __init__(self, checkout: Checkout, tracked: Files, results: Results) -> None:
        self.checkout, self.tracked, self.results = checkout, tracked, results
        self.builds: subprocess.Popen[bytes] | None = None
        self.is_stopped = False
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            signal.signal(number, lambda *_: setattr(self, "is_stopped", True))

    def run(self, steps: list[Step]) -> None:
        waiting = batches(steps)
        try:
            while waiting:
                batch = waiting.pop(0)
                if not batch[0].soak_minutes:
                    self.stop_builds()
                self.checkout.hold({path: entry for step in batch for path, entry in step.inputs(self.tracked).items()})
                if batch[0].soak_minutes and not self.builds:
                    self.start_builds([step for later in waiting for step in later if step.build])
                if self.is_stopped:
                    raise Stopped
                self.run_batch(batch)
        finally:
            self.stop_builds()

    def start(self, command: str, minutes: int, log: Path) -> subprocess.Popen[bytes]:
        with log.open("ab") as output:
            # `timeout` leads a process group, and passes a signal on to all of it. The trap makes bash wait for its
            # command, which may have a cluster to take down.
            return subprocess.Popen(
                ["timeout", "--kill-after=120", f"{minutes}m", "bash", "-c", f"trap 'exit 143' TERM; {command}"],
                cwd=TREE,
                env=self.checkout.environment,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
            )

    def start_builds(self, steps: list[Step]) -> None:
        """Compiles for later steps on what a soak leaves of the cores. They repeat the command, so it may fail here."""
        if not steps:
            return
        log = log_of("builds")
        print(f"== building for later steps meanwhile ({log})", flush=True)
        # Not in the background, because the soak may need apt too.
        for tools in sorted({step.tools for step in steps if step.tools}):
            list(self.lines(self.start(f"scripts/install-tools.sh {tools}", 30, log), log))
        commands = "; ".join(step.build for step in steps)
        self.builds = self.start(f"renice -n 19 -p $$; {commands}", sum(step.limit_minutes for step in steps), log)

    def stop_builds(self) -> None:
        if self.builds:
            stop(self.builds)
        self.builds = None

    def lines(self, process: subprocess.Popen[bytes], log: Path) -> Iterator[str]:
        """Yields the lines of a process's log until the process has ended."""
        with log.open("rb") as file:
            try:
                while process.poll() is None and not self.is_stopped:
                    yield from whole_lines(file)
                    time.sleep(0.05)
                yield from whole_lines(file)
                if self.is_stopped:
                    raise Stopped
                yield file.read().decode(errors="replace")
            finally:
                stop(process)

    def run_batch(self, batch: list[Step]) -> None:
        first, log = batch[0], log_of(batch[0].name)
        print(f"== {' '.join(step.name for step in batch)} ({log})", flush=True)
        # A step that is stopped must not keep an earlier pass.
        for step in batch:
            self.results.record(step, "pending")
        command = " ".join([first.full_command, *(step.scenario for step in batch[1:])])
        began, has_skip = time.monotonic(), False
        process = self.start(command, sum(step.limit_minutes for step in batch), log)

        def finish(step: Step, has_passed: bool) -> None:
            outcome = "failed" if not has_passed else "skipped" if has_skip else "passed"
            seconds = round(time.monotonic() - began)
            if changes := self.checkout.changes():
                outcome = "failed"
                log.with_suffix(".patch").write_text(changes + "\n")
                print(f"{step.name} has changed its checkout ({log.with_suffix('.patch')})")
            self.results.record(step, outcome, seconds)
            print(f"== {step.name} {outcome} after {seconds} s", flush=True)

        shared = {Path(step.scenario).stem: step for step in batch} if len(batch) > 1 else {}
        for line in self.lines(process, log):
            has_skip = has_skip or bool(SKIP.search(line))
            if (report := SCENARIO_RESULT.search(line)) and report[1] in shared:
                finish(shared[report[1]], report[2] == "passed")
                began, has_skip = time.monotonic(), False
        if not shared:
            finish(first, process.returncode == 0)
            return
        # A scenario without a result has failed. So have all, if the command failed and none is to blame.
        outcomes = {step: self.results.of(step).outcome for step in batch}
        is_unexplained = process.returncode != 0 and set(outcomes.values()) == {"passed"}
        for step, outcome in outcomes.items():
            if outcome == "pending" or is_unexplained:
                finish(step, False)


def log_of(name: str) -> Path:
    (DIRECTORY / "logs").mkdir(exist_ok=True)
    return DIRECTORY / "logs" / f"{name}.{datetime.now(UTC):%Y%m%dT%H%M%S.%f}.log"


def whole_lines(file: BinaryIO) -> Iterator[str]:
    """Yields the lines that have been written completely."""
    while (line := file.readline()).endswith(b"\n"):
        yield line[:-1].decode(errors="replace")
    file.seek(-len(line), os.SEEK_CUR)


def stop(process: subprocess.Popen[bytes]) -> None:
    process.terminate()
    process.wait()
