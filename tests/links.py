#!/usr/bin/env python3
"""Checks the manual's links, and prints the results as `cargo test` does.

A redirect is a page that only says where its content has moved. It exists for the links in
tests/released-links.txt; nothing in the repository may refer to it. External URLs are not fetched.
"""

import os
import re
import sys
import tempfile
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path
from urllib.parse import unquote

ROOT = Path(__file__).resolve().parent.parent
DOCS = "docs"
INDEX = f"{DOCS}/README.md"
RELEASED = "tests/released-links.txt"
NOT_SOURCES = {".git", "__pycache__", "ballast-data", "node_modules"}

FENCED_CODE = re.compile(r"^ *(```|~~~).*?^ *\1", re.DOTALL | re.MULTILINE)
INLINE_CODE = re.compile(r"`[^`]*`")
HEADING = re.compile(r"^#{1,6} +(.*?) *$", re.MULTILINE)
LINK = re.compile(r"\]\(<?([^)\s>]+)[^)]*\)|^\[[^]]+\]: +(\S+)", re.MULTILINE)
URL = re.compile(r"\b[a-z][a-z0-9+.-]*://\S+|\bmailto:\S+")
MENTION = re.compile(rf"(?<![\w-]){DOCS}/[\w/.-]+\.md(?:#[\w-]+)?")
REDIRECT = re.compile(r"\A# .*\n\nThis page has moved to ")


def text_files(root: Path) -> Iterator[tuple[Path, str]]:
    """Yields the path and content of each text file, without build output."""
    for directory, children, names in os.walk(root):
        # Cargo marks its target directory with CACHEDIR.TAG; crates/target is a source directory.
        is_output = Path(directory) == root / "target" or "CACHEDIR.TAG" in names
        children[:] = [] if is_output else sorted(set(children) - NOT_SOURCES)
        for name in [] if is_output else sorted(names):
            file = Path(directory, name)
            try:
                yield file, file.read_text(encoding="utf-8")
            except (UnicodeDecodeError, FileNotFoundError):
                continue


def anchors(markdown: str) -> set[str]:
    """Returns the anchors that GitHub generates for the headings. Repeats get the suffix -1, -2, ..."""
    titles = (re.sub(r"\]\([^)]*\)", "", title) for title in HEADING.findall(FENCED_CODE.sub("", markdown)))
    counts = Counter(re.sub(r"[^\w -]", "", title.lower()).replace(" ", "-") for title in titles)
    return {f"{slug}-{repeat}" if repeat else slug for slug, count in counts.items() for repeat in range(count)}


def relative_links(markdown: str) -> Iterator[str]:
    for inline, definition in LINK.findall(INLINE_CODE.sub("", FENCED_CODE.sub("", markdown))):
        if not URL.match(inline or definition):
            yield inline or definition


def destination(page: Path, link: str) -> Path:
    path = unquote(link.partition("#")[0])
    return Path(os.path.normpath(page.parent / path)) if path else page


def is_redirect(file: Path) -> bool:
    return file.suffix == ".md" and bool(REDIRECT.match(file.read_text(encoding="utf-8")))


def fault(file: Path, link: str, allow_redirect: bool = False) -> str | None:
    """Returns what is wrong with a link that leads to `file`."""
    anchor = link.partition("#")[2]
    if not file.exists():
        return "no such file"
    if is_redirect(file) and not allow_redirect:
        return "the page has moved"
    if anchor and file.suffix == ".md" and anchor not in anchors(file.read_text(encoding="utf-8")):
        return "no such heading"
    return None


def markdown_links(root: Path) -> Iterator[str]:
    for page, text in text_files(root):
        for link in relative_links(text) if page.suffix == ".md" else ():
            if reason := fault(destination(page, link), link):
                yield f"{page.relative_to(root)}: {link}: {reason}"


