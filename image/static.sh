#!/usr/bin/env bash
# Builds the static program for the image and prints its path.
#
#   image/static.sh [TARGET]      for example aarch64-unknown-linux-gnu; default: this machine's
#
# Links glibc statically (a static-pie). Ballast does not use what static glibc lacks (NSS modules, iconv, locales);
# names are resolved by the files and DNS resolvers that glibc has built in since 2.34.
set -euo pipefail
cd "$(dirname "$0")/.."

target=${1:-$(rustc -vV | sed -n 's/^host: //p')}
# --target also on the machine itself: without it the flags would reach build scripts and procedural macros, which
# cannot be static.
# The package has a profile override of its own, which does not inherit `strip`.
RUSTFLAGS="${RUSTFLAGS:-} -C target-feature=+crt-static" CARGO_PROFILE_RELEASE_STRIP=debuginfo \
  cargo build --release --locked --package ballast --target "$target" \
  --config 'profile.release.package.ballast.strip="debuginfo"' >&2
program=${CARGO_TARGET_DIR:-target}/$target/release/ballast
if readelf --program-headers "$program" | grep -q INTERP; then
  echo "$program needs a dynamic loader, but the image takes a static program" >&2
  exit 1
fi
echo "$program"
