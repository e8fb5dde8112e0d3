#!/usr/bin/env bash
# Runs one tier of the Rust tests with cargo-nextest, and counts a test that prints SKIPPED as skipped.
#
#   tests/nextest.sh crates|core|system|mixed [option of `cargo nextest run`...]
#
# `core` is `crates` plus a few whole-system tests. `mixed` needs an earlier release (tests/mixed-versions.sh).
# `system` is every other test.
set -uo pipefail
cd "$(dirname "$0")/.." || exit 1
export PATH=${CARGO_HOME:-$HOME/.cargo}/bin:$PWD/target/tools:$PATH

readonly CRATES='not (package(=ballast-tests) & kind(test))'
readonly CORE="$CRATES | test(/^(volume_roundtrip|restart|snapshots|kill_test|io_cost)::|^replication::pools_of_format_/)"
readonly MIXED='package(=ballast-tests) & test(/^mixed_versions::/)'
case ${1:-} in
  crates) profile=core filter=$CRATES ;;
  core) profile=core filter=$CORE ;;
  system) profile=system filter="not ($CORE | $MIXED)" ;;
  mixed) profile=system filter=$MIXED ;;
  *) sed -n '2,7s/^# \{0,1\}//p' tests/nextest.sh; exit 2 ;;
esac
# The release check gives the tests that read the manual steps of their own.
filter="($filter) & (${TEST_FILTER:-all()})"

# Short runs of the randomised tests; tests/soak.sh has the long ones.
export MODEL_SEEDS=${MODEL_SEEDS:-12} FLIPS=${FLIPS:-300} BALLAST_ROUNDS=${BALLAST_ROUNDS:-48}
export SOAK_SECONDS=${SOAK_SECONDS:-30} KILL_SECONDS=${KILL_SECONDS:-30}
# The release check runs all seeds of the longest tests.
[ -n "${RELEASE_CHECK:-}" ] || export SEED_PERCENT=${SEED_PERCENT:-50}
# A fixed order, so that two minutes always cover the same commands. tests/soak.sh takes a new seed.
export CAMPAIGN_SEED=${CAMPAIGN_SEED:-1}

# The replica crate's tests preallocate new pools all the time, and would saturate the disk. Four run at once
# (.config/nextest.toml), and each needs up to 2 GiB.
memory=''
trap 'rm -rf $memory' EXIT
trap 'exit 130' INT TERM
if (($(df -k --output=avail /dev/shm | tail -n 1) + 0 > 10 << 20)); then
  memory=$(mktemp -d /dev/shm/ballast-tests.XXXXXX) && export BALLAST_GROUP_DIR=$memory
fi

report=target/nextest/$profile/junit.xml
rm -f "$report"
cargo nextest run --locked --workspace --tests --profile $profile --filterset "$filter" "${@:2}"
status=$?
[ ! -e "$report" ] || tests/lib/summary.py "$report" || status=1
exit $status
