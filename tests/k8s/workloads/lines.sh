# shellcheck shell=bash
# A busybox pod that appends numbered, synced lines to /data/lines. Source this after csi.sh.

declare -A line_writers=()

start_lines() { # pod
  # shellcheck disable=SC2016 # the pod's shell expands it
  in_pod "$1" 'n=0; until [ -e /tmp/enough ]; do
    n=$((n + 1)); echo $n >>/data/lines; sync /data/lines; echo $n "$(cut -d" " -f1 /proc/uptime)"; sleep 0.2
  done' >"$SCRATCH/$1.lines" &
  line_writers[$1]=$!
  lines_continue "$1" "at first"
}
lines_written() { wc -l <"$SCRATCH/$1.lines"; }
has_lines() { [ "$(lines_written "$1")" -ge "$2" ]; }
lines_continue() { eventually 150 "$1 writes $2" has_lines "$1" $(($(lines_written "$1") + 5)); } # pod when
longest_line_pause() { # pod [first line]
  awk -v from="${2:-1}" 'NR > from && $2 - last > pause {pause = $2 - last} {last = $2} END {printf "%.1f s", pause}' "$SCRATCH/$1.lines"
}
verify_lines() { # pod
  local status=0
  check "$1 stops writing" in_pod "$1" 'touch /tmp/enough'
  wait "${line_writers[$1]}" || status=$?
  check "no write of $1 failed" test $status = 0
  check "its file system is still writable" in_pod "$1" 'grep " /data ext4 rw" /proc/mounts; touch /data/writable'
  check "all $(lines_written "$1") lines are on the volume" \
    in_pod "$1" "seq $(lines_written "$1") >/tmp/lines; dd if=/data/lines iflag=direct bs=1M | cmp - /tmp/lines"
}
