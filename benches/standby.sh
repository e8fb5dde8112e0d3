#!/usr/bin/env bash
# Measures a standby volume, with two local instances and a directory as the repository.
#
#   benches/standby.sh [promote] [midstep] [lag] [iops] [idle] [light]     the first four by default
#
#   promote   the time from `standby promote` to the first read, at two sizes and with one replica
#   midstep   the same, after the follower was killed in the middle of a step
#   lag       the age of the standby's instant under RATE writes per second
#   iops      the source's 4 KiB random writes with and without shipping; no follower runs
#   idle      the requests and bytes of both sites for an idle volume, with MinIO as the repository
#   light     the same, with one random 4 KiB write per second
#
#   SMALL_MIB, LARGE_MIB  the promoted volumes, which are full (100, 10240); it needs almost four times the larger
#   PROMOTIONS            rounds of promote and midstep, each with a whole download (1)
#   REST_SECONDS          the time between the download and the promotion (0)
#   SIZE_MIB, REPLICAS    the volume of lag and iops (512, 3)
#   WINDOW                its rewind window, with and without shipping (off)
#   INTERVAL              the time between uploads (5s)
#   RATE, LAG_SECONDS     the load and the duration of lag (1000, 40)
#   ROUNDS, RUN_SECONDS   rounds of iops, and the duration of each run (3, 15)
#   DEPTH                 the queue depth of iops (32)
#   COST_MIB              the full volume of idle and light (48)
#   COST_SECONDS          their duration, after ten minutes for the first uploads (3600)
#   BALLAST_BIN           the binary (a release build)
#   WORK                  where the pools go ($TMPDIR or /tmp)
set -euo pipefail
shopt -s inherit_errexit nullglob
cd "$(dirname "$0")/.."
export LC_ALL=C

readonly SMALL_MIB=${SMALL_MIB:-100} LARGE_MIB=${LARGE_MIB:-10240} PROMOTIONS=${PROMOTIONS:-1}
readonly SIZE_MIB=${SIZE_MIB:-512} REPLICAS=${REPLICAS:-3} WINDOW=${WINDOW:-off} RATE=${RATE:-1000}
readonly LAG_SECONDS=${LAG_SECONDS:-40} ROUNDS=${ROUNDS:-3} RUN_SECONDS=${RUN_SECONDS:-15} DEPTH=${DEPTH:-32}
readonly COST_MIB=${COST_MIB:-48} COST_SECONDS=${COST_SECONDS:-3600}
readonly TOOLS=$PWD/target/tools/bench STEP_MIB=96
# A loopback address of this process's own.
readonly ADDRESS=127.$((($$ >> 16 & 63) + 1)).$(($$ >> 8 & 255)).$(($$ & 255))
declare -rA PORT=([source]=3260 [standby]=3261)

source benches/lib/common.sh
source benches/lib/ratios.sh

at() { BALLAST_DATA_DIR=$dir/$1 "$ballast" "${@:2}"; }                    # site argument...
quietly() { "$@" >>"$dir/commands.log" 2>&1; }
url() { echo "iscsi://$ADDRESS:${PORT[$1]}/iqn.2016-09.com.openebs.cstor:disk/0"; } # site
load() { "$TOOLS/iobench" --unique --url "$(url "$1")" "${@:2}"; }        # site option...
is_up() { at "$1" status --output json | jq -e '[.pools[].state == "Online", .volumes[].state == "Healthy"] | any and all'; }
has_pools() { at "$1" status --output json | jq -e --argjson count "$2" '.pools | length == $count'; } # site count

start() { # site replicas pool-MiB
  spawn "$1" "$ballast" up --data-dir "$dir/$1" --pools "$2" --replicas "$2" --pool-size "$3Mi" --cache 512Mi \
    --portal "$ADDRESS:${PORT[$1]}"
  wait_for 120 has_pools "$1" "$2"
  wait_for 120 is_up "$1"
}

start_source() { # replicas pool-MiB MiB
  start source "$1" "$2"
  quietly at source volume create disk "$3Mi" --replicas "$1"
  wait_for 120 is_up source
  quietly load source --prefill --span "$3M"
}

remove() { # site
  stop TERM "$1"
  rm -rf "${dir:?}/$1" "$dir/$1-repositories"
}

new_repository() {
  rm -rf "$dir/source-repositories"
  mkdir "$dir/source-repositories"
  export BALLAST_BACKUP_REPOSITORY=$dir/source-repositories/$EPOCHREALTIME
}

