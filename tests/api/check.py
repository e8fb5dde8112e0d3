#!/usr/bin/env python3
"""Checks that the documented Rust API is the released one, plus what tests/api/added.txt lists.

    tests/api/check.py                 checks this checkout
    tests/api/check.py --list JSON     prints released.txt, from a directory of tests/lib/describe-api.sh

docs/internals/compatibility.md has the rules. An item is named by each path that reaches it. A line of the lists
is a path, followed by the fields, variants and methods of that item.
"""

import json
import re
import subprocess
import sys
import tempfile
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
HEADER = "# The documented Rust items of the last release. Generated; see docs/internals/compatibility.md."
MAY_DEPRECATE = {
    # They select ring, which rustls deprecates.
    "crates/backup/src/store/tls.rs",
    "crates/rpc/src/tls/credentials.rs",
    # They call a deprecated function of rustix.
    "crates/csi/src/node/linux/mount.rs",
    "crates/csi/src/node/linux/program.rs",
    # A whole released module.
    "crates/kubeutil/src/queue.rs",
}

Item = dict[str, Any]
# The path of an item and the name of one of its members, which is empty for the item itself.
Name = tuple[str, str]


@dataclass(frozen=True)
class Api:
    names: frozenset[Name]
    # Enums and structs to which no variant or field can be added.
    closed: frozenset[str]
    # Hidden public modules.
    hidden: frozenset[str]


def has_attribute(item: Item, pattern: str) -> bool:
    return any(re.search(pattern, json.dumps(attribute)) for attribute in item["attrs"])


def is_hidden(item: Item) -> bool:
    return has_attribute(item, r"doc\(hidden\)")


class Crate:
    """Walks the items that another crate can name and that rustdoc shows."""

    def __init__(self, description: Item) -> None:
        self.index: dict[str, Item] = description["index"]
        self.names: set[Name] = set()
        self.closed: set[str] = set()
        self.hidden: set[str] = set()
        root = self.index[str(description["root"])]
        self.visit(root, root["name"], ())

    def items(self, ids: Iterable[int | None]) -> Iterator[Item]:
        return (self.index[str(id)] for id in ids if str(id) in self.index)

    def visit(self, item: Item, path: str, parents: tuple[int, ...]) -> None:
        if is_hidden(item):
            if "module" in item["inner"]:
                self.hidden.add(path)
            return
        self.names.add((path, ""))
        self.names.update((path, member) for member in self.members(item))
        if self.is_closed(item):
            self.closed.add(path)
        if "module" in item["inner"]:
            self.visit_contents(item, path, parents)

    def visit_contents(self, module: Item, path: str, parents: tuple[int, ...]) -> None:
        if module["id"] in parents:
            return
        parents = (*parents, module["id"])
        for item in self.items(module["inner"]["module"]["items"]):
            if item["visibility"] != "public":
                continue
            export = item["inner"].get("use")
            if not export:
                self.visit(item, f"{path}::{item['name']}", parents)
            elif not is_hidden(item):
                self.visit_export(export, path, parents)

    def visit_export(self, export: Item, path: str, parents: tuple[int, ...]) -> None:
        target = next(self.items([export["id"]]), None)
        if target and not export["is_glob"]:
            self.visit(target, f"{path}::{export['name']}", parents)
        elif target and "module" in target["inner"]:
            self.visit_contents(target, path, parents)
        else:
            # The item of another crate, whose own list has its members.
            self.names.add((f"{path}::{export['name']}{'::*' * export['is_glob']}", ""))

    def fields(self, kind: Item | str) -> list[Item]:
        if isinstance(kind, str):
            return []
        (fields,) = kind.values()
        return list(self.items(fields["fields"] if isinstance(fields, dict) else fields))

    def members(self, item: Item) -> Iterator[str]:
        ((kind, inner),) = item["inner"].items()
        members = []
        if kind == "struct":
            members = [field for field in self.fields(inner["kind"]) if field["visibility"] == "public"]
        elif kind in ("enum", "trait"):
            members = list(self.items(inner["variants" if kind == "enum" else "items"]))
        if kind in ("struct", "enum"):
            for block in self.items(inner["impls"]):
                if block["inner"]["impl"]["trait"] is None and not is_hidden(block):
                    methods = self.items(block["inner"]["impl"]["items"])
                    members += [method for method in methods if method["visibility"] == "public"]
        for member in members:
            if not is_hidden(member):
                yield member["name"] + "()" * ("function" in member["inner"])

    def is_closed(self, item: Item) -> bool:
        if has_attribute(item, "non_exhaustive"):
            return False
        if struct := item["inner"].get("struct"):
            return all(field["visibility"] == "public" for field in self.fields(struct["kind"]))
        return "enum" in item["inner"]


