"""The steps of the release check, in the order in which they run."""

import subprocess
from collections.abc import Iterator
from dataclasses import replace
from datetime import timedelta
from pathlib import Path

from step import EVERYTHING, SIMULATOR, SUITES, SYSTEM_TESTS, Step, is_page

INSTALL = "scripts/install-tools.sh"
# As in tests/k8s/run. --examples selects the features that the tests use, so the binary is built once.
DEV_BUILD = "cargo build --locked --package ballast --bins --examples"
HARNESS = "tests/k8s/"
KUBERNETES = ("charts/", "examples/", HARNESS)
METRICS = "docs/reference/metrics.md"
# The Rust tests that read pages, as filters of cargo-nextest. They have steps of their own.
CRATE_PAGE_TESTS = (
    "(package(=ballast-target) & test(/::compliance::/))"
    " | test(guide_deletes_the_webhook_and_then_uninstalls_without_hooks)"
    " | test(the_manual_lists_exactly_the_series_that_exist)"
)
SYSTEM_PAGE_TESTS = "test(a_port_in_use_does_not_stop_io)"


def all_steps() -> list[Step]:
    return [*without_cluster(tiers()), *manual(), *clusters(), *soaks(), *without_cluster(packages()), advisories()]


def without_cluster(steps: Iterator[Step]) -> Iterator[Step]:
    return (replace(step, ignores=(*step.ignores, HARNESS)) for step in steps)


def tiers() -> Iterator[Step]:
    yield Step("tests", 90, f"TEST_FILTER='not ({CRATE_PAGE_TESTS})' tests/run.sh", reads=SUITES)
    yield Step("lint", 90, "tests/lint.sh --only-compiler", reads=SUITES)
    yield Step(
        "system",
        90,
        f"{INSTALL} --for system && scripts/uml-nvme.sh &&"
        f" BALLAST_BACKUP_ROUNDS=3 TEST_FILTER='not {SYSTEM_PAGE_TESTS}' tests/system.sh",
        reads=SUITES,
    )
    yield Step("mixed-versions", 90, "tests/mixed-versions.sh", reads=SUITES)
    yield Step("migration", 60, f"{INSTALL} --for migration && {DEV_BUILD} && tests/migration.sh")
    # Debian 12's kernel, and the newest that Debian offers.
    for suite in ("bookworm", "trixie-backports"):
        tools = f"{INSTALL} --for system && {INSTALL} --for migration"
        yield Step(f"stock-kernel-{suite}", 60, f"{tools} && {DEV_BUILD} && tests/stock-kernel.sh {suite}")
    yield Step("semver", 90, "tests/semver.sh")


def manual() -> Iterator[Step]:
    """Every step that reads a page, except for scenarios."""
    yield Step("manual-lint", 30, "tests/lint.sh --no-compiler", reads=EVERYTHING)
    yield Step("manual-package", 30, "tests/install.sh manual", reads=EVERYTHING)
    yield Step(
        "manual-crate-tests",
        90,
        f"{INSTALL} --for core && TEST_FILTER='{CRATE_PAGE_TESTS}' tests/nextest.sh crates",
        reads=(*SUITES, METRICS, "docs/reference/compliance.md", "docs/start/from-cstor.md"),
    )
    yield Step(
        "manual-metrics",
        90,
        f"{INSTALL} --for system && {DEV_BUILD} && TEST_FILTER='{SYSTEM_PAGE_TESTS}' tests/nextest.sh system",
        reads=(*SUITES, METRICS),
    )
    yield Step(
        "manual-standalone",
        60,
        f"{INSTALL} --for core && {DEV_BUILD} && tests/standalone.sh",
        reads=("docs/start/standalone.md", "docs/operate/backups.md", "docs/operate/mirrors.md"),
    )


def clusters() -> Iterator[Step]:
    scenarios = sorted(Path("tests/k8s/scenarios").glob("*.sh"))
    yield from on_clusters("scenario-{name}", "", scenarios)
    nvme = [file for file in scenarios if file.name[:2] in ("11", "21", "22", "31")]
    yield from on_clusters("nvme-scenario-{number}", " --protocol nvme", nvme)
    fencing = [file for file in nvme if file.name.startswith("22")]
    yield from on_clusters("nvme-secret-nqn-scenario-{number}", " --protocol nvme --without-nvme-auth", fencing)
    # These set no limit on their figures, but they check the data that they write.
    yield from on_clusters("benchmark-{name}", "", sorted(Path("benches/cluster").glob("*.sh")))
    upgrade = ("tests/k8s/scenarios/61-",)
    # The negative control passes if the upgrade fails at the check of the image.
    control = "KEEP_OLD_IMAGE=1 tests/k8s/run 61 | grep '^FAIL .*: the image was replaced'"
    yield Step("upgrade-without-the-image", 120, control, reads=upgrade)
    for release in ("65312ab", "a9019dc"):
        yield Step(f"upgrade-from-{release}", 120, f"RELEASE={release} tests/k8s/run --strict 61", reads=upgrade)