def mentioned_pages(root: Path) -> Iterator[str]:
    for file, text in text_files(root):
        if file == root / RELEASED or DOCS not in text:
            continue
        text = URL.sub("", LINK.sub("", text) if file.suffix == ".md" else text)
        for link in dict.fromkeys(MENTION.findall(text)):
            if reason := fault(root / link.partition("#")[0], link):
                yield f"{file.relative_to(root)}: {link}: {reason}"


def released_links(root: Path) -> Iterator[str]:
    for link in (root / RELEASED).read_text(encoding="utf-8").splitlines():
        if link and not link.startswith("#"):
            if reason := fault(root / link.partition("#")[0], link, allow_redirect=True):
                yield f"{RELEASED}: {link}: {reason}"


def index(root: Path) -> Iterator[str]:
    listed = {destination(root / INDEX, link) for link in relative_links((root / INDEX).read_text(encoding="utf-8"))}
    for page in sorted((root / DOCS).rglob("*.md")):
        if page != root / INDEX and page not in listed and not is_redirect(page):
            yield f"{INDEX}: {page.relative_to(root)}: not listed"


CHECKS: tuple[Callable[[Path], Iterator[str]], ...] = (markdown_links, mentioned_pages, released_links, index)

# A correct manual. Each self-test adds one file to it, and expects these problems.
SAMPLE = {
    INDEX: "# Index\n\n[A](start/a.md#the-io-path), [again](start/a.md#the-io-path-1), [top](#index)\n",
    f"{DOCS}/start/a.md": "# A\n## The `I/O` path\n## The I/O path\n```\n# Comment\n[x](code.md)\n```\n`[x](code.md)`\n",
    f"{DOCS}/a.md": "# A\n\nThis page has moved to [start/a.md](start/a.md).\n",
    RELEASED: f"# Comment\n{DOCS}/a.md\n",
}
SELF_TESTS = {
    "accepts correct links": ("b.md", f"[x](https://example.com/{DOCS}/b.md) {DOCS}/start/a.md#a.", []),
    "finds a broken path": ("b.md", "[two\nlines](c.md)", ["no such file"]),
    "finds a broken reference link": ("b.md", "[x]: c.md", ["no such file"]),
    "finds a broken anchor": ("b.md", f"[x]({DOCS}/start/a.md#comment)", ["no such heading"]),
    "finds a broken anchor within a page": ("b.md", "# B\n[x](#c)", ["no such heading"]),
    "finds a link to a redirect": ("b.md", f"[x]({DOCS}/a.md)", ["the page has moved"]),
    "finds a broken path in a source": ("crates/target/a.rs", f'"../../{DOCS}/b.md"', ["no such file"]),
    "finds a broken anchor in a chart": ("charts/a.yaml", f"url: {DOCS}/start/a.md#b", ["no such heading"]),
    "finds a broken released link": (RELEASED, f"{DOCS}/b.md\n{DOCS}/a.md#b\n", ["no such file", "no such heading"]),
    "finds a page that the index omits": (f"{DOCS}/start/b.md", "# B\n", ["not listed"]),
}


def self_test(name: str, content: str, expected: list[str]) -> list[str]:
    with tempfile.TemporaryDirectory() as directory:
        root = Path(directory)
        for path, text in (SAMPLE | {name: content}).items():
            (root / path).parent.mkdir(parents=True, exist_ok=True)
            (root / path).write_text(text, encoding="utf-8")
        found = [problem for check in CHECKS for problem in check(root)]
    return [] if [problem.rpartition(": ")[2] for problem in found] == expected else [f"expected {expected}, found {found}"]


def main(root: Path) -> int:
    results = {f"the link check {title}": self_test(*case) for title, case in SELF_TESTS.items()}
    results |= {check.__name__.replace("_", " "): list(check(root)) for check in CHECKS}
    for title, found in results.items():
        print(f"test {title} ... {'FAILED' if found else 'ok'}", *found, sep="\n  ")
    failed = sum(map(bool, results.values()))
    print(f"test result: {'FAILED' if failed else 'ok'}. {len(results) - failed} passed; {failed} failed; 0 ignored")
    return int(failed > 0)


if __name__ == "__main__":
    sys.exit(main(ROOT))
