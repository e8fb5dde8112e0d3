#!/usr/bin/env bash
# Runs the whole-system tests that tests/run.sh leaves out. Most need root.
#
#   tests/system.sh [--skip PART[,PART...]]    without installing the tools of browser, monitoring, s3 or system
set -uo pipefail
cd "$(dirname "$0")/.." || exit 1
source tests/lib/steps.sh

read_skip_options "$@"
install_tools --for system --skip="$without"
check build cargo build --locked --workspace --bins --example power_loss || finish
suite "whole-system tests" tests/nextest.sh system
# The release check has a step for this page.
[ -n "${RELEASE_CHECK:-}" ] || suite standalone.md tests/standalone.sh
finish
