#!/usr/bin/env python3
"""Checks that `cargo test -p CRATE` selects the same features as `cargo test --workspace`, and so rebuilds nothing.

Also checks that the features for tests stay out of the binary, and Kubernetes out of the local build.
"""

import json
import platform
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
TARGET = f"{platform.machine()}-unknown-linux-gnu"
TEST_FEATURES = {"sim", "test-util"}

Unit = tuple[str, frozenset[str]]


def cargo(*arguments: str) -> str:
    return subprocess.check_output(["cargo", *arguments, "--locked"], cwd=ROOT, text=True)


def units(*selection: str) -> set[Unit]:
    """Each package that the selection builds, with its features."""
    # Without a target, cargo tree merges the dependencies of build scripts with those of the program.
    lines = cargo("tree", "--target", TARGET, "--prefix", "none", "--format", "{p}|{f}|", *selection).splitlines()
    cells = (line.split("|") for line in lines if "|" in line)
    return {(package.split(" (")[0], frozenset(features.split(",")) - {""}) for package, features, _ in cells}


def problems() -> Iterator[str]:
    shared = units("--workspace")
    for package in json.loads(cargo("metadata", "--no-deps", "--format-version", "1"))["packages"]:
        if not any(target["test"] for target in package["targets"]):
            continue
        for name, features in sorted(units("--package", package["name"]) - shared, key=lambda unit: unit[0]):
            lacking = min((others - features for other, others in shared if other == name), key=len)
            home = "its own dev-dependencies" if name.startswith("ballast") else "tests/features/Cargo.toml"
            yield f"-p {package['name']} builds {name} without {sorted(lacking)}; enable them in {home}"
    for name, features in units("--package", "ballast", "--edges", "no-dev"):
        if features & TEST_FEATURES:
            yield f"the binary contains {name} with {sorted(features & TEST_FEATURES)}"
    for name, _ in units("--package", "ballast", "--edges", "no-dev", "--no-default-features"):
        if name.startswith(("kube", "k8s-")):
            yield f"the build without Kubernetes contains {name}"


if __name__ == "__main__":
    found = list(problems())
    print(*found, f"{int(not found)} passed, {int(bool(found))} failed, 0 skipped", sep="\n")
    sys.exit(bool(found))
