# shellcheck shell=bash disable=SC2034,SC2153 # the variables are shared with the other files
# Names and life cycle of contenders. Each kind (raw, tgt, hook, ballast) defines KIND_up and KIND_run, and may
# override the other verbs. A verb acts on the contender that select_contender chose.

declare -A binaries=() hooks=() addresses=()
other_binaries=() hook_names=()
started=() running=() setup_jobs=()
failures=0

register_programs() {
  local entry name
  binaries[ballast]=${BALLAST_BIN:-target/release/ballast}
  for entry in ${OTHER_BIN:+"other=$OTHER_BIN"} ${BINARIES:-}; do
    name=$(program_name "$entry")
    binaries[$name]=${entry#*=}
    other_binaries+=("$name")
  done
  for entry in ceph=benches/hooks/ceph.sh ${HOOKS:-}; do
    name=$(program_name "$entry")
    [ -n "${hooks[$name]:-}" ] || hook_names+=("$name")
    hooks[$name]=${entry#*=}
  done
  [ -z "${BALLAST_BIN:-}" ] || program_name "current=$BALLAST_BIN" >/dev/null
}

program_name() { # NAME=PATH
  [[ $1 =~ ^[A-Za-z0-9_.]+= ]] || usage_error "$1: expected NAME=PATH, with letters, digits, _ and . in NAME"
  [[ ${1%%=*} != @(ballast|raw|tgt) ]] || usage_error "$1: the name is reserved"
  [ -x "${1#*=}" ] || usage_error "${1#*=} is not executable"
  echo "${1%%=*}"
}

# Sets name, kind, dir, address and span (bytes per volume), and the variables of ballast_parse or hook_parse.
select_contender() { # name
  name=$1 dir=${work:-}/$1
  span=$(numfmt --from=iec "${SPAN^^}") || usage_error "SPAN is not a size"
  # A loopback address per run and contender lets all of them use the same ports.
  : "${addresses[$name]:=127.$(($$ / 256 % 254 + 1)).$(($$ % 256)).$((${#addresses[@]} + 1))}"
  address=${addresses[$name]}
  case $name in
    raw) kind=raw ;;
    tgt-wt | tgt-flush) kind=tgt ;;
    *) if [ -n "${hooks[${name%%+*}]:-}" ]; then kind=hook && hook_parse; else kind=ballast && ballast_parse; fi ;;
  esac
}

# The volumes share the span, so that only their number differs from the plain contender.
share_span() { # volumes
  span=$((span / $1 >> 20 << 20))
  [ "$span" -gt 0 ] || span=$((1 << 20))
}

contender() { # verb argument...
  local verb=${kind}_$1
  declare -F "$verb" >/dev/null || verb=default_$1
  "$verb" "${@:2}"
}
default_pids() { spawned_pids; }
default_down() { stop KILL; }
default_before_run() { :; }
default_after_run() { :; }
default_device_bytes() { echo 0; }
default_disk_space() { echo "$span"; }

# Runs a step in a subshell and sets $status. Unlike `step || ...`, this keeps errexit on inside the step.
attempt() { # command...
  set +e
  (set -e; "$@")
  status=$?
  set -e
}

report_failure() { # what status log
  if [ "$2" = "$SKIP" ]; then
    echo "SKIPPED $1: $(tail -n 1 "$3")"
  else
    echo "FAILED $1"
    tail -n 8 "$dir"/*.log "$3" >&2
    failures=$((failures + 1))
  fi
}

# Starts and prefills the contenders in parallel. Those that came up are in $running.
start_contenders() { # name...
  local one job index=0 need free
  free=$(($(df --output=avail -B1 "$work" | tail -n 1) * 8 / 10))
  for one; do
    select_contender "$one"
    need=$(contender disk_space)
    if [ "$need" -gt "$free" ]; then
      echo "SKIPPED $name: it needs $((need >> 20)) MiB of disk, and $((free >> 20)) MiB are left for the benchmark"
      continue
    fi
    free=$((free - need))
    mkdir "$dir"
    started+=("$name")
    set -m # A process group of its own lets an interrupted setup be killed as a whole.
    contender up >"$dir/setup.out" 2>&1 </dev/null &
    set +m
    setup_jobs+=($!)
  done
  for job in "${setup_jobs[@]}"; do
    select_contender "${started[index]}"
    if wait "$job"; then running+=("$name"); else report_failure "$name" $? "$dir/setup.out"; fi
    unset 'setup_jobs[index]'
    index=$((index + 1))
  done
}

stop_contenders() {
  local one job
  for job in "${setup_jobs[@]}"; do
    kill -KILL -- "-$job" 2>/dev/null || true
    wait "$job" 2>/dev/null || true
  done
  for one in "${started[@]}"; do
    select_contender "$one"
    contender down || echo "could not stop $name" >&2
    rm -rf "$dir"
  done
  started=() running=() setup_jobs=()
}

iscsi_prefill() {
  local url jobs=()
  while read -r url; do
    "$TOOLS/iobench" --url "$url" --prefill --span "$span" >/dev/null &
    jobs+=($!)
  done <"$dir/urls"
  wait_all "${jobs[@]}"
}

iscsi_run() { # rw bs depth iobench-option...
  local urls
  mapfile -t urls <"$dir/urls"
  "$TOOLS/iobench" "${urls[@]/#/--url=}" --rw "$1" --bs "$2" --depth "$3" --span "$span" --seconds "$RUN_SECONDS" \
    --warm "$WARM_SECONDS" --pids "$(contender pids | paste -sd,)" --seed $((RANDOM + 1)) ${rate:+--rate "$rate"} "${@:4}"
}
