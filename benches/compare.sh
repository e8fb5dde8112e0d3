#!/usr/bin/env bash
# Measures Ballast as a cluster runs it, beside the raw disk, tgt, Ceph and other builds.
#
#   benches/compare.sh                 the parts main, volumes, variants, large, mysql and idle
#   benches/compare.sh PART...         any of those, protocols, paced, aged, rebuild or mixed
#   benches/compare.sh hold [NAME]     keeps one contender (ballast-3) running, for a profiler
#
#   CONTENDERS="tgt-wt ballast-1" PATTERNS="w4k-q1 w4k-q32" benches/compare.sh
#   BINARIES="old=/tmp/old lto=/tmp/lto" benches/compare.sh main
#
# benches/README.md lists the contenders, patterns and settings.
set -euo pipefail
shopt -s extglob inherit_errexit nullglob
cd "$(dirname "$0")/.."
export LC_ALL=C PATH=$PATH:/usr/sbin:/sbin

readonly ROUNDS=${ROUNDS:-3} RUN_SECONDS=${RUN_SECONDS:-5} WARM_SECONDS=${WARM_SECONDS:-0.5}
readonly SPAN=${SPAN:-1G} CACHE=${CACHE:-256Mi} OUT=${OUT:-target/bench/compare.tsv}
readonly IDLE_VOLUMES=${IDLE_VOLUMES:-500} IDLE_SECONDS=${IDLE_SECONDS:-10} COUNT_SENDS=${COUNT_SENDS:-1}
readonly AGED_SPAN=${AGED_SPAN:-512M} AGED_CACHE=${AGED_CACHE:-16Mi} AGED_REST=${AGED_REST:-60}
readonly TOOLS=$PWD/target/tools/bench

source benches/lib/common.sh
source benches/lib/fio.sh
source benches/lib/contender.sh
source benches/lib/peers.sh
source benches/lib/ballast.sh
source benches/lib/aged.sh
source benches/lib/events.sh
source benches/lib/measure.sh
source benches/lib/mysql.sh
source benches/lib/idle.sh
source benches/lib/mixed.sh

# Prints NAME-SUFFIX for each binary beside the current one.
other_builds() { # suffix
  local name
  for name in "${other_binaries[@]}"; do echo "$name-$1"; done
}

run_part() { # part
  local all="w4k-q1 w4k-q32 r4k-q1 r4k-q32 w128k-q16 r128k-q16 m16k-q8" busy="w4k-q32 r4k-q32"
  case $1 in
    main) compare main "raw tgt-wt ballast-1 ${hook_names[*]} $(other_builds 3) ballast-3" "$all" ;;
    volumes) compare volumes "${hook_names[*]/%/+16vol} $(other_builds 3+16vol) ballast-3+16vol" w4k-q32 ;;
    variants) compare variants "ballast-3 ballast-3+tls ballast-3+nouring ballast-3+16vol ballast-3+fresh" "$busy" ;;
    protocols) compare protocols "ballast-3 ballast-3+nvme" "$all" ;;
    large) compare large "ballast-1 ballast-1+10x" "$busy" ;;
    mysql) compare mysql "tgt-wt $(other_builds 3) ballast-3" mysql ;;
    paced) compare paced "$(other_builds 3) ballast-3" "w4k-q128@2000 r4k-q128@5000" ;;
    aged) compare aged "$(for stage in tight aged rested; do other_builds "3+$stage"; echo "ballast-3+$stage"; done)" "r128k-q16 w128k-q16" ;;
    rebuild) compare rebuild "ballast-3 ballast-3+rebuild" w4k-q32 ;;
    idle) measure_idle "${CONTENDERS:-ballast-3+shared}" ;;
    mixed) check_mixed ;;
  esac
}

hold() { # contender
  start_contenders "$1"
  rest_contenders
  [ ${#running[@]} = 1 ] || exit 1
  select_contender "$1"
  local file pids
  pids=$(contender pids | paste -sd,)
  if [ -e "$dir/urls" ]; then
    sed 's/^/url /' "$dir/urls"
    echo "load $TOOLS/iobench $(sed 's/^/--url /' "$dir/urls" | xargs) --span $span --pids $pids --rw randwrite --depth 32"
  fi
  for file in "$dir"/run/*; do echo "pid ${file##*/} $(<"$file")"; done
  echo "pids $pids"
  echo "evict find $dir -name '*.img' -exec dd if={} iflag=nocache count=0 status=none ';'"
  echo "ready; stop with Ctrl-C or: kill $$"
  while :; do sleep 1; done
}

prepare_tools() {
  scripts/install-tools.sh --for bench
  if [ -z "${BALLAST_BIN:-}" ]; then
    scripts/install-tools.sh --for run
    cargo build --release -p ballast
  fi
  mkdir -p "$TOOLS"
  build_load iobench
  build_load checkload
  build_tool nouring benches/lib/nouring.c
}

parts=("$@")
if [ $# = 0 ]; then
  parts=(main)
  [ -n "${CONTENDERS:-}${PATTERNS:-}" ] || parts+=(volumes variants large mysql idle)
fi
case ${parts[0]} in
  -h | --help) sed -n '2,11s/^# \{0,1\}//p' "$0"; exit 0 ;;
  hold) [ $# -le 2 ] || usage_error "hold takes one contender" ;;
  *) for part in "${parts[@]}"; do
    [[ $part =~ ^(main|volumes|variants|large|mysql|protocols|paced|aged|rebuild|idle|mixed)$ ]] || usage_error "unknown part $part"
  done ;;
esac
[[ $AGED_REST =~ ^[0-9]+$ ]] || usage_error "AGED_REST is not a number of seconds"
register_programs
for name in ${CONTENDERS:-}; do select_contender "$name"; done
for pattern in ${PATTERNS:-}; do pattern_of "$pattern" >/dev/null; done
prepare_tools

mkdir -p "${WORK:=${TMPDIR:-/tmp}}"
work=$(mktemp -d "$(realpath "$WORK")/ballast-bench.XXXXXX")
trap 'trap "" INT TERM; stop_contenders; rm -rf "$work"' EXIT
trap 'exit 130' INT TERM
ulimit -n "$(ulimit -Hn)"

if [ "${parts[0]}" = hold ]; then hold "${2:-ballast-3}"; fi

begin_results
probe_send_counter
echo "$(nproc) processors, load $(cut -d' ' -f1-3 /proc/loadavg); $ROUNDS rounds of $RUN_SECONDS s; span $SPAN, cache $CACHE"
for part in "${parts[@]}"; do
  begun=$SECONDS
  run_part "$part"
  echo "part $part took $((SECONDS - begun)) s"
done
echo
python3 benches/report.py "$OUT"
echo "load $(cut -d' ' -f1-3 /proc/loadavg); every measurement is in $OUT"
[ "$failures" = 0 ] || { echo "$failures rows FAILED" >&2; exit 1; }
