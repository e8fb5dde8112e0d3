# shellcheck shell=bash
# Measures two figures in ROUNDS alternating rounds, and reports their ratio.

# Prints the seconds that a command takes.
timed() { # command...
  local started=$EPOCHREALTIME
  "$@" >&2
  jq -n "$EPOCHREALTIME - $started"
}

# Reads a pair of figures for each round. Prints the median and range of both, and of the second divided by the first.
report() { # first-label second-label
  jq -rs --arg first "$1" --arg second "$2" '
    def rounded: . * 100 | round / 100;
    def summary: sort | "\((.[(length - 1) / 2 | floor] + .[length / 2 | floor]) / 2 | rounded) (\(.[0] | rounded)-\(.[-1] | rounded))";
    "\($first): \(map(.[0]) | summary); \($second): \(map(.[1]) | summary); ratio: \(map(.[1] / .[0]) | summary)"'
  echo "load $(cut -d' ' -f1-3 /proc/loadavg)"
}

compare() { # function first-argument second-argument
  local round first second
  for ((round = 0; round < ROUNDS; round++)); do
    first=$("$1" "$2")
    second=$("$1" "$3")
    echo "[$first, $second]"
  done
}
