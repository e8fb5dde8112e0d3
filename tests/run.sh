#!/usr/bin/env bash
# Passes all tests: installs what is missing, builds, checks style, licences and documentation, runs every test.
# The quick checks come first. Ends with one line that sums up everything: N passed, N failed, N skipped.
#
#   tests/run.sh              all of it (bounded by LIMIT_MINUTES, 85)
#   tests/run.sh --quick      without the whole-system tests and the Kubernetes cluster
#   tests/run.sh --skip PART[,PART...]   without installing the tools of these parts, whose tests may then be SKIPPED:
#                             browser chart cluster licences lint monitoring s3 system
#
# A tool that cannot be installed fails the run, unless its part is skipped.
set -uo pipefail
cd "$(dirname "$0")/.." || exit 1
export PATH=$HOME/.cargo/bin:$PWD/target/tools:$PATH
# Short runs of the randomised tests; tests/soak.sh has the long ones.
export MODEL_SEEDS=${MODEL_SEEDS:-12} FLIPS=${FLIPS:-300} BALLAST_ROUNDS=${BALLAST_ROUNDS:-48}
export SOAK_SECONDS=${SOAK_SECONDS:-30} KILL_SECONDS=${KILL_SECONDS:-30}

skip=
while [ $# -gt 0 ]; do
  case $1 in
    --quick) skip+=,browser,cluster,system; shift ;;
    --skip) skip+=,${2:?--skip needs a part}; shift 2 ;;
    --skip=*) skip+=,${1#--skip=}; shift ;;
    *) sed -n '2,10s/^# \{0,1\}//p' "$0"; exit 2 ;;
  esac
done
skips() { [[ ${skip,,}, =~ [,\ ]$1[,\ ] ]]; } # part

readonly DEADLINE=$(($(date +%s) + ${LIMIT_MINUTES:-85} * 60 - 60))
logs=$(mktemp -d "${TMPDIR:-/tmp}/ballast-tests.XXXXXX")
system='' memory=''
trap 'kill $system 2>/dev/null; rm -rf "$logs" $memory' EXIT
# The replica crate's tests preallocate new pools all the time, and would saturate the disk. Each needs up to 2 GiB.
if (($(df -k --output=avail /dev/shm | tail -n 1) + 0 > $(nproc) * (3 << 20))); then
  memory=$(mktemp -d /dev/shm/ballast-tests.XXXXXX) && export BALLAST_GROUP_DIR=$memory
fi
trap 'exit 130' INT TERM
passed=0 failed=0 skipped=0

finish() {
  echo
  echo "$passed passed, $failed failed, $skipped skipped"
  [ "$failed" = 0 ] && [ "$passed" -gt 0 ]
  exit
}

within_limit() { # command..., whose place it takes: for subshells, pipes and the background
  local left=$((DEADLINE - $(date +%s)))
  [ $left -gt 0 ] || { echo "out of time: LIMIT_MINUTES=${LIMIT_MINUTES:-85} are over" >&2; return 124; }
  # `timeout` hands a signal on to all that the command started.
  exec timeout --kill-after=60 "$left" "$@"
}

check() { # name command...: one check, which ends the run when it fails
  local name=$1 began=$SECONDS; shift
  echo "== $name"
  if (within_limit "$@"); then
    passed=$((passed + 1))
    echo "== $name: $((SECONDS - began)) s"
  else
    echo "== $name FAILED: $*" >&2
    failed=$((failed + 1))
    finish
  fi
}

add_up() { # name log status seconds: the results of a run of tests
  local name=$1 log=$2 status=$3 seconds=$4 p f s
  # Only the totals of a test program or a cluster run count. The conformance tests print libiscsi's own
  # totals, which include a known failure.
  read -r p f s < <(awk '/^test result:|^[0-9]+ passed, [0-9]+ failed, [0-9]+ skipped$/ { for (i = 1; i < NF; i++) { if ($(i + 1) ~ /^passed/) p += $i; if ($(i + 1) ~ /^failed/) f += $i
    if ($(i + 1) ~ /^ignored|^skipped/) s += $i } } END { print p + 0, f + 0, s + 0 }' "$log")
  # A run that ended badly without naming a failed test (it did not compile, a test program crashed) is a failure too.
  if [ "$status" != 0 ] && [ "$f" = 0 ]; then f=1; fi
  passed=$((passed + p)) failed=$((failed + f)) skipped=$((skipped + s))
  [ "$status" != 124 ] || echo "out of time: LIMIT_MINUTES=${LIMIT_MINUTES:-85} are over, and the last test above has not ended" >&2
  if [ "$f" = 0 ]; then echo "== $name: $seconds s"; else echo "== $name FAILED" >&2; fi
}

