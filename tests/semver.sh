#!/usr/bin/env bash
# Checks with cargo-semver-checks that Rust code written against a release still compiles.
#
#   tests/semver.sh [COMMIT]    default: the last release
set -euo pipefail
cd "$(dirname "$0")/.."
export PATH=${CARGO_HOME:-$HOME/.cargo}/bin:$PWD/target/tools:$PATH
release=$(git rev-parse --verify --short=7 --end-of-options "${1:-$(scripts/version.sh --last-release)}^{commit}")
readonly WORK=$PWD/target/semver
readonly BASELINE=$WORK/$release

scripts/install-tools.sh --for semver
if [ ! -d "$BASELINE/json" ]; then
  mkdir -p "$BASELINE"
  git archive "$release" | tar --extract --touch --directory "$BASELINE"
  tests/lib/describe-api.sh "$BASELINE" "$BASELINE/json"
fi
tests/lib/describe-api.sh . "$WORK/current"

passed=0 failed=0
for library in "$BASELINE"/crates/*/src/lib.rs; do
  crate=ballast-$(basename "${library%/src/lib.rs}")
  # Without --release-type, a step from 0.1 to 0.2 would permit every break.
  if cargo semver-checks --release-type minor \
    --baseline-rustdoc "$BASELINE/json/${crate//-/_}.json" --current-rustdoc "$WORK/current/${crate//-/_}.json"; then
    echo "test $crate ... ok"
    passed=$((passed + 1))
  else
    echo "test $crate ... FAILED"
    failed=$((failed + 1))
  fi
done
echo "$passed passed, $failed failed, 0 skipped"
[ $failed = 0 ]
