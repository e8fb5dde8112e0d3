#!/usr/bin/env bash
# Measures a full and an incremental backup of incompressible data, at two volume sizes.
#
#   SIZES_MIB     volume sizes ("1024 10240"); it needs REPLICAS + 1 times the largest as free space
#   REPLICAS      replicas of the volume (1; reads and backups both use only one)
#   REPOSITORY    an empty S3 prefix to use and leave behind, with the usual AWS_* variables (a directory)
#   BALLAST_BIN   the binary (a release build)
#   WORK          where the pools go ($TMPDIR or /tmp)
set -euo pipefail
shopt -s inherit_errexit nullglob
cd "$(dirname "$0")/.."
export LC_ALL=C

readonly SIZES_MIB=${SIZES_MIB:-1024 10240} REPLICAS=${REPLICAS:-1} TOOLS=$PWD/target/tools/bench
# The volume repeats this much random data. Backups do not deduplicate, and compress far smaller pieces.
readonly PATTERN_MIB=64
# A loopback address of this process's own.
readonly PORTAL=127.$((($$ >> 16 & 63) + 1)).$(($$ >> 8 & 255)).$(($$ & 255)):3260
readonly URL=iscsi://$PORTAL/iqn.2016-09.com.openebs.cstor:disk/0

source benches/lib/common.sh

is_healthy() { "$ballast" status --output json | jq -e '.volumes[0].state == "Healthy"'; }

fill() { # MiB
  local copies=() copy
  head -c ${PATTERN_MIB}M /dev/urandom >"$dir/pattern"
  for ((copy = 0; copy < $1 / PATTERN_MIB; copy++)); do copies+=("$dir/pattern"); done
  qemu-img convert -n -f raw -O raw "${copies[@]}" "$URL"
}

# Overwrites one block in 100, each in another place, and prints the bytes written.
scatter() { # MiB
  python3 - "$dir/changes" "$1" <<'PYTHON'
import os, random, sys

blocks = int(sys.argv[2]) * 256
with open(sys.argv[1], "wb") as file:
    file.truncate(blocks * 4096)
    for block in random.Random(1).sample(range(blocks), blocks // 100):
        os.pwrite(file.fileno(), os.urandom(4096), block * 4096)
print(blocks // 100 * 4096)
PYTHON
  # This skips the file's holes.
  qemu-img convert -n --target-is-zero -S 4k -f raw -O raw "$dir/changes" "$URL"
}

# Prints the backup's JSON. Its wall time and peak RSS in KiB go to $dir/time.
backup() {
  /usr/bin/time -o "$dir/time" -f '{"seconds": %e, "rss_kib": %M}' "$ballast" backup create disk --output json
}

measure() { # MiB
  local read full full_time changed incremental
  export BALLAST_DATA_DIR=$dir/data BALLAST_BACKUP_REPOSITORY=${REPOSITORY:-$dir/repository}/$1
  spawn up "$ballast" up --pools "$REPLICAS" --replicas "$REPLICAS" --pool-size "$(($1 * 5 / 4 + 3072))Mi" \
    --portal "$PORTAL" --volume "disk=$1Mi"
  wait_for 120 is_healthy
  fill "$1"

  # Both start with a cold page cache, and read the whole volume once.
  evict "$dir/data"
  read=$("$TOOLS/iobench" --url "$URL" --rw read --bs 128k --depth 16 --span "$1M" --ops $(($1 * 8)))
  evict "$dir/data"
  full=$(backup)
  full_time=$(<"$dir/time")
  changed=$(scatter "$1")
  incremental=$(backup)

  jq -nr --argjson mib "$1" --argjson read "$read" --argjson full "$full" --argjson time "$full_time" \
    --argjson changed "$changed" --argjson incremental "$incremental" '
    if $full.data_bytes != $mib * 1048576 or $incremental.data_bytes != $changed
    then error("the backups read \($full.data_bytes) and \($incremental.data_bytes) bytes, not what was written")
    else . end |
    ($full.data_bytes / $time.seconds / 1e6) as $speed |
    [$mib, $read.mb_per_s, $speed, $speed / $read.mb_per_s, $time.rss_kib / 1024,
     $changed, $incremental.uploaded_bytes, $incremental.uploaded_bytes / $changed] | @tsv' |
    xargs -r printf '%10d %10.0f %12.0f %6.2f %13.0f %14d %15d %6.3f\n'
  stop TERM up
  rm -rf "${dir:?}"/*
}

for size in $SIZES_MIB; do
  [[ $size =~ ^[1-9][0-9]*$ && $((size % PATTERN_MIB)) = 0 ]] || usage_error "SIZES_MIB takes multiples of $PATTERN_MIB"
done
require qemu-img jq python3 /usr/bin/time
[ -n "${BALLAST_BIN:-}" ] || cargo build --release -p ballast
ballast=${BALLAST_BIN:-target/release/ballast}
mkdir -p "$TOOLS" "${WORK:=${TMPDIR:-/tmp}}"
build_load iobench

dir=$(mktemp -d "$(realpath "$WORK")/ballast-bench.XXXXXX")
trap 'trap "" INT TERM; stop TERM; rm -rf "$dir"' EXIT
trap 'exit 130' INT TERM
echo "$(nproc) processors, load $(cut -d' ' -f1-3 /proc/loadavg); repository in ${REPOSITORY:-a directory beside the pools}"
printf '%10s %10s %12s %6s %13s %14s %15s %6s\n' \
  'size MiB' 'read MB/s' 'backup MB/s' ratio 'peak RSS MiB' 'changed bytes' 'uploaded bytes' ratio
for size in $SIZES_MIB; do measure "$size"; done