def on_clusters(name: str, options: str, files: list[Path]) -> Iterator[Step]:
    listing = subprocess.run(["tests/k8s/run", "--list", *files], check=True, stdout=subprocess.PIPE, text=True)
    for file, line in zip(files, listing.stdout.splitlines(), strict=True):
        _, minutes, cluster = line.split("\t")
        covers = [row.split()[2:] for row in file.read_text().splitlines() if row.startswith("# covers:")]
        yield Step(
            name.format(name=file.stem, number=file.name[:2]),
            # A scenario may first build Ballast, an earlier release and the CSI sidecars.
            int(minutes) + 60,
            f"tests/k8s/run --strict{options}",
            reads=tuple(path for paths in covers for path in paths if is_page(path)),
            cluster="" if cluster.endswith("alone") else cluster,
            scenario=str(file),
        )


def soaks() -> Iterator[Step]:
    """Those that run by the clock come first, so that the builds of the other steps can run beside them."""
    # This builds the release binary, which the soaks then use.
    yield Step("operator-scale", 90, f"{INSTALL} --for bench-all && benches/operator.sh")
    yield Step("soak-undo", 360, "tests/soak.sh undo", reads=(SYSTEM_TESTS,), ignores=KUBERNETES)
    for name, minutes, command in (
        ("campaign", 120, "tests/soak.sh campaign"),
        ("campaign-single-target", 30, "CAMPAIGN_STANDBY=0 CAMPAIGN_SECONDS=1800 tests/soak.sh campaign"),
        ("file_systems", 30, "tests/soak.sh file_systems"),
        ("database", 30, "tests/soak.sh database"),
        ("kills", 30, "tests/kill-test.sh"),
    ):
        limit = minutes + 240
        reads = (SYSTEM_TESTS, "examples/check-database.sh") if name == "database" else (SYSTEM_TESTS,)
        yield Step(f"soak-{name}", limit, command, reads=reads, ignores=KUBERNETES, soak_minutes=minutes)
    yield seeded("fresh-seeds", "fresh", (SIMULATOR,))
    yield seeded("soak-simulation", "simulation", (SIMULATOR,))
    yield seeded("soak-seeds", "seeds", tests_of("pool", "replica", "client", "target"))
    # The 2,000 seeds take hours, and an interrupted step starts again. Each quarter takes its own random start.
    for quarter in "1234":
        yield seeded(f"soak-standby-{quarter}", "standby", tests_of("standby"), "STANDBY_SEEDS=500 ")


def seeded(name: str, part: str, suites: tuple[str, ...], variables: str = "") -> Step:
    command, build = f"{variables}tests/soak.sh {part}", f"tests/soak.sh --build {part}"
    return Step(name, 360, command, reads=suites, ignores=KUBERNETES, tools="--for system", build=build)


def tests_of(*crates: str) -> tuple[str, ...]:
    return tuple(f"crates/{crate}/tests/" for crate in crates)


def packages() -> Iterator[Step]:
    # In target/, a static build would hold cargo's lock on target/release, for which each soak waits.
    static = "CARGO_TARGET_DIR=$PWD/target/static"
    yield Step(
        "package-archive",
        90,
        f"{static} tests/install.sh archive",
        tools="--for package",
        build=f"{static} image/static.sh",
    )
    yield Step("package-run", 90, "tests/install.sh run", build="scripts/run.sh --help")
    yield Step(
        "arm64",
        180,
        f"{INSTALL} --for arm64 && {DEV_BUILD} && {static} tests/arm64.sh --amd64 target/debug/ballast",
        tools="--for arm64",
        build=f"{static} image/static.sh arm64",
    )
    yield Step("package-cargo", 90, "tests/install.sh cargo")


def advisories() -> Step:
    """The last step, so that its pass is recent when the check ends."""
    return Step("advisories", 20, f"{INSTALL} --for lint && cargo deny check advisories", lifetime=timedelta(days=1))
