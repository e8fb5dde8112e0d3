#!/usr/bin/env bash
# The long kill test: half an hour of random kill -9 under the checked load.
#
#   tests/kill-test.sh                                     a new seed, printed at the start
#   KILL_SEED=4711 KILL_SECONDS=600 tests/kill-test.sh     that seed again, for ten minutes
set -euo pipefail
cd "$(dirname "$0")/.."
./scripts/install-tools.sh --for core --skip s3
export PATH=$PATH:${CARGO_HOME:-$HOME/.cargo}/bin:$PWD/target/tools
export KILL_SECONDS=${KILL_SECONDS:-1800}
# Only the program is a release build, as in tests/soak.sh.
cargo build --release -p ballast
export BALLAST_BIN=${BALLAST_BIN:-$(realpath "${CARGO_TARGET_DIR:-target}/release/ballast")}
exec cargo test -p ballast-tests --test system -- kill_test::answered_writes_survive_kills