tests() { # name command...: a run of tests
  local name=$1 log=$logs/tests began=$SECONDS; shift
  echo "== $name"
  within_limit "$@" 2>&1 | tee "$log"
  add_up "$name" "$log" "${PIPESTATUS[0]}" $((SECONDS - began))
}

licences() {
  if ! command -v cargo-deny >/dev/null; then
    echo "licences and sources: SKIPPED: cargo-deny is not installed (scripts/install-tools.sh)"
    skipped=$((skipped + 1))
    return
  fi
  check "licences and sources" cargo deny check licenses bans sources
  # The advisories come over the network, which a test must not need, and are news: what passed yesterday must not fail today.
  if ! cargo deny fetch db >/dev/null 2>&1; then
    echo "advisories: SKIPPED: the database cannot be fetched"
    skipped=$((skipped + 1))
  elif (within_limit cargo deny check advisories); then
    passed=$((passed + 1))
  else
    echo "advisories: WARNING: there are some about our dependencies, see above; update those. This does not count as a failed test" >&2
  fi
}

# Prints --test options for the integration tests of ballast-tests (true) or of all other packages (false).
# Selecting with --package instead would change the features of dependencies and build them again.
test_targets() {
  cargo metadata --no-deps --format-version 1 | jq -r --argjson system "$1" '
    [.packages[] | select((.name == "ballast-tests") == $system).targets[] | select(.kind == ["test"]).name]
    | "--test=" + unique[]'
}

scripts/install-tools.sh --for test --skip="$skip" || { failed=1; finish; }
check "format" cargo fmt --all --check
licences
tests "shellcheck, ruff and eslint" tests/lint.sh
tests "module layers" tests/layers.py
tests "links in the manual" tests/links.py
# This Python has PyYAML.
skips chart || check "CRD reference" target/tools/kubernetes-validate/bin/python scripts/crd-reference.py --check
tests "chart, examples and image" tests/chart.sh
[ "$failed" = 0 ] || finish
check "clippy" cargo clippy --workspace --all-targets -- -D warnings
# --examples enables the features of dev-dependencies, so that what clippy has checked is reused.
check "documentation" env RUSTDOCFLAGS="-D warnings" cargo doc --workspace --lib --bins --examples --no-deps --quiet
# With all targets: otherwise the programs are built without the features that tests need of libraries (tokio's test-util), and half of
# everything is built a second time for the tests.
check "build" cargo build --workspace --all-targets
skips system || tests "standalone.md" tests/standalone.sh
mapfile -t system_targets < <(test_targets true)
mapfile -t other_targets < <(test_targets false)
# The whole-system tests mostly wait, for processes that come back and for guests that start, so the others run beside them, and give way.
if ! skips system; then
  began=$SECONDS
  within_limit cargo test --workspace "${system_targets[@]}" --no-fail-fast >"$logs/system" 2>&1 &
  system=$!
fi
tests "unit and integration tests" nice cargo test --workspace --lib --bins "${other_targets[@]}" --no-fail-fast
tests "documentation tests" nice cargo test --workspace --doc --no-fail-fast
# Building Kubernetes from source would add twenty minutes, so it happens only on request.
export KUBERNETES_FROM=${KUBERNETES_FROM:-conda}
if ! skips cluster; then
  # After a failure, the cluster run tries again and reports it.
  [ "$(id -u)" != 0 ] || (within_limit nice tests/k8s/build kubernetes csi)
  tests "Kubernetes cluster" env -u LIMIT_MINUTES tests/k8s/run \
    --ballast "${CARGO_TARGET_DIR:-target}/debug/ballast" tests/k8s/scenarios/{10-walkthrough,11-csi,12-csi-sanity}.sh
fi
if [ -n "$system" ]; then
  echo "== whole-system tests, which began $((SECONDS - began)) s ago"
  tail --lines +1 --follow --pid "$system" "$logs/system"
  wait "$system"
  status=$? system=
  add_up "whole-system tests" "$logs/system" "$status" $((SECONDS - began))
fi
finish