# Polls slowly, to leave the processors to the daemon, and fails when that exits.
await() { # daemon command...
  local deadline=$((SECONDS + 1800))
  until "${@:2}" >/dev/null 2>&1; do
    if ! alive "$(<"$dir/run/$1")" || ((SECONDS > deadline)); then echo "$1 did not reach: ${*:2}" >&2; return 1; fi
    sleep 0.5
  done
}

has_backup() { at source backup list --output json | jq -e '.backups[0]'; }
instant_ms() { at standby standby status disk --json | jq -e '.[0].instant_ms'; }
has_reached() { [ "$(instant_ms)" -ge "$1" ]; } # ms
follow() { spawn follow "$ballast" standby follow disk --replicas "$1" --data-dir "$dir/standby"; } # replicas
ship() {
  new_repository
  spawn ship "$ballast" backup ship disk --interval "${INTERVAL:-5s}" --data-dir "$dir/source"
  await ship has_backup
}

# ---- promotion ----

applied_mib() { at standby pool list --output json | jq -e '.[0].payload_bytes_written / 1048576 | floor'; }

# The follower runs in short slices, so that it cannot finish between two looks at the pool.
interrupt_step() {
  local pid goal deadline=$((SECONDS + 120))
  quietly load source --prefill --span ${STEP_MIB}M --seed $((RANDOM + 2))
  quietly at source backup create disk
  goal=$(($(applied_mib) + STEP_MIB / 3))
  follow 1
  pid=$(<"$dir/run/follow")
  while kill -STOP "$pid" && (($(applied_mib) < goal && SECONDS < deadline)); do
    kill -CONT "$pid"
    sleep 0.01
  done
  stop KILL follow
  (($(applied_mib) >= goal)) || { echo "the follower did not start its step" >&2; return 1; }
}

promote() {
  at standby standby promote disk --yes --accept-loss --json >"$dir/promotion" 2>>"$dir/commands.log"
  wait_for 60 load standby --rw read --ops 1 --span 1M
}

promotion_seconds() { # promote|midstep pool-MiB
  local instant
  start standby 1 "$2"
  follow 1
  await follow instant_ms
  instant=$(instant_ms)
  sleep "${REST_SECONDS:-0}"
  stop TERM follow
  [ "$1" = promote ] || interrupt_step
  timed promote
  [ "$(jq .instant_ms "$dir/promotion")" = "$instant" ] || { echo "the promoted instant is not $instant" >&2; return 1; }
  remove standby
}

measure_promotions() { # promote|midstep...
  local size pool part round
  for size in SMALL_MIB LARGE_MIB; do
    pool=$((${!size} * 9 / 8 + 2048))
    start_source 1 $pool "${!size}"
    new_repository
    quietly at source backup create disk
    for ((round = 0; round < PROMOTIONS; round++)); do
      for part; do promotion_seconds "$part" $pool >>"$dir/$part-$size"; done
    done
    remove source
  done
  for part; do
    paste -d, "$dir/$part"-{SMALL,LARGE}_MIB | sed 's/.*/[&]/' | report "$part: $SMALL_MIB MiB, s" "$LARGE_MIB MiB"
  done
}

# ---- shipping ----

start_shipped_source() {
  start_source "$REPLICAS" $((SIZE_MIB * 8 + 1024)) "$SIZE_MIB"
  quietly at source volume set disk --rewind-window "$WINDOW"
}

measure_lag() {
  local instant
  start_shipped_source
  start standby "$REPLICAS" $((SIZE_MIB * 8 + 1024))
  ship
  follow "$REPLICAS"
  await follow has_reached "$(date +%s%3N)"
  spawn writes "$TOOLS/iobench" --url "$(url source)" --rw randwrite --depth 8 --rate "$RATE" --seconds "$LAG_SECONDS" \
    --unique --span "${SIZE_MIB}M"
  while alive "$(<"$dir/run/writes")"; do
    instant=$(instant_ms)
    echo $(($(date +%s%3N) - instant))
    sleep 0.25
  done >"$dir/lags"
  stop TERM writes follow ship
  jq -rs --slurpfile load "$dir/writes.log" 'map(. / 1000) | sort |
    "lag at \($load[-1].iops | round) writes per second, s: \(.[length / 2 | floor]) (\(.[0])-\(.[-1]))"' "$dir/lags"
  remove standby
  remove source
}

write_iops() {
  # Lets checkpoints and preallocation end.
  sleep 2
  load source --rw randwrite --depth "$DEPTH" --seconds "$RUN_SECONDS" --span "${SIZE_MIB}M" | jq -e .iops
}