def read_api(directory: Path) -> Api:
    libraries = {f"ballast_{path.parts[-3].replace('-', '_')}" for path in ROOT.glob("crates/*/src/lib.rs")}
    crates = [Crate(json.loads(path.read_text())) for path in directory.glob("*.json") if path.stem in libraries]
    return Api(*(frozenset().union(*(getattr(c, part) for c in crates)) for part in ("names", "closed", "hidden")))


def parse(text: str) -> set[Name]:
    lines = (line.split() for line in text.splitlines() if line.strip() and not line.startswith("#"))
    return {(path, member) for path, *members in lines for member in ("", *members)}


def lines_of(names: Iterable[Name]) -> list[str]:
    members: dict[str, list[str]] = {}
    for path, member in sorted(names):
        members.setdefault(path, []).extend(filter(None, [member]))
    return [" ".join([path, *names]) for path, names in members.items()]


def problems(api: Api, released: set[Name], added: set[Name]) -> Iterator[tuple[str, list[str]]]:
    """Yields each rule, and what breaks it."""
    yield "released items are neither removed nor hidden", lines_of(released - api.names)
    yield (
        "a new item is private, in a hidden module `internal`, or listed in tests/api/added.txt",
        lines_of(api.names - released - added),
    )
    yield "tests/api/added.txt lists only items that exist", lines_of(added - api.names)
    new_closed = sorted(path for path in api.closed if (path, "") not in released)
    yield "a new enum, or a new struct with only public fields, is #[non_exhaustive]", new_closed
    misnamed = sorted(path for path in api.hidden if not path.endswith("::internal"))
    yield "a hidden module is named `internal`", misnamed


def deprecations_outside_compat() -> list[str]:
    """Clippy refuses the use of a deprecated item, so this finds the files that declare one or allow its use."""
    sources = (path.relative_to(ROOT) for path in ROOT.glob("crates/*/src/**/*.rs"))
    checked = (path for path in sources if not {"compat", "tests"} & {*path.parts, path.stem})
    attribute = re.compile(r"#!?\[((allow|expect)\([^)]*)?\bdeprecated\b")
    return sorted({str(path) for path in checked if attribute.search((ROOT / path).read_text())} - MAY_DEPRECATE)


def check() -> int:
    with tempfile.TemporaryDirectory(prefix="ballast-api.") as work:
        subprocess.run([ROOT / "tests/lib/describe-api.sh", ROOT, f"{work}/json"], check=True)
        api = read_api(Path(work) / "json")
    released, added = (parse((HERE / name).read_text()) for name in ("released.txt", "added.txt"))
    results = list(problems(api, released, added))
    results.append(("only `compat` declares or uses deprecated items", deprecations_outside_compat()))
    for rule, lines in results:
        print(f"test {rule} ... {'FAILED' if lines else 'ok'}")
        print(*(f"    {line}\n" for line in lines), sep="", end="")
    failed = sum(bool(lines) for _, lines in results)
    print(f"{len(results) - failed} passed, {failed} failed, 0 skipped")
    return int(failed > 0)


if __name__ == "__main__":
    match sys.argv[1:]:
        case []:
            sys.exit(check())
        case ["--list", directory]:
            print(HEADER, *lines_of(read_api(Path(directory)).names), sep="\n")
        case _:
            print(__doc__, file=sys.stderr)
            sys.exit(2)
