#!/usr/bin/env bash
# Measures the mover of `kubectl ballast import` between two loop devices. It needs root.
#
# The old volume is in memory and the new one on disk, so that they do not share a device. Each round measures both
# with fio (1 MiB, 8 in flight), and then copies and verifies a block volume and a file system of large files.
# A ratio is the speed of one pass over that of the slower volume. Many small files are measured once.
#
#   SIZE_MIB      data per round (2048)
#   ROUNDS        (3)
#   FILES         small files (1000000): half in one directory, and a tenth with a second name
#   BALLAST_BIN   the binary (a release build)
#   WORK          where the new volume goes ($TMPDIR or /tmp)
set -euo pipefail
shopt -s inherit_errexit
cd "$(dirname "$0")/.."
export LC_ALL=C
source benches/lib/common.sh

readonly SIZE_MIB=${SIZE_MIB:-2048} ROUNDS=${ROUNDS:-3} FILES=${FILES:-1000000}
require fio losetup mkfs.ext4 python3 jq
[ "$(id -u)" = 0 ] || skip "loop devices need root"
# No other mount namespace can then inherit the mounts, and they end with the script.
[ -n "${OWN_MOUNTS:-}" ] || OWN_MOUNTS=1 exec unshare --mount benches/import.sh
ballast=${BALLAST_BIN:-}
if [ -z "$ballast" ]; then
  cargo build --release --locked -p ballast
  ballast=${CARGO_TARGET_DIR:-target}/release/ballast
fi

dir=$(mktemp -d "${WORK:-${TMPDIR:-/tmp}}/ballast-import.XXXXXX")
memory=$(mktemp -d /dev/shm/ballast-import.XXXXXX)
old='' new=''
unmount() { umount --quiet "$dir/old" "$dir/new" || true; }
detach() { unmount; [ -z "$old" ] || losetup --detach "$old" ${new:+"$new"}; old='' new=''; rm -f {"$dir","$memory"}/volume; }
trap 'detach; rm -rf --one-file-system "$dir" "$memory"' EXIT
mkdir "$dir/old" "$dir/new"

attach() { # MiB
  truncate -s "$1M" "$memory/volume" "$dir/volume"
  old=$(losetup --find --show "$memory/volume")
  new=$(losetup --find --show --direct-io=on "$dir/volume")
}
format() { mkfs.ext4 -qF -b 4096 -E nodiscard,assume_storage_prezeroed=1 "$@"; }
# Mounts both afresh, as a new pod would.
mount_both() { unmount; mount -o ro "$old" "$dir/old"; mount -o "$1" "$new" "$dir/new"; } # ro|rw

sequential() { # device read|write: prints MiB/s
  fio --name=s --filename="$1" --rw="$2" --bs=1M --iodepth=8 --ioengine=libaio --direct=1 --end_fsync=1 \
    --size="${SIZE_MIB}M" --output-format=json | jq ".jobs[0].$2.bw_bytes / 1048576"
}

# Prints the seconds and the peak resident MiB. The mover is one process.
move() { # copy|verify source destination
  python3 - "$ballast" mover "$1" --source "$2" --destination "$3" --outcome "$dir/outcome" <<'PYTHON'
import resource, subprocess, sys, time

start = time.monotonic()
subprocess.run(sys.argv[1:], stdout=subprocess.DEVNULL, check=True)
print(time.monotonic() - start, resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss / 1024)
PYTHON
}

record() { # name "seconds MiB" speed speed
  awk -v name="$1" -v size="$SIZE_MIB" '{slower = $3 < $4 ? $3 : $4; print name, size / $1, slower, size / $1 / slower, $2}' \
    <<<"${*:2}" >>"$dir/results"
}

round() {
  local read_old write_new read_new result file
  sequential "$old" write >/dev/null
  read_old=$(sequential "$old" read) write_new=$(sequential "$new" write) read_new=$(sequential "$new" read)
  result=$(move copy "$old" "$new")
  record block-copy "$result" "$read_old" "$write_new"
  result=$(move verify "$old" "$new")
  record block-verify "$result" "$read_old" "$read_new"

  format "$old" && format "$new" && mount "$old" "$dir/old"
  for file in 1 2 3 4; do
    fio --name=f --filename="$dir/old/$file" --rw=write --bs=1M --size=$((SIZE_MIB / 4))M >/dev/null
  done
  mount_both rw
  result=$(move copy "$dir/old" "$dir/new")
  record files-copy "$result" "$read_old" "$write_new"
  mount_both ro
  result=$(move verify "$dir/old" "$dir/new")
  record files-verify "$result" "$read_old" "$read_new"
  unmount
}

small_files() {
  local step result
  attach $((FILES / 200 + 512))
  format -N $((FILES * 11 / 10 + 1000)) "$old" && format -N $((FILES * 11 / 10 + 1000)) "$new" && mount "$old" "$dir/old"
  python3 - "$dir/old" "$FILES" <<'PYTHON'
import os, sys

os.chdir(sys.argv[1])
os.mkdir("flat")
os.mkdir("links")
for number in range(int(sys.argv[2])):
    if number % 2000 == 0:
        os.mkdir(str(number // 2000))
    path = f"{'flat' if number % 2 else number // 2000}/file-{number}"
    file = os.open(path, os.O_WRONLY | os.O_CREAT)
    os.write(file, path.encode() * 50)
    os.close(file)
    if number % 10 == 0:
        os.link(path, f"links/{number}")
PYTHON
  for step in copy:rw verify:ro; do
    mount_both "${step#*:}"
    result=$(move "${step%:*}" "$dir/old" "$dir/new")
    awk -v step="${step%:*}" -v files="$FILES" \
      '{printf "%d files, %s: %.1f s, %.0f files/s, peak %.0f MiB\n", files, step, $1, files / $1, $2}' <<<"$result"
  done
}

attach $((SIZE_MIB * 5 / 4 + 256))
# The disk's file system then allocates nothing during a measurement.
write_file "$new" $(((SIZE_MIB * 5 / 4 + 256) << 20))
for ((count = 0; count < ROUNDS; count++)); do round; done
detach
printf '%-13s %7s %14s %21s %9s\n' pass MiB/s 'slower volume' 'ratio: median (range)' 'peak MiB'
for pass in block-copy block-verify files-copy files-verify; do
  grep "^$pass " "$dir/results" | sort -gk4 | awk '{row[NR] = $0; ratio[NR] = $4; if ($5 > peak) peak = $5}
    END {split(row[int((NR + 1) / 2)], median); printf "%-13s %7.0f %14.0f %9.2f (%.2f-%.2f) %9.0f\n",
      median[1], median[2], median[3], median[4], ratio[1], ratio[NR], peak}'
done
[ "$FILES" = 0 ] || small_files
