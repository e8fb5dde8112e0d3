#!/usr/bin/env python3
"""Sums up a JUnit report of cargo-nextest, and names its slowest tests.

A test that passed but printed a SKIPPED line counts as skipped.
"""

import re
import sys
from xml.etree import ElementTree

# libiscsi's own `[SKIPPED]` marks an optional SCSI command, and the conformance tests check those themselves.
SKIP_LINE = re.compile(r"\bSKIPPED[: ].*")
SLOWEST = 12


def main(report: str) -> int:
    passed = failed = skipped = 0
    cases = {f"{case.get('classname')} {case.get('name')}": case for case in ElementTree.parse(report).iter("testcase")}
    seconds = {name: float(case.get("time", 0)) for name, case in cases.items()}
    print(f"The slowest tests, of {sum(seconds.values()):.0f} s in all:")
    for name in sorted(seconds, key=lambda name: -seconds[name])[:SLOWEST]:
        print(f"{seconds[name]:6.0f} s  {name}")
    for name, case in cases.items():
        output = "\n".join(case.findtext(stream) or "" for stream in ("system-out", "system-err"))
        if case.find("failure") is not None or case.find("error") is not None:
            print(f"test {name} ... FAILED")
            failed += 1
        elif reason := SKIP_LINE.search(output):
            print(f"test {name} ... {reason[0].removesuffix(')')}")
            skipped += 1
        else:
            passed += 1
    print(f"{passed} passed, {failed} failed, {skipped} skipped")
    return int(failed > 0)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1]))
