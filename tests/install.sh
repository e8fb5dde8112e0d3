#!/usr/bin/env bash
# Checks that each way to install Ballast gives a program that serves a volume outside the checkout.
# Each needs its own optimised build, so CI does not run this.
#
#   tests/install.sh [archive] [cargo] [run] [manual]      default: all
#
# `archive` runs scripts/package.sh, `cargo` runs `cargo install --git` on the last commit, and `run` runs scripts/run.sh.
# `manual` checks only that the archive and the chart hold their pages, and needs no build of Ballast.
set -euo pipefail
root=$(cd "$(dirname "$0")/.." && pwd)
export PATH=$PATH:${CARGO_HOME:-$HOME/.cargo}/bin:$root/target/tools

work=$(mktemp -d "${TMPDIR:-/tmp}/ballast-install.XXXXXX")
up=
stop() {
  [ -z "$up" ] || { kill "$up" && wait "$up"; } || true
  up=
}
trap 'stop; rm -rf "$work"' EXIT
trap 'exit 130' INT TERM

die() { echo "FAILED: $*" >&2; exit 1; }

serves_a_volume() { # program [command to run instead of its `up`]
  local start=("${@:2}")
  [ $# -gt 1 ] || start=("$1" up)
  local address=127.$((RANDOM % 200 + 20)).$((RANDOM % 250 + 1)).1 deadline=$((SECONDS + 120))
  cd "$(mktemp -d "$work/run.XXXXXX")"
  "${start[@]}" --portal "$address:3260" --dashboard "$address:9580" >up.log 2>&1 &
  up=$!
  until "$1" volume list 2>/dev/null | grep -q Healthy; do
    if ! kill -0 "$up" || [ $SECONDS -gt $deadline ]; then die "no healthy volume: $(cat up.log)"; fi
    sleep 0.5
  done
  iscsi-readcapacity16 "iscsi://$address:3260/iqn.2016-09.com.openebs.cstor:demo/0" >capacity
  grep -q 'Total size:1073741824' capacity || die "the volume is not served: $(cat capacity)"
  curl --silent --fail --noproxy '*' --output page "http://$address:9580/"
  grep -q Ballast page || die "the dashboard is not served"
  stop
  cd "$root"
}

check_archive() {
  "$root/scripts/package.sh" --output "$work/package"
  (cd "$work/package" && sha256sum --check --quiet SHA256SUMS)
  tar --extract --file "$work"/package/*.tar.gz --directory "$work"
  local bin=("$work"/ballast-*/bin)
  readelf --sections --wide "${bin[0]}/ballast" >"$work/sections"
  if grep -qF .debug_info "$work/sections"; then die "the program was not stripped"; fi
  serves_a_volume "${bin[0]}/ballast"
  "${bin[0]}/kubectl-ballast" doctor --help >/dev/null
}

check_cargo() {
  local target
  # Reuses the dependencies of `cargo build --release`. Ballast's own crates come from the commit, and are compiled again.
  target=$(cd "$root" && realpath --canonicalize-missing "${CARGO_TARGET_DIR:-target}")
  (cd "$work" && cargo install --git "file://$root" --locked --root "$work/cargo" --target-dir "$target" ballast)
  serves_a_volume "$work/cargo/bin/ballast"
}

check_run() {
  # This call builds the program, which takes longer than a start may.
  "$root/scripts/run.sh" --help >/dev/null
  serves_a_volume "$(realpath "${CARGO_TARGET_DIR:-$root/target}/local/ballast")" "$root/scripts/run.sh"
}

check_manual() {
  local unpacked=$work/manual page
  "$root/scripts/install-tools.sh" --for package
  mkdir "$unpacked"
  cc -static -x c -o "$unpacked/stand-in" - <<<'int main(void) { return 0; }'
  "$root/scripts/package.sh" --binary "$unpacked/stand-in" --output "$unpacked/package" >/dev/null
  tar --extract --file "$unpacked"/package/*.tar.gz --directory "$unpacked" --strip-components 1
  tar --extract --file "$unpacked"/package/*.tgz --directory "$unpacked"
  for page in README.md CHANGELOG.md docs examples; do
    diff --recursive "$root/$page" "$unpacked/$page" || die "the archive's $page differs"
  done
  diff "$root/charts/ballast/README.md" "$unpacked/ballast/README.md" || die "the chart's README.md differs"
}

"$root/scripts/install-tools.sh" --for core --skip s3
[ $# -gt 0 ] || set -- archive cargo run manual
for way in "$@"; do
  case $way in
    archive) check_archive ;;
    cargo) check_cargo ;;
    run) check_run ;;
    manual) check_manual ;;
    *) sed -n '2,8s/^# \{0,1\}//p' "$0" >&2; exit 2 ;;
  esac
  echo "ok $way"
done
