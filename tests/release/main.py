"""The command line of tests/release.sh, which describes it."""

import fcntl
import subprocess
import sys
from collections import Counter
from fnmatch import fnmatchcase

from checkout import DIRECTORY, Checkout, git, tracked_files, uncommitted_changes
from results import Results
from runner import Runner, Stopped
from step import Step
from steps import all_steps


def selected(steps: list[Step], patterns: list[str]) -> list[Step]:
    for pattern in patterns:
        if not any(fnmatchcase(step.name, pattern) for step in steps):
            raise ValueError(f"no step matches '{pattern}'; --status lists them")
    return [step for step in steps if any(fnmatchcase(step.name, pattern) for pattern in patterns or ["*"])]


def duration(seconds: int) -> str:
    hours, minutes = divmod(round(seconds / 60), 60)
    return f"{seconds} s" if seconds < 60 else f"{hours} h {minutes} min" if hours else f"{minutes} min"


def estimate(left: list[Step], results: Results) -> str:
    measured = [seconds for step in left if (seconds := results.of(step).seconds) is not None]
    unmeasured = [step for step in left if results.of(step).seconds is None]
    text = f"Steps left: {len(left)}."
    if measured:
        text += f" With a measured time: {len(measured)}, which took {duration(sum(measured))}."
    if unmeasured:
        text += f" Without a measured time: {len(unmeasured)}."
    if fixed := sum(step.soak_minutes for step in unmeasured):
        text += f" The soaks among those are set to run for {duration(fixed * 60)}."
    return text


def print_status(commit: str, steps: list[Step], results: Results) -> bool:
    """Returns whether every step has passed."""
    print(f"Release check of {commit}")
    for step in steps:
        result = results.of(step)
        note = ""
        # A pass after a failure is shown, because an intermittent fault is still a fault.
        if result.outcome == "passed" and result.failures:
            note = f" (failed before: {result.failures})"
        elif result.outcome != "passed" and result.seconds is not None:
            note = f" ({duration(result.seconds)})"
        print(f"{result.outcome:8} {step.name}{note}")
    left = [step for step in steps if results.of(step).outcome != "passed"]
    if left:
        print(estimate(left, results))
    counts = Counter(results.of(step).outcome for step in steps)
    print(f"{counts['passed']} passed, {counts['failed'] + counts['skipped']} failed, {counts['pending']} pending")
    return not left


def main(mode: str, patterns: list[str]) -> int:
    every_step = all_steps()
    steps = selected(every_step, patterns)
    if mode == "list":
        print("\n".join(f"{step.name}\t{step.full_command}" for step in steps))
        return 0
    commit = git("rev-parse", "HEAD")
    if uncommitted_changes():
        raise ValueError(f"there are uncommitted changes, so a result would not describe {commit}")
    tracked = tracked_files(commit)
    keys = {step.name: step.key(tracked) for step in every_step}
    if mode != "status":
        DIRECTORY.mkdir(parents=True, exist_ok=True)
        with (DIRECTORY / "lock").open("w") as lock:
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                raise ValueError("another release check is running in this checkout") from None
            results = Results(keys)
            due = [step for step in steps if mode == "again" or results.of(step).outcome != "passed"]
            Runner(Checkout(commit), tracked, results).run(due)
    return 0 if print_status(commit, steps, Results(keys)) else 1


if __name__ == "__main__":
    try:
        sys.exit(main(sys.argv[1], sys.argv[2:]))
    except Stopped:
        print("stopped; run it again to continue")
        sys.exit(130)
    except (ValueError, subprocess.CalledProcessError) as error:
        print(f"release.sh: {error}", file=sys.stderr)
        sys.exit(2)
