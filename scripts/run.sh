#!/usr/bin/env bash
# Installs what is missing, builds Ballast for this machine and runs `ballast up` in the foreground.
#
#   scripts/run.sh [arguments of `ballast up`]
#
# The program is target/local/ballast. It has the data path of a release, but no Kubernetes commands;
# `cargo build --release` builds the complete one as target/release/ballast.
# The data directory is ./ballast-data below the current directory unless --data-dir or BALLAST_DATA_DIR says otherwise.
set -euo pipefail
root=$(cd "$(dirname "$0")/.." && pwd)
target=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-$root/target}")

"$root/scripts/install-tools.sh" --for run
# A toolchain that was installed just now is not on this shell's PATH yet.
PATH=$PATH:${CARGO_HOME:-$HOME/.cargo}/bin:$root/target/tools
# rustup finds the pinned toolchain by the current directory.
(cd "$root" && cargo build --profile local --locked --package ballast --no-default-features --target-dir "$target")
exec "$target/local/ballast" up "$@"