stored_mib() { { du -sm "$BALLAST_BACKUP_REPOSITORY" 2>/dev/null || true; } | cut -f1; }

iops() { # plain|shipped
  local before uploaded
  if [ "$1" = plain ]; then write_iops; return; fi
  ship
  before=$(stored_mib)
  write_iops
  stop TERM ship
  uploaded=$(($(stored_mib) - before))
  echo "shipped $uploaded MiB during the run" >&2
  ((uploaded > 1))
  quietly at source backup unship disk
}

measure_iops() {
  start_shipped_source
  compare iops plain shipped | report "writes at depth $DEPTH without shipping, IOPS" "with it"
  remove source
}

# ---- requests and bytes ----

start_bucket() {
  export AWS_ACCESS_KEY_ID=benchmark AWS_SECRET_ACCESS_KEY=benchmark AWS_ENDPOINT_URL=http://$ADDRESS:9000
  export BALLAST_BACKUP_REPOSITORY=s3://bucket
  mkdir -p "$dir/store/bucket"
  spawn minio env HOME="$dir" MINIO_ROOT_USER=benchmark MINIO_ROOT_PASSWORD=benchmark MINIO_UPDATE=off MINIO_BROWSER=off \
    MINIO_CI_CD=on "$(PATH=$PWD/target/tools:$PATH command -v minio)" server --quiet --address "$ADDRESS:9000" "$dir/store"
}

traffic() {
  at source backup status --output json | jq -ce '.[] | select(.volume == "disk").uploads[0].traffic'
  at standby standby status disk --json | jq -ce '.[0].traffic'
}

measure_cost() { # writes per second
  start_bucket
  start_source 1 1024 "$COST_MIB"
  start standby 1 1024
  spawn ship "$ballast" backup ship disk --data-dir "$dir/source"
  await ship has_backup
  follow 1
  await follow instant_ms
  (($1 == 0)) || spawn writes "$TOOLS/iobench" --url "$(url source)" --rw randwrite --depth 1 --rate "$1" \
    --seconds $((COST_SECONDS + 660)) --unique --span "${COST_MIB}M"
  traffic >/dev/null
  sleep 600
  traffic >"$dir/traffic"
  sleep "$COST_SECONDS"
  traffic >>"$dir/traffic"
  echo "$1 writes per second change $(($1 * 4096 * 3600)) bytes an hour"
  jq -rs --argjson seconds "$COST_SECONDS" '(0, 1) as $site | .[$site] as $before | .[$site + 2] |
    with_entries(.value = ((.value - $before[.key]) * 3600 / $seconds | round)) |
    "\(["source", "standby"][$site]), per hour: \(.)"' "$dir/traffic"
  stop TERM
  rm -rf "$dir"/{source,standby,store}
  unset AWS_ENDPOINT_URL
}
measure_idle() { measure_cost 0; }
measure_light() { measure_cost 1; }

[ $# -gt 0 ] || set -- promote midstep lag iops
promotions=() others=()
for part; do
  case $part in
    promote | midstep) promotions+=("$part") ;;
    lag | iops | idle | light) others+=("$part") ;;
    *) usage_error "unknown part: $part" ;;
  esac
done
for name in SMALL_MIB LARGE_MIB PROMOTIONS SIZE_MIB REPLICAS RATE LAG_SECONDS ROUNDS RUN_SECONDS DEPTH COST_MIB COST_SECONDS; do
  [[ ${!name} =~ ^[1-9][0-9]*$ ]] || usage_error "$name must be a positive number"
done
((SMALL_MIB >= STEP_MIB && LARGE_MIB >= STEP_MIB)) || usage_error "SMALL_MIB and LARGE_MIB must be at least $STEP_MIB"
require jq
[ -n "${BALLAST_BIN:-}" ] || cargo build --release -p ballast
ballast=${BALLAST_BIN:-target/release/ballast}
mkdir -p "$TOOLS" "${WORK:=${TMPDIR:-/tmp}}"
build_load iobench

dir=$(mktemp -d "$(realpath "$WORK")/ballast-bench.XXXXXX")
trap 'status=$?; trap "" INT TERM; [ $status = 0 ] || tail -n 5 "$dir"/*.log >&2; stop TERM; rm -rf "$dir"' EXIT
trap 'exit 130' INT TERM
echo "$(nproc) processors, load $(cut -d' ' -f1-3 /proc/loadavg)"
[ ${#promotions[@]} = 0 ] || measure_promotions "${promotions[@]}"
for part in "${others[@]}"; do "measure_$part"; done
