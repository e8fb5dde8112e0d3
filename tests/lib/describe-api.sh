#!/usr/bin/env bash
# Writes rustdoc's JSON description of each library of a workspace, with its private and hidden items.
#
#   tests/lib/describe-api.sh SOURCES DIRECTORY
set -euo pipefail
[ $# = 2 ] || { sed -n '2,4s/^# \{0,1\}//p' "$0" >&2; exit 2; }
sources=$1 directory=$2 root=$(cd "$(dirname "$0")/../.." && pwd)
readonly BUILD=${CARGO_TARGET_DIR:-$root/target} WRAPPER=$root/tests/lib/unstable-rustdoc.sh

rm -rf "$BUILD"/doc/*.json "$directory"
# One pass over the workspace, because a pass for each crate would check the dependencies again.
# --examples enables the features of dev-dependencies, so that what clippy has checked is reused.
RUSTDOC=$WRAPPER \
  RUSTDOCFLAGS='-Z unstable-options --document-private-items --document-hidden-items --output-format=json --cap-lints=allow' \
  cargo doc --locked --quiet --manifest-path "$sources/Cargo.toml" --target-dir "$BUILD" --workspace --lib --examples --no-deps
mkdir -p "$directory"
mv "$BUILD"/doc/*.json "$directory"
