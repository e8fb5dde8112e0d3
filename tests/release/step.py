"""A step of the release check, the files that it can read, and its key."""

import hashlib
import re
from dataclasses import dataclass
from datetime import timedelta

RESULTS = "tests/release/results.tsv"
# What this file says about a step is in the step's key already.
STEP_LIST = "tests/release/steps.py"
SCENARIOS = ("tests/k8s/scenarios/", "benches/cluster/")
# The suites in Rust, which no program contains. A step reads only those that it declares.
# It can also declare the tests of single crates.
CRATE_TESTS, SYSTEM_TESTS, SIMULATOR = SUITES = ("crates/*/tests/", "tests/system/", "tests/sim/src/")
IN_CRATE_TESTS = re.compile(r"^crates/[^/]+/tests/")
# A step reads one of these only if its command names it.
SCRIPTS = (".ci/run",) + tuple(
    f"tests/{name}.sh"
    for name in ("arm64", "install", "kill-test", "migration", "mixed-versions", "semver", "soak", "stock-kernel")
)
# Tests include these pages when they compile, and scripts/package.sh copies them. A step that does not declare one
# gets an empty file in its place.
PLACEHOLDERS = ("CHANGELOG.md", "README.md", "docs/reference/metrics.md", "docs/start/from-cstor.md")
EMPTY = "100644 e69de29bb2d1d6434b8b29ae775ad8c2e48c5391"
EVERYTHING = ("",)

# Maps a path to its mode and its blob, as "MODE HASH".
Files = dict[str, str]


def is_page(path: str) -> bool:
    """Tells whether a file belongs to the manual."""
    return path.startswith("docs/") or path.endswith(".md")


@dataclass(frozen=True)
class Step:
    name: str
    limit_minutes: int
    command: str
    # Prefixes of the paths that the step reads beyond the default, which is no page, scenario or suite.
    reads: tuple[str, ...] = ()
    # Prefixes of the paths that it does not read, although the default includes them.
    ignores: tuple[str, ...] = ()
    # How long a pass counts, if the outcome also depends on the date.
    lifetime: timedelta | None = None
    # Steps with the same cluster run as one command, with all their scenarios as its last arguments.
    cluster: str = ""
    scenario: str = ""
    # The duration of a soak that runs by the clock. The `build` of each later step runs beside it, after
    # scripts/install-tools.sh has been called with that step's `tools`.
    soak_minutes: int = 0
    build: str = ""
    tools: str = ""

    @property
    def full_command(self) -> str:
        return f"{self.command} {self.scenario}".strip()

    def can_read(self, path: str) -> bool:
        if path == RESULTS:
            return False
        if path == self.scenario or path.startswith(self.reads):
            return True
        if IN_CRATE_TESTS.match(path):
            return CRATE_TESTS in self.reads
        if path in SCRIPTS:
            return path in self.command
        return not (is_page(path) or path.startswith((STEP_LIST, *SCENARIOS, *SUITES, *self.ignores)))

    def inputs(self, tracked: Files) -> Files:
        """Returns the files that the step's checkout holds."""
        placeholders = {path: EMPTY for path in PLACEHOLDERS if path in tracked}
        return placeholders | {path: entry for path, entry in tracked.items() if self.can_read(path)}

    def key(self, tracked: Files) -> str:
        lines = [self.full_command, *(f"{entry} {path}" for path, entry in sorted(self.inputs(tracked).items()))]
        return hashlib.sha256("\0".join(lines).encode()).hexdigest()[:16]
