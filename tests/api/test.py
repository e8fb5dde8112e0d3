#!/usr/bin/env python3
"""Shows on a small crate that check.py finds each breach of its rules, and nothing else."""

import json
import subprocess
import sys

sys.dont_write_bytecode = True
from check import ROOT, Api, Crate, parse, problems  # noqa: E402

RELEASED = "pub mod old { pub struct Pool { pub size: u64 } pub fn open() {} } mod private { pub fn unreachable() {} }"
# The code after the release, the content of added.txt, and the lines that the check must print.
CASES: list[tuple[str, str, list[str]]] = [
    (RELEASED, "", []),
    (RELEASED + "pub(crate) fn new() {} #[doc(hidden)] pub mod internal { pub enum New {} }", "", []),
    (RELEASED + "pub fn new() {}", "", ["demo::new"]),
    (RELEASED + "pub fn new() {}", "demo::new", []),
    (RELEASED, "demo::new", ["demo::new"]),
    (RELEASED + "pub use private::*;", "", ["demo::unreachable"]),
    (RELEASED + "impl old::Pool { pub fn grow() {} fn private() {} }", "", ["demo::old::Pool grow()"]),
    (RELEASED.replace("pub size", "size"), "", ["demo::old::Pool size"]),
    (RELEASED.replace("pub fn open", "#[doc(hidden)] pub fn open"), "", ["demo::old::open"]),
    (RELEASED + "pub enum New { A }", "demo::New A", ["demo::New"]),
    (RELEASED + "#[non_exhaustive] pub enum New { A }", "demo::New A", []),
    (RELEASED + "#[doc(hidden)] pub mod secret {}", "", ["demo::secret"]),
]


def api_of(code: str) -> Api:
    options = "-Z unstable-options --document-private-items --document-hidden-items --output-format=json"
    command = [ROOT / "tests/lib/unstable-rustdoc.sh", *options.split(), "--edition=2024", "--crate-name=demo"]
    crate = Crate(json.loads(subprocess.check_output([*command, "--output=-", "-"], input=code.encode(), cwd=ROOT)))
    return Api(frozenset(crate.names), frozenset(crate.closed), frozenset(crate.hidden))


def main() -> int:
    released, failed = set(api_of(RELEASED).names), 0
    for code, added, expected in CASES:
        found = [line for _, lines in problems(api_of(code), released, parse(added)) for line in lines]
        if found != expected:
            print(f"FAILED: {code}\n    gives {found}, not {expected}")
            failed += 1
    print(f"{len(CASES) - failed} passed, {failed} failed, 0 skipped")
    return int(failed > 0)


if __name__ == "__main__":
    sys.exit(main())
