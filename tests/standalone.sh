#!/usr/bin/env bash
# Runs the shell blocks of docs/start/standalone.md as written, on a loopback address of its own.
#
#   tests/standalone.sh [PROGRAM]      default: target/debug/ballast
#
# Ends with a line in the format of `cargo test`.
set -uo pipefail
root=$(cd "$(dirname "$0")/.." && pwd)
program=$(realpath -e "${1:-${CARGO_TARGET_DIR:-$root/target}/debug/ballast}") || exit 2
cd "$root" || exit 1
readonly PAGE=docs/start/standalone.md

work=$(mktemp -d "${TMPDIR:-/tmp}/ballast-standalone.XXXXXX")
trap 'rm -rf "$work"' EXIT
trap 'exit 130' INT TERM
ln -s "$program" "$work/ballast"
PATH=$work:$PATH:$root/target/tools
# scripts/install-tools.sh unpacks this copy if the installed qemu has no iSCSI driver.
qemu=$root/target/tools/qemu/usr
if [ -d "$qemu" ]; then
  QEMU_MODULE_DIR=$(echo "$qemu"/lib/*/qemu)
  export QEMU_MODULE_DIR PATH=$qemu/bin:$PATH
fi

for tool in jq qemu-img qemu-io; do
  if ! command -v $tool >/dev/null; then
    echo "test $PAGE ... SKIPPED: $tool is not installed (scripts/install-tools.sh)"
    echo "test result: ok. 0 passed; 0 failed; 1 ignored"
    exit 0
  fi
done

address=127.$((RANDOM % 200 + 20)).$((RANDOM % 250 + 1)).1
blocks=$(awk '/^```$/ { code = 0 } code; /^```sh$/ { code = 1 }' $PAGE)
# Repeats the creation, with and without its volume file. Neither may result in another volume.
blocks=$(sed '/^ballast volume create /s/.*/&; &; mv volumes.json first; &; cmp first volumes.json/' <<<"$blocks")
# The trap stops the servers if a command fails. On a timeout, `timeout` signals the whole process group.
script="trap 'kill -9 \$(jobs -p) 2>/dev/null || true' EXIT
${blocks//127.0.0.1/$address}"

if TMPDIR=$work timeout --kill-after=10 300 bash -ex -o pipefail -c "$script" >"$work/output" 2>&1 &&
  grep -q '^read 1048576/1048576 bytes' "$work/output" && grep -q '^db .* Degraded ' "$work/output"; then
  echo "test $PAGE ... ok"
  echo "test result: ok. 1 passed; 0 failed; 0 ignored"
else
  echo "test $PAGE ... FAILED"
  find "$work" -type f \( -name output -o -name '*.log' \) -exec tail --verbose --lines 30 {} +
  echo "test result: FAILED. 0 passed; 1 failed; 0 ignored"
  exit 1
fi
