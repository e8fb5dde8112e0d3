#!/usr/bin/env bash
# Tests the scripts that decide whether a run has passed, in a temporary repository with stand-in steps.
# shellcheck disable=SC2317  # The tests are called by name.
set -uo pipefail
root=$(cd "$(dirname "$0")/../.." && pwd)
work=$(mktemp -d "${TMPDIR:-/tmp}/ballast-scripts.XXXXXX")
trap 'rm -rf "$work"' EXIT
trap 'exit 130' INT TERM

commit() { git add --all && git -c user.name=test -c user.email=test@example.com commit --quiet --allow-empty -m test; }
repository() { # step as NAME=COMMAND...
  local step
  cd "$(mktemp -d "$work/repository.XXXXXX")"
  mkdir -p tests/lib target
  cp "$root/tests/release.sh" tests/
  echo /target >.gitignore
  for step; do printf '%s\t1\t%s\n' "${step%%=*}" "${step#*=}"; done >steps
  printf '#!/bin/sh\ncat steps\n' >tests/lib/release-steps.sh
  chmod +x tests/lib/release-steps.sh
  git init --quiet
  commit
}
ends_with() { # status last-line command...
  local output status=0
  output=$("${@:3}" 2>&1) || status=$?
  [[ $status = "$1" && $(tail -n 1 <<<"$output") == *"$2"* ]] || { echo "status $status: $output"; return 1; }
}
tier() { (cd "$root" && bash -c "source tests/lib/steps.sh; $1; finish"); } # steps

a_tier_counts_only_the_last_total_of_a_step() {
  ends_with 0 "4 passed, 0 failed, 1 skipped" tier \
    "suite a printf '9 passed, 0 failed, 0 skipped\n3 passed, 0 failed, 1 skipped\n'; check b true"
}
a_tier_fails_if_a_step_crashes_or_runs_nothing() {
  ends_with 1 "2 passed, 2 failed, 0 skipped" tier \
    "suite a sh -c 'echo 2 passed, 0 failed, 0 skipped; exit 3'; suite b true"
}
a_tier_fails_if_a_background_step_fails() {
  ends_with 1 "1 passed, 1 failed, 0 skipped" tier "start a false; check b true; collect a"
}
a_test_that_prints_a_skip_is_not_counted_as_passed() {
  cat >"$work/junit.xml" <<'XML'
<testsuites><testsuite>
<testcase name="a"><system-out>  [SKIPPED] WRITE ATOMIC is not implemented</system-out></testcase>
<testcase name="b"><system-out>test b ... ignored (SKIPPED: needs root)</system-out></testcase>
<testcase name="c"><system-err>SKIPPED the rest: no loop devices</system-err></testcase>
<testcase name="d"><failure/><system-out>SKIPPED: one part</system-out></testcase>
</testsuite></testsuites>
XML
  ends_with 1 "1 passed, 1 failed, 2 skipped" "$root/tests/lib/summary.py" "$work/junit.xml"
}
the_release_check_fails_for_a_skip() {
  repository a=true 'b=echo "test b ... ignored (SKIPPED: no root)"' 'c=echo 1 passed, 0 failed, 2 skipped' 'd=echo 1 passed, 0 failed, 0 skipped'
  ends_with 1 "2 passed, 2 failed, 0 pending" tests/release.sh
}
the_release_check_continues_after_it_is_stopped() {
  repository 'a=mkdir target/once' "b=sh -c 'test -e target/began || { touch target/began; sleep 50; }'"
  tests/release.sh >/dev/null &
  timeout 50 sh -c 'until test -e target/began; do sleep 0.05; done'
  kill $!
  wait $! || true
  ends_with 1 "1 passed, 0 failed, 1 pending" tests/release.sh --status
  ends_with 0 "2 passed, 0 failed, 0 pending" tests/release.sh
  ends_with 1 "0 passed, 1 failed, 0 pending" tests/release.sh --again a
}
a_result_counts_only_for_its_commit() {
  repository a=true 'b=touch changed'
  ends_with 0 "1 passed, 0 failed, 0 pending" tests/release.sh a
  grep -q "^$(git rev-parse HEAD).a.passed" target/release-check/*/results.tsv
  ends_with 2 "not recorded" tests/release.sh b
  ends_with 2 "would not describe" tests/release.sh a
  commit
  ends_with 1 "0 passed, 0 failed, 2 pending" tests/release.sh --status
}
a_mistyped_step_is_refused() {
  repository a=true
  ends_with 2 "no step matches 'b'" tests/release.sh a b
}
the_release_check_has_every_scenario() {
  diff <(cd "$root" && ls tests/k8s/scenarios/*.sh) <("$root/tests/lib/release-steps.sh" | grep -o 'tests/k8s/scenarios/.*' | sort)
}
a_new_version_reaches_every_copy() {
  repository
  (cd "$root" && git ls-files -z '*.md' Cargo.toml Cargo.lock Containerfile rust-toolchain.toml charts/ballast/Chart.yaml |
    xargs -0 cp --parents --target-directory "$OLDPWD")
  install -D "$root/scripts/version.sh" scripts/version.sh
  commit
  sed -i 's/^appVersion: .*/appVersion: 0.0.1/' charts/ballast/Chart.yaml
  ends_with 1 "scripts/version.sh --set" scripts/version.sh --check
  ends_with 2 "MAJOR.MINOR.PATCH" scripts/version.sh --set '1/2'
  scripts/version.sh --set 9.8.7
  scripts/version.sh --check
  grep -qx 'appVersion: 9.8.7' charts/ballast/Chart.yaml
  grep -qF ballast-9.8.7-linux docs/start/install.md
  [ "$(grep -A 1 -x 'name = "ballast-pool"' Cargo.lock | tail -n 1)" = 'version = "9.8.7"' ]
}

passed=0 failed=0
while read -r name; do
  (set -e; "$name") </dev/null
  status=$?
  if [ $status = 0 ]; then result=ok passed=$((passed + 1)); else result=FAILED failed=$((failed + 1)); fi
  echo "test $name ... $result"
done < <(compgen -A function | grep -E '^(a|the)_')
echo "$passed passed, $failed failed, 0 skipped"
[ $failed = 0 ]
