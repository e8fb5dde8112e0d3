#!/usr/bin/env bash
# Migrates a running QEMU guest between sessions of two initiators on one volume. The guest verifies all that it writes.
#
#   tests/migration.sh [PROGRAM]      default: target/debug/ballast
#
# Ends with a line in the format of `cargo test`.
set -euo pipefail
root=$(cd "$(dirname "$0")/.." && pwd)
program=$(realpath -e "${1:-${CARGO_TARGET_DIR:-$root/target}/debug/ballast}")
cd "$root"
source benches/lib/common.sh

readonly MIGRATIONS=6 PASSES=3
readonly PORTAL=127.$((RANDOM % 200 + 20)).$((RANDOM % 250 + 1)).1:3260 IQN=iqn.2016-09.com.openebs.cstor:vm

if [ "$(uname -m)" != x86_64 ] || ! command -v qemu-system-x86_64 >/dev/null; then
  echo "test migration ... SKIPPED: needs x86-64 and QEMU (scripts/install-tools.sh --for migration)"
  echo "test result: ok. 0 passed; 0 failed; 1 ignored"
  exit 0
fi

finish() { # exit-status
  stop TERM
  if [ "$1" = 0 ]; then
    printf '%s\n' "test migration ... ok" "test result: ok. 1 passed; 0 failed; 0 ignored"
  else
    tail --verbose --lines 10 "$dir"/*.log || true
    printf '\n%s' "test migration ... FAILED" $'test result: FAILED. 0 passed; 1 failed; 0 ignored\n'
  fi
  rm -rf "$dir"
}

start_guest() { # number qemu-argument...
  local drive=file.driver=iscsi,file.transport=tcp,file.portal=$PORTAL,file.target=$IQN,file.lun=0
  mkfifo "$dir/monitor-$1".{in,out}
  spawn "qemu-$1" qemu-system-x86_64 -accel tcg -m 16 -nodefaults -display none \
    -drive "if=virtio,format=raw,cache=none,$drive,file.initiator-name=iqn.2026-01.test.ballast:node-$(($1 % 2))" \
    -debugcon "file:$dir/guest-$1.log" -monitor "pipe:$dir/monitor-$1" "${@:2}"
}

monitor() { timeout 30 tee "$dir/monitor-$1.in" <<<"$2" >/dev/null; } # number command
await_passes() { wait_for 120 grep -E "^\.{$PASSES}" "$dir/guest-$1.log"; } # number
io() { timeout 60 qemu-io -f raw -c "$1" "iscsi://$PORTAL/$IQN/0" >/dev/null; } # command

dir=$(mktemp -d "${TMPDIR:-/tmp}/ballast-migration.XXXXXX")
trap 'finish $?' EXIT
trap 'exit 130' INT TERM
as --32 -o "$dir/guest.o" tests/tools/writer-guest.s
ld -m elf_i386 -Ttext 0x7c00 --oformat binary -o "$dir/guest" "$dir/guest.o"
BALLAST_DATA_DIR=$dir/data spawn up "$program" up --pool-size 256Mi --portal "$PORTAL" --volume vm=16Mi
wait_for 120 io "write -s $dir/guest 0 512"

start_guest 0
await_passes 0
for ((guest = 1; guest <= MIGRATIONS; guest++)); do
  start_guest $guest -incoming "unix:$dir/state-$guest"
  wait_for 60 test -S "$dir/state-$guest"
  monitor $((guest - 1)) "migrate -d unix:$dir/state-$guest"
  await_passes $guest
  stop TERM "qemu-$((guest - 1))"
done
if grep -q X "$dir"/guest-*.log; then exit 1; fi

# The guest must notice a block that another initiator has changed.
io "write -P 1 4k 8k"
wait_for 60 grep X "$dir/guest-$MIGRATIONS.log"
