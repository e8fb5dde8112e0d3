#!/usr/bin/env bash
# Runs a group that mixes this version with the last release, under load, through failovers and membership changes.
#
#   tests/mixed-versions.sh                           builds the last release first
#   OLD_BALLAST=path/to/ballast tests/mixed-versions.sh
set -uo pipefail
cd "$(dirname "$0")/.." || exit 1
source tests/lib/steps.sh

install_tools --for core --skip s3
if [ -z "${OLD_BALLAST:-}" ]; then
  OLD_BALLAST=$(scripts/build-release.sh "$(scripts/version.sh --last-release)")/ballast || exit 1
fi
OLD_BALLAST=$(realpath "$OLD_BALLAST")
export OLD_BALLAST
check build cargo test --locked --workspace --tests --no-run || finish
suite "mixed versions" tests/nextest.sh mixed
finish
