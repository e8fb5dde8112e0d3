#!/usr/bin/env bash
# Builds an earlier release from this repository's history, for compatibility tests.
# Prints a directory that holds its `ballast` binary and its `charts/`.
#
#   scripts/build-release.sh f3a4345
set -euo pipefail
cd "$(dirname "$0")/.."
[ $# = 1 ] || { sed -n '2,5s/^# \{0,1\}//p' "$0" >&2; exit 2; }

commit=$(git rev-parse --verify --short=7 --end-of-options "$1^{commit}")
directory=$PWD/target/releases/$commit
if [ ! -x "$directory/ballast" ]; then
  mkdir -p "$directory"
  git archive "$commit" | tar --extract --directory "$directory"
  BALLAST_COMMIT=$commit CARGO_PROFILE_DEV_OPT_LEVEL=1 CARGO_PROFILE_DEV_DEBUG=false \
    cargo build --locked --manifest-path "$directory/Cargo.toml" --target-dir "$directory/target" --workspace --bins >&2
  mv "$directory/target/debug/ballast" "$directory/ballast"
  rm -rf "$directory/target"
fi
echo "$directory"
