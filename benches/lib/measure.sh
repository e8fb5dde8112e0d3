# shellcheck shell=bash disable=SC2154 # select_contender sets the variables
# Interleaved rounds and their rows in $OUT.

readonly IDLE_OUT=${OUT%.tsv}-idle.tsv

pattern_of() { # name -> rw bs depth [rate]
  local plain
  if [[ $1 =~ ^([^@]+-q[0-9]+)@([1-9][0-9]*)$ ]]; then
    plain=$(pattern_of "${BASH_REMATCH[1]}")
    echo "$plain ${1#*@}"
  elif [ "$1" = mysql ]; then
    echo mysql - -
  elif [[ $1 =~ ^m([1-9][0-9]*)k-q([1-9][0-9]*)$ ]]; then
    echo "randrw ${BASH_REMATCH[1]}k ${BASH_REMATCH[2]}"
  elif [[ $1 =~ ^([rw])([1-9][0-9]*)k-q([1-9][0-9]*)$ ]]; then
    local rw=read
    [ "${BASH_REMATCH[1]}" = r ] || rw='write'
    [ "${BASH_REMATCH[2]}" -ge 128 ] || rw=rand$rw
    echo "$rw ${BASH_REMATCH[2]}k ${BASH_REMATCH[3]}"
  else
    usage_error "unknown pattern $1"
  fi
}

begin_results() {
  mkdir -p "$(dirname "$OUT")"
  rm -f "$IDLE_OUT"
  echo pattern contender round iops MB/s mean_us p50_us p99_us p99.9_us client_cpu_us server_cpu_us \
    written_per_byte device_per_byte disk_per_byte errors read_per_byte part \
    requests_per_io flushes_per_io switches_per_io sends_per_io | tr ' ' '\t' >"$OUT"
}

# Bytes that anything has written to the disk below $work.
disk_bytes() {
  awk -v device="$(stat -c '%Hd:%Ld' "$work")" '$1 ":" $2 == device { bytes = $10 * 512 } END { printf "%.0f\n", bytes }' /proc/diskstats
}

# Waits until the contender stops writing, so that its checkpoints and lagging followers do not slow the next one.
settle() { # seconds [quiet-seconds]
  local pids before now deadline=$((SECONDS + $1))
  mapfile -t pids < <(contender pids)
  [ ${#pids[@]} -gt 0 ] || return 0
  now=$(proc_sum io write_bytes "${pids[@]}")
  while [ $SECONDS -lt $deadline ]; do
    before=$now
    sleep "${2:-0.1}"
    now=$(proc_sum io write_bytes "${pids[@]}")
    [ $((now - before)) -gt 65536 ] || break
  done
}

# Prints the counters that a row is the difference of.
counters() {
  local pids
  mapfile -t pids < <(contender pids)
  echo "{\"cpu\": $(cpu_us "${pids[@]}"), \"written\": $(proc_sum io write_bytes "${pids[@]}"),
    \"read\": $(proc_sum io read_bytes "${pids[@]}"), \"device\": $(contender device_bytes), \"disk\": $(disk_bytes)}"
}

# Prints one row.
measure() { # part pattern round
  local rw bs depth rate pids before after result warm=$WARM_SECONDS
  read -r rw bs depth rate < <(pattern_of "$2")
  [[ -z $rate || ($kind == @(ballast|tgt) && $name != *vol*) ]] || skip "a fixed rate needs a single session"
  [[ $name != *+@(fresh|tight|aged|rested)* ]] || warm=0
  contender before_run "$rw" >&2
  evict "$dir"
  mapfile -t pids < <(contender pids)
  before=$(counters)
  if [ "$rw" = mysql ]; then
    # No events are counted, because the run begins by creating the database.
    result=$(mysql_run)
    after=$(counters)
    : >"$work/events"
  else
    start_counting "${pids[@]}"
    result=$(contender run "$rw" "$bs" "$depth")
    after=$(counters)
    [[ $rw == *read ]] || settle 4 # A lagging follower's work belongs to this run.
    stop_counting "${pids[@]}"
  fi
  # The counters include the warm-up and the result does not, so $timed scales them to the timed share.
  jq -er --arg part "$1" --arg pattern "$2" --arg round "$3" --arg name "$name" --arg rw "$rw" --argjson before "$before" \
    --argjson after "$after" --argjson seconds "$RUN_SECONDS" --argjson warm "$warm" --slurpfile events "$work/events" '
    def timed(counter): ($after[counter] - $before[counter]) * $seconds / ($seconds + $warm);
    def tenths: if . then . * 10 | round / 10 else null end;
    (.bytes // (.mb_per_s // 0) * 1e6 * $seconds) as $bytes |
    def per_byte(direction; $count):
      if ($rw | endswith(direction)) and $bytes > 0 then $count / $bytes * 1000 | round / 1000 else null end;
    ($events | add) as $counts | (.total_ops // .iops * ($seconds + $warm)) as $ops |
    def per_io: if . then . / $ops * 100 | round / 100 else null end;
    def requests: if $rw | endswith("read") then .reads elif $rw | endswith("write") then .writes else .reads + .writes end;
    [$pattern, $name, $round, (.iops, .mb_per_s, .mean_us, .p50_us, .p99_us, .p999_us, .client_cpu_us | tenths),
     (.server_cpu_us // timed("cpu") / (.iops * $seconds) | tenths),
     per_byte("write"; .server_bytes_written // timed("written")), per_byte("write"; timed("device")),
     per_byte("write"; timed("disk")), .errors // 0, per_byte("read"; .server_bytes_read // timed("read")), $part,
     ($counts | requests, .flushes, .switches, .sends | per_io)] | @tsv' <<<"$result"
  jq -e '(.errors // 0) == 0' <<<"$result" >/dev/null
}

# CONTENDERS and PATTERNS override the part's own lists.
compare() { # part contenders patterns
  local names one pattern round begun=$SECONDS
  local -A dropped=()
  read -ra names <<<"$(xargs -n 1 <<<"${CONTENDERS:-$2}" | awk '!seen[$0]++' | xargs)"
  start_contenders "${names[@]}"
  for one in "${running[@]}"; do select_contender "$one" && settle 20; done
  rest_contenders
  echo "part $1: setup took $((SECONDS - begun)) s; $(du -sh "$work" | cut -f1) on disk"
  for pattern in ${PATTERNS:-$3}; do
    for ((round = 1; round <= ROUNDS; round++)); do
      for one in "${running[@]}"; do
        [ -z "${dropped[$one $pattern]:-}" ] || continue
        select_contender "$one"
        attempt measure "$1" "$pattern" "$round" >"$work/row" 2>"$dir/run.out"
        tee -a "$OUT" <"$work/row"
        if [ "$status" != 0 ]; then
          report_failure "$name $pattern" "$status" "$dir/run.out"
          dropped[$one $pattern]=1
        fi
        contender after_run "$pattern"
        if [[ $(pattern_of "$pattern") == read\ * ]]; then
          settle 90 1.5 # A scan can start defragmentation.
        elif [[ $pattern != r* ]]; then
          settle 4
        fi
      done
    done
  done
  stop_contenders
}
