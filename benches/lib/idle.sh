# shellcheck shell=bash disable=SC2154 # select_contender sets the variables
# The part `idle`: CPU and memory of IDLE_VOLUMES volumes without I/O.

idle_row() {
  local pid pids before begun
  start_cluster >&2
  sleep "$IDLE_SECONDS" # Elections and first checkpoints end.
  mapfile -t pids < <(contender pids)
  before=$(cpu_us "${pids[@]}") begun=${EPOCHREALTIME/./}
  sleep "$IDLE_SECONDS"
  local permille=$((($(cpu_us "${pids[@]}") - before) * 1000 / (${EPOCHREALTIME/./} - begun)))
  # A dead process would look cheap.
  for pid in "${pids[@]}"; do alive "$pid" || { echo "process $pid has died" >&2; return 1; }; done
  printf '%s\t%d\t%d\t%d.%d\t%d\t%d\n' "$name" "$volumes" ${#pids[@]} $((permille / 10)) $((permille % 10)) \
    $(($(proc_sum status VmRSS "${pids[@]}") >> 10)) $(($(proc_sum smaps_rollup Pss "${pids[@]}") >> 10))
}

measure_idle() { # contenders
  local one
  printf 'contender\tvolumes\tprocesses\tcpu_percent\trss_mib\tpss_mib\n' >"$IDLE_OUT"
  for one in $1; do
    select_contender "$one"
    [ "$kind" = ballast ] || { echo "SKIPPED $name idle: only Ballast has this row"; continue; }
    # shellcheck disable=SC2034 # used by start_cluster
    volumes=$IDLE_VOLUMES span=$((1 << 30))
    mkdir "$dir"
    started+=("$name")
    attempt idle_row >"$work/row" 2>"$dir/run.out"
    tee -a "$IDLE_OUT" <"$work/row"
    [ "$status" = 0 ] || report_failure "$name idle" "$status" "$dir/run.out"
    stop_contenders
  done
}
