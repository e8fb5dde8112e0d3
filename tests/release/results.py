"""The tracked file of results, which has one line for each step.

Git merges it by keeping the lines of both sides (.gitattributes), so a step can have several. The next write drops
all but one.
"""

from dataclasses import dataclass, replace
from datetime import UTC, datetime
from pathlib import Path

from step import RESULTS, Step

HEADER = "# Written by tests/release.sh: step, key, result, failures with this key, seconds of the last pass, time.\n"
TIME = "%Y-%m-%dT%H:%M:%SZ"
OUTCOMES = ("passed", "failed", "skipped", "pending")


@dataclass(frozen=True)
class Result:
    key: str
    outcome: str = "pending"
    failures: int = 0
    # Of the last pass, even if that had another key.
    seconds: int | None = None
    time: datetime = datetime.fromtimestamp(0, UTC)


class Results:
    def __init__(self, keys: dict[str, str]) -> None:
        """Reads the results of the steps that `keys` names, and raises ValueError for a malformed line."""
        self.keys = keys
        self.rows: dict[str, Result] = {}
        lines = Path(RESULTS).read_text().splitlines() if Path(RESULTS).exists() else []
        for name, row in (parse(line) for line in lines if line and not line.startswith("#")):
            if name in keys:
                self.rows[name] = self.merged(name, self.rows.get(name, row), row)

    def merged(self, name: str, *rows: Result) -> Result:
        best = max(rows, key=lambda row: (row.key == self.keys[name], row.time, row.outcome != "passed"))
        return replace(best, failures=max(row.failures for row in rows if row.key == best.key))

    def of(self, step: Step) -> Result:
        """Returns the step's result for its present inputs."""
        key = self.keys[step.name]
        row = self.rows.get(step.name, Result(key))
        if row.key != key:
            return Result(key, seconds=row.seconds)
        if row.outcome == "passed" and step.lifetime and datetime.now(UTC) - row.time > step.lifetime:
            return replace(row, outcome="pending")
        return row

    def record(self, step: Step, outcome: str, seconds: int | None = None) -> None:
        row = self.of(step)
        is_new_failure = outcome == "failed" and row.outcome != "failed"
        seconds = seconds if outcome == "passed" else row.seconds
        self.rows[step.name] = Result(row.key, outcome, row.failures + is_new_failure, seconds, datetime.now(UTC))
        # A crash must not leave half a file.
        draft = Path("target/release-check/results.new")
        draft.write_text(HEADER + "".join(line_of(name, row) for name, row in sorted(self.rows.items())))
        try:
            draft.replace(RESULTS)
        except OSError:  # target/ is on another file system.
            Path(RESULTS).write_text(draft.read_text())


def line_of(name: str, row: Result) -> str:
    seconds = "-" if row.seconds is None else row.seconds
    return f"{name}\t{row.key}\t{row.outcome}\t{row.failures}\t{seconds}\t{row.time:{TIME}}\n"


def parse(line: str) -> tuple[str, Result]:
    try:
        name, key, outcome, failures, seconds, time = line.split("\t")
        if outcome not in OUTCOMES:
            raise ValueError(f"unknown result {outcome}")
        when = datetime.strptime(time, TIME).replace(tzinfo=UTC)
        return name, Result(key, outcome, int(failures), None if seconds == "-" else int(seconds), when)
    except ValueError as error:
        raise ValueError(f"{RESULTS} has a malformed line; delete it: {line!r} ({error})") from error
