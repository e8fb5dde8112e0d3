#!/usr/bin/env bash
# The release check: every tier and scenario, the soaks, fresh seeds, API compatibility, the packages and arm64.
#
#   tests/release.sh [PATTERN...]            runs the steps that have not passed on this commit; all, or those that match
#   tests/release.sh --again [PATTERN...]    also those that have passed
#   tests/release.sh --status                runs nothing
#
# It takes many hours. Stop it at any time, and start it again to continue. A skip counts as a failure. Results and
# logs are in target/release-check/COMMIT. The exit status is 0 if every selected step has passed on this commit.
set -uo pipefail
cd "$(dirname "$0")/.." || exit 1
export PATH=${CARGO_HOME:-$HOME/.cargo}/bin:$PWD/target/tools:$PATH RELEASE_CHECK=1

die() { echo "release.sh: $*" >&2; exit 2; }

mode=remaining patterns=()
for argument; do
  case $argument in
    --again | --status) mode=${argument#--} ;;
    -*) sed -n '2,9s/^# \{0,1\}//p' tests/release.sh; exit 2 ;;
    *) patterns+=("$argument") ;;
  esac
done
[ ${#patterns[@]} -gt 0 ] || patterns=('*')

commit=$(git rev-parse HEAD) || die "this is not a git checkout"
readonly DIRECTORY=target/release-check/$commit
readonly RESULTS=$DIRECTORY/results.tsv
is_unchanged() { [ "$(git rev-parse HEAD)" = "$commit" ] && [ -z "$(git status --porcelain)" ]; }
is_unchanged || die "there are uncommitted changes, so a result would not describe $commit"

listing=$(tests/lib/release-steps.sh) || die "cannot list the steps"
names=()
declare -A limits=() commands=() matched=()
while IFS=$'\t' read -r name minutes command; do
  for pattern in "${patterns[@]}"; do
    # shellcheck disable=SC2053  # The pattern is a glob.
    [[ $name == $pattern ]] || continue
    [ -n "${limits[$name]:-}" ] || names+=("$name")
    limits[$name]=$minutes commands[$name]=$command matched[$pattern]=1
  done
done <<<"$listing"
for pattern in "${patterns[@]}"; do
  [ -n "${matched[$pattern]:-}" ] || die "no step matches '$pattern'; --status lists them"
done

mkdir -p "$DIRECTORY" && touch "$RESULTS" || exit 2
result_of() { awk -F '\t' -v name="$1" '$2 == name { last = $3 } END { print last ? last : "pending" }' "$RESULTS"; }
record() { printf '%s\t%s\t%s\t%s\t%s\n' "$commit" "$1" "$2" "$3" "$(date --utc +%FT%TZ)" >>"$RESULTS"; } # name result seconds
# libiscsi's `[SKIPPED]`, and the tests that nextest leaves to another tier, do not match.
has_skip() { grep -qE '\bSKIPPED[: ]|^[0-9]+ passed, [0-9]+ failed, [1-9][0-9]* skipped$' "$1"; }

child=''
stop() {
  trap '' INT TERM
  [ -z "$child" ] || { kill "$child"; wait "$child"; }
  echo "stopped; run it again to continue"
  exit 130
}

run_step() { # name
  local began=$SECONDS result=passed log
  log=$DIRECTORY/$1.$(date --utc +%Y%m%dT%H%M%S).log
  echo "== $1 ($log)"
  # A step that is stopped must not keep an earlier pass.
  record "$1" pending 0
  timeout --kill-after=120 "${limits[$1]}m" bash -c "exec env ${commands[$1]}" >"$log" 2>&1 </dev/null 9>&- &
  child=$!
  wait "$child" || result=failed
  child=''
  if [ $result = passed ] && has_skip "$log"; then result=skipped; fi
  is_unchanged || die "the checkout changed during $1, so its result is not recorded"
  record "$1" $result $((SECONDS - began))
  echo "== $1 $result after $((SECONDS - began)) s"
}

if [ "$mode" != status ]; then
  exec 9>target/release-check/lock
  flock --nonblock 9 || die "another release check is running in this checkout"
  trap stop INT TERM HUP
  for name in "${names[@]}"; do
    if [ "$mode" = again ] || [ "$(result_of "$name")" != passed ]; then run_step "$name"; fi
  done
fi

passed=0 failed=0 pending=0
echo "Release check of $commit"
for name in "${names[@]}"; do
  result=$(result_of "$name")
  # A pass after a failure is shown, because an intermittent fault is still a fault.
  failures=$(grep -cP "\t\Q$name\E\tfailed\t" "$RESULTS")
  if [ "$result" = passed ] && [ "$failures" != 0 ]; then note=" (failed before: $failures)"; else note=''; fi
  printf '%-8s %s%s\n' "$result" "$name" "$note"
  case $result in
    passed) passed=$((passed + 1)) ;;
    pending) pending=$((pending + 1)) ;;
    *) failed=$((failed + 1)) ;;
  esac
done
echo "$passed passed, $failed failed, $pending pending"
[ $((failed + pending)) = 0 ]
