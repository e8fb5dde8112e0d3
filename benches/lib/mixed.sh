# shellcheck shell=bash disable=SC2154 # select_contender sets the variables
# The part `mixed`: one Raft group of two binaries, under a load that verifies every sector.

# Runs checkload on the state that its previous run left.
checkload() { # option...
  local flags=(--url "$(<"$dir/urls")" --span "$((span < 64 << 20 ? span : 64 << 20))" --state "$dir/state" --stuck-after 60)
  [ ! -e "$dir/state" ] || flags+=(--load-state)
  "$TOOLS/checkload" "${flags[@]}" "$@"
}

# checkload quits at the end of its input, so it reads a FIFO that stays open.
checked_load() { checkload --seconds "$1" <>"$dir/commands"; }

verify_all() {
  local line
  { echo verify-all >&0 && checkload --paused; } <>"$dir/commands" | while read -r line; do
    echo "$line"
    [[ $line != *'"event":"verified"'* ]] || echo quit >"$dir/commands"
  done
}

# Pool 2 misses writes, so of pools 0 and 2 only pool 0 can win an election. Pool 1 joins afterwards.
elect_pool_0() { # leader-program follower-program target-program
  start_pool 0 "$1"
  start_pool 1 "$2"
  start_targets "$3"
  wait_for_volumes
  checked_load 0.5
  stop TERM pool-0 pool-1
  start_pool 0 "$1"
  start_pool 2 "$2"
  wait_for_volumes
  checked_load 0.5
  start_pool 1 "$2"
}

mixed_case() { # leader-program follower-program target-program
  mkfifo "$dir/commands"
  create_volumes
  elect_pool_0 "$@"
  checked_load "$RUN_SECONDS"
  verify_all
  # The followers take over, and must have everything that the other binary sent them.
  stop KILL pool-0
  verify_all
  checked_load "$RUN_SECONDS"
  # The former leader catches up from them. Without pool 1, every write needs its acknowledgement.
  start_pool 0 "$1"
  stop KILL pool-1
  checked_load 1
  verify_all
}

check_mixed() {
  local old roles leader followers target label
  [ ${#other_binaries[@]} -gt 0 ] || echo "SKIPPED mixed: neither OTHER_BIN nor BINARIES is set"
  for old in "${other_binaries[@]}"; do
    for roles in "$old ballast "{"$old",ballast} "ballast $old "{"$old",ballast}; do
      read -r leader followers target <<<"$roles"
      label="mixed: leader $leader, followers $followers, target $target"
      # The other binary creates the pools, as before an upgrade.
      select_contender "$old-3"
      mkdir "$dir"
      started+=("$name")
      attempt mixed_case "${binaries[$leader]}" "${binaries[$followers]}" "${binaries[$target]}" >"$dir/run.out" 2>&1
      if [ "$status" = 0 ]; then
        echo "ok $label ($(grep '"event":"result"' "$dir/run.out" |
          jq -rs '"\(map(.writes) | add) writes, \(map(.verified_sectors) | add) sectors verified"'))"
      else
        report_failure "$label" "$status" "$dir/run.out"
      fi
      stop_contenders
    done
  done
}
