#!/usr/bin/env bash
# Builds Ballast and runs the crate tests, the simulator, and a few whole-system tests through iSCSI.
# It installs what these need. The last line is "N passed, N failed, N skipped". CONTRIBUTING.md has the other tiers.
#
#   tests/run.sh
#   tests/run.sh --quick      without the whole-system tests and their tools
#   tests/run.sh --skip s3    without installing the S3 servers, whose tests may then be SKIPPED
set -uo pipefail
cd "$(dirname "$0")/.." || exit 1
source tests/lib/steps.sh

read_skip_options "${@/#--quick/--skip=system}"
tier=core
if skips system; then tier=crates without+=,iscsi; fi

# The test tools download while the compiler works.
install_tools --for run
start "test tools" scripts/install-tools.sh --for core --skip="$without"
check build cargo test --locked --workspace --tests --no-run --timings || finish
tests/lib/slowest-crates.py
follow "test tools" || { failed=1; finish; }
suite tests tests/nextest.sh $tier
suite "documentation tests" tests/doctests.sh
finish
