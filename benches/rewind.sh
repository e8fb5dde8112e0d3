#!/usr/bin/env bash
# Measures what a rewind window costs once it is full, and how the time of a revert grows with its size.
#
#   benches/rewind.sh [window] [revert]     both by default; `window` first records for WINDOW_SECONDS
#
#   WINDOW_SECONDS  length of the window (3600)
#   RATE            4 KiB random writes per second to each volume, while recording and rebuilding (50)
#   SIZE_MIB        size of each volume, and of the large revert (1024)
#   POOL_MIB        size of each pool, whose metadata space may limit the history (8 * SIZE_MIB + 2048)
#   ROUNDS          measurements of each figure (3)
#   BALLAST_BIN     the binary (a release build)
#   WORK            where the pools go ($TMPDIR or /tmp)
set -euo pipefail
shopt -s inherit_errexit nullglob
cd "$(dirname "$0")/.."
export LC_ALL=C

readonly WINDOW_SECONDS=${WINDOW_SECONDS:-3600} RATE=${RATE:-50} SIZE_MIB=${SIZE_MIB:-1024} ROUNDS=${ROUNDS:-3}
readonly TOOLS=$PWD/target/tools/bench SMALL_REVERT_MIB=10
# A loopback address of this process's own.
readonly PORTAL=127.$((($$ >> 16 & 63) + 1)).$(($$ >> 8 & 255)).$(($$ & 255)):3260

source benches/lib/common.sh
source benches/lib/ratios.sh

url() { echo "iscsi://$PORTAL/iqn.2016-09.com.openebs.cstor:$1/0"; } # volume

volume_json() { # volume filter
  "$ballast" status --output json | jq -e --arg name "$1" ".volumes[] | select(.name == \$name) | $2"
}

is_healthy() { volume_json "$1" ".state == \"Healthy\" and (.replicas | length) == $2"; } # volume replicas

start() { # volume...
  local volume flags=()
  for volume; do flags+=(--volume "$volume=${SIZE_MIB}Mi"); done
  spawn up "$ballast" up --pools 4 --replicas 3 --no-rebalance --pool-size "${POOL_MIB}Mi" --cache 1Gi \
    --portal "$PORTAL" "${flags[@]}"
  for volume; do wait_for 120 is_healthy "$volume" 3; done
}

finish() {
  stop TERM
  rm -rf "${dir:?}"/*
}

scale() { # volume replicas
  "$ballast" volume scale "$1" --replicas "$2" >>"$dir/commands.log"
  wait_for 3600 is_healthy "$1" "$2"
}

# A new replica is rebuilt in the same way as one that replaces a lost replica.
rebuild_seconds() { # volume
  timed scale "$1" 4
  scale "$1" 3
}

write_iops() { # volume
  "$TOOLS/iobench" --url "$(url "$1")" --rw randwrite --depth 32 --seconds 3 --span "${SIZE_MIB}M" | jq -e .iops
  # Lets checkpoints and preallocation end before the next run.
  sleep 3
}

measure_window() {
  local volume
  start plain window
  for volume in plain window; do "$TOOLS/iobench" --url "$(url $volume)" --prefill --span "${SIZE_MIB}M" >/dev/null; done
  "$ballast" volume set window --rewind-window "${WINDOW_SECONDS}s" >>"$dir/commands.log"
  for volume in plain window; do
    spawn "load-$volume" "$TOOLS/iobench" --url "$(url $volume)" --rw randwrite --depth 8 --rate "$RATE" \
      --seconds $((WINDOW_SECONDS + 7200)) --span "${SIZE_MIB}M"
  done
  sleep "$WINDOW_SECONDS"
  volume_json window '.rewind | "history: \(.used_bytes / 1048576 | round) MiB, \([.available[] | .last_s - .first_s + 1] | add) s"' |
    jq -r .
  compare rebuild_seconds plain window | report "rebuild without a window, s" "with one"
  for volume in plain window; do
    alive "$(<"$dir/run/load-$volume")" || { echo "the load on $volume ended: $(<"$dir/load-$volume.log")" >&2; return 1; }
  done
  stop TERM load-plain load-window
  compare write_iops plain window | report "writes at depth 32 without a window, IOPS" "with one"
  finish
}

# Writes one byte value over the start of the volume, or checks it.
pattern() { # read|write byte MiB
  local offset commands=()
  for ((offset = 0; offset < $3; offset += 2)); do commands+=(-c "$1 -q -P $2 ${offset}M 2M"); done
  qemu-io -f raw "${commands[@]}" "$(url disk)" >&2
}

revert() { "$ballast" volume revert disk --snapshot source --no-keep >>"$dir/commands.log" 2>&1; }

revert_seconds() { # MiB
  wait_for 120 is_healthy disk 3
  "$ballast" volume snapshot create disk source >>"$dir/commands.log"
  pattern write 2 "$1"
  timed revert
  wait_for 120 is_healthy disk 3
  pattern read 1 "$SIZE_MIB"
  # Otherwise the next revert would compare the blocks that this one wrote.
  "$ballast" volume snapshot delete disk source >>"$dir/commands.log"
}

measure_revert() {
  start disk
  pattern write 1 "$SIZE_MIB"
  compare revert_seconds $SMALL_REVERT_MIB "$SIZE_MIB" | report "revert of $SMALL_REVERT_MIB MiB, s" "of $SIZE_MIB MiB"
  finish
}

[ $# -gt 0 ] || set -- window revert
for part; do [[ $part =~ ^(window|revert)$ ]] || usage_error "unknown part: $part"; done
for name in WINDOW_SECONDS RATE SIZE_MIB ROUNDS; do
  [[ ${!name} =~ ^[1-9][0-9]*$ ]] || usage_error "$name must be a positive number"
done
readonly POOL_MIB=${POOL_MIB:-$((SIZE_MIB * 8 + 2048))}
[[ $POOL_MIB =~ ^[1-9][0-9]*$ ]] || usage_error "POOL_MIB must be a positive number"
((SIZE_MIB % 2 == 0 && SIZE_MIB >= SMALL_REVERT_MIB)) || usage_error "SIZE_MIB must be even, and at least $SMALL_REVERT_MIB"
require qemu-io jq
[ -n "${BALLAST_BIN:-}" ] || cargo build --release -p ballast
ballast=${BALLAST_BIN:-target/release/ballast}
mkdir -p "$TOOLS" "${WORK:=${TMPDIR:-/tmp}}"
build_load iobench

dir=$(mktemp -d "$(realpath "$WORK")/ballast-bench.XXXXXX")
export BALLAST_DATA_DIR=$dir/data
trap 'status=$?; trap "" INT TERM; [ $status = 0 ] || tail -n 5 "$dir"/*.log >&2; stop TERM; rm -rf "$dir"' EXIT
trap 'exit 130' INT TERM
echo "$(nproc) processors, load $(cut -d' ' -f1-3 /proc/loadavg)"
for part; do "measure_$part"; done
