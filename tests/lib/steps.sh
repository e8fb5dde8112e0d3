# shellcheck shell=bash
# Runs the steps of a test tier within LIMIT_MINUTES (85), and adds up their results. Source it from the root.
#
#   check NAME COMMAND...      one result, from the exit status
#   suite NAME COMMAND...      the counts of the command's last summary line
#   start NAME COMMAND...      a suite that runs in the background until `collect NAME`
#   finish                     prints the time of each step, then "N passed, N failed, N skipped" and exits

export PATH=${CARGO_HOME:-$HOME/.cargo}/bin:$PWD/target/tools:$PATH
# Each tier ends a minute early, which leaves time to stop its processes.
readonly DEADLINE=$((EPOCHSECONDS + ${LIMIT_MINUTES:-85} * 60 - 60))
logs=$(mktemp -d "${TMPDIR:-/tmp}/ballast-tests.XXXXXX")
declare -A running=()
passed=0 failed=0 skipped=0 times=()

stop_steps() {
  trap '' INT TERM
  kill "${running[@]}" 2>/dev/null
  wait
  rm -rf "$logs"
}
trap stop_steps EXIT
trap 'exit 130' INT TERM

log_of() { echo "$logs/${1//[^a-zA-Z0-9]/_}"; } # name

# Runs a command and appends its elapsed, user and system seconds to a file. After a signal it waits for the command.
# shellcheck disable=SC2016 # The inner shell expands these.
readonly TIMED='trap : INT TERM; TIMEFORMAT="%0R %0U %0S"; { time "$@" 2>&3 3>&-; } 3>&2 2>>"$0"'

start() { # name command...
  local left=$((DEADLINE - EPOCHSECONDS)) log
  log=$(log_of "$1")
  : >"$log"
  # `timeout` passes a signal on to all that the command started.
  timeout --kill-after=60 $((left > 0 ? left : 1)) bash -c "$TIMED" "$log.time" "${@:2}" >>"$log" 2>&1 </dev/null &
  running[$1]=$!
}

follow() { # name: shows the step's output until it ends, and returns its status
  local status=0 printer elapsed user system
  echo "== $1"
  tail --lines +1 --follow --sleep-interval 0.1 --pid "${running[$1]}" "$(log_of "$1")" &
  printer=$!
  wait "${running[$1]}" || status=$?
  wait "$printer"
  unset "running[$1]"
  [ $status != 124 ] || echo "out of time: LIMIT_MINUTES=${LIMIT_MINUTES:-85}"
  if read -r elapsed user system < <(grep -sxE '[0-9]+ [0-9]+ [0-9]+' "$(log_of "$1").time" | tail -n 1); then
    times+=("$(printf '%7d s %7d s  %s' "$elapsed" $((user + system)) "$1")")
  fi
  if [ $status = 0 ]; then echo "== $1: ${elapsed:-?} s"; else echo "== $1 FAILED"; fi
  return $status
}

check() { # name command...
  start "$@"
  if follow "$1"; then passed=$((passed + 1)); else failed=$((failed + 1)); return 1; fi
}

# Prints the passed, failed and skipped tests of a log. Cargo prints a line for each test program; a script's own
# total comes last, and replaces them.
counts() { # log
  awk '/^test result: / { p += $4; f += $6; s += $8 }
    /^[0-9]+ passed, [0-9]+ failed, [0-9]+ skipped$/ { p = $1; f = $3; s = $5 }
    END { print p + 0, f + 0, s + 0 }' "$1"
}

collect() { # name
  local status=0 p f s
  follow "$1" || status=$?
  read -r p f s < <(counts "$(log_of "$1")")
  # A step can fail without naming a test: it did not compile, crashed, or ran nothing.
  if [ "$f" = 0 ] && { [ $status != 0 ] || [ $((p + s)) = 0 ]; }; then f=1; fi
  passed=$((passed + p)) failed=$((failed + f)) skipped=$((skipped + s))
  [ "$f" = 0 ]
}

suite() { start "$@" && collect "$1"; } # name command...

skip() { # name reason
  echo "$1: SKIPPED: $2"
  skipped=$((skipped + 1))
}

install_tools() { # argument of scripts/install-tools.sh...
  start tools scripts/install-tools.sh "$@"
  follow tools || { failed=$((failed + 1)); finish; }
}

finish() {
  echo
  printf '%9s %9s  %s\n' elapsed CPU step
  printf '%s\n' "${times[@]}"
  printf '%7d s %9s  %s\n' $SECONDS '' "all of $0"
  echo
  echo "$passed passed, $failed failed, $skipped skipped"
  [ $failed = 0 ] && [ $passed -gt 0 ]
  exit
}

# Sets `without` from the option --skip, or prints the header of the calling script.
without=
read_skip_options() { # argument...
  while [ $# -gt 0 ]; do
    case $1 in
      --skip) without+=,${2:?--skip needs a part}; shift 2 ;;
      --skip=*) without+=,${1#--skip=}; shift ;;
      *) sed -n '1d; /^#/!q; s/^# \{0,1\}//p' "tests/${0##*/}"; exit 2 ;;
    esac
  done
}
skips() { [[ ${without,,}, =~ [,\ ]$1[,\ ] ]]; } # part
