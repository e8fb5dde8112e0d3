#!/usr/bin/env bash
# Checks with cargo-semver-checks that Rust code written against a release still compiles.
#
#   tests/semver.sh [COMMIT]    default: 65312ab, the last release
set -euo pipefail
cd "$(dirname "$0")/.."
export PATH=${CARGO_HOME:-$HOME/.cargo}/bin:$PWD/target/tools:$PATH
release=$(git rev-parse --verify --short=7 --end-of-options "${1:-65312ab}^{commit}")
readonly WORK=$PWD/target/semver BUILD=${CARGO_TARGET_DIR:-$PWD/target}
readonly BASELINE=$WORK/$release

# One pass over the workspace. Left to itself, the tool would check the dependencies again for each crate.
# --examples enables the features of dev-dependencies, so that what clippy has checked is reused.
describe() { # sources, directory for the JSON files
  rm -rf "$BUILD"/doc/*.json "$2"
  RUSTDOC=$WORK/rustdoc \
    RUSTDOCFLAGS='-Z unstable-options --document-private-items --document-hidden-items --output-format=json --cap-lints=allow' \
    cargo doc --locked --quiet --manifest-path "$1/Cargo.toml" --target-dir "$BUILD" --workspace --lib --examples --no-deps
  mkdir "$2"
  mv "$BUILD"/doc/*.json "$2"
}

# JSON output is unstable. Setting RUSTC_BOOTSTRAP for cargo itself would rebuild the dependencies.
mkdir -p "$WORK"
printf '#!/bin/sh\nRUSTC_BOOTSTRAP=1 exec rustdoc "$@"\n' >"$WORK/rustdoc"
chmod +x "$WORK/rustdoc"

scripts/install-tools.sh --for semver
if [ ! -d "$BASELINE/json" ]; then
  mkdir -p "$BASELINE"
  git archive "$release" | tar --extract --touch --directory "$BASELINE"
  describe "$BASELINE" "$BASELINE/json"
fi
describe . "$WORK/current"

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
