#!/usr/bin/env python3
"""Prints the slowest compilations of the last `cargo --timings`."""

import json
import os
import re
import sys
from pathlib import Path

COUNT = 12


def main() -> int:
    report = Path(os.environ.get("CARGO_TARGET_DIR", "target")) / "cargo-timings/cargo-timing.html"
    # Stable cargo writes only this page. Its table is also in a script, as JSON.
    data = re.search(r"const UNIT_DATA = (\[.*?\]);\n", report.read_text(), re.DOTALL)
    if not data:
        print(f"{report} has no table of times", file=sys.stderr)
        return 1
    units = sorted(json.loads(data[1]), key=lambda unit: -unit["duration"])
    total = sum(unit["duration"] for unit in units)
    if total > 0:
        print(f"The slowest compilations, of {total:.0f} s in all:")
        for unit in units[:COUNT]:
            print(f"{unit['duration']:6.0f} s  {unit['name']} {unit['target'].strip()}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
