#!/usr/bin/env bash
# Tests the scripts that decide whether a run has passed, in a temporary repository with stand-in steps.
# shellcheck disable=SC2317,SC2016  # The tests are called by name, and a step expands its own variables.
set -uo pipefail
root=$(cd "$(dirname "$0")/../.." && pwd)
work=$(mktemp -d "${TMPDIR:-/tmp}/ballast-scripts.XXXXXX")
trap 'rm -rf "$work"' EXIT
trap 'exit 130' INT TERM
unset "${!GIT_@}"
readonly RESULTS=tests/release/results.tsv TREE=target/release-check/tree

as_author() { git -c user.name=test -c user.email=test@example.com "$@"; }
commit() { git add --all && as_author commit --quiet --allow-empty -m test; }
repository() { # step as NAME=COMMAND, or as a Step in Python...
  local step
  cd "$(mktemp -d "$work/repository.XXXXXX")"
  mkdir -p tests target
  cp -r "$root"/tests/release{,.sh} tests/
  : >$RESULTS
  echo /target >.gitignore
  {
    printf '%s\n' 'from datetime import timedelta' 'from step import Step' 'def all_steps(): return ['
    for step; do
      if [[ $step == 'Step('* ]]; then echo "$step,"; else echo "Step('${step%%=*}', 1, '''${step#*=} '''),"; fi
    done
    echo ']'
  } >tests/release/steps.py
  git init --quiet
  commit
}
copy_of_this_repository() {
  repository
  git -C "$root" ls-files -z --cached --others --exclude-standard |
    tar --create --directory "$root" --null --files-from - --ignore-failed-read | tar --extract
  commit
}
change() { mkdir -p "$(dirname "$1")" && echo '# A change.' >>"$1" && commit; } # file
leaves() { # names: of the steps that have not passed
  local left
  left=$(tests/release.sh --status | awk '$1 ~ /^(pending|failed|skipped)$/ { print $2 }' | xargs) || true
  [ "$left" = "$1" ] || { printf 'wanted: %s\nleft:   %s\n' "$1" "$left"; return 1; }
}
status_has() { # text
  local status
  status=$(tests/release.sh --status) || true
  [[ $status == *"$1"* ]] || { echo "no '$1' in: $status"; return 1; }
}
in_python() { PYTHONPATH=tests/release python3 -B -c "$1"; } # program
stop_when_begun() { # argument of tests/release.sh...
  tests/release.sh "$@" >/dev/null &
  timeout 50 sh -c "until test -e $TREE/target/began; do sleep 0.05; done"
  kill $!
  wait $! || true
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
  repository 'a=mkdir target/once' 'b=test -e target/began || { touch target/began; sleep 50; }'
  stop_when_begun
  ends_with 1 "1 passed, 0 failed, 1 pending" tests/release.sh --status
  ends_with 0 "2 passed, 0 failed, 0 pending" tests/release.sh
  ends_with 1 "0 passed, 1 failed, 0 pending" tests/release.sh --again a
  rm $TREE/target/began
  stop_when_begun --again b
  leaves "a b"
}
a_stopped_step_can_clean_up() {
  repository 'a=true && sh -c "trap \\"sleep 0.5; touch target/clean; exit\\" TERM; touch target/began; sleep 50"'
  stop_when_begun
  test -e $TREE/target/clean
}
a_pass_after_a_failure_is_shown() {
  repository 'a=! mkdir target/once'
  ends_with 1 "0 passed, 1 failed" tests/release.sh
  ends_with 0 "1 passed, 0 failed" tests/release.sh
  status_has "a (failed before: 1)"
}
a_result_counts_only_for_its_inputs() {
  repository a=true b=true
  change source
  ends_with 0 "2 passed" tests/release.sh
  commit
  leaves ""
  sed -i "/'b'/s/true/:/" tests/release/steps.py
  ends_with 2 "would not describe" tests/release.sh a
  commit
  leaves b
  chmod +x source
  commit
  leaves "a b"
}
a_step_that_changes_its_checkout_fails() {
  repository 'a=touch changed' 'b=test ! -e changed'
  ends_with 1 "1 passed, 1 failed" tests/release.sh
  leaves a
}
a_changed_page_repeats_only_the_steps_that_read_it() {
  repository 'code=echo code >>target/ran' "Step('page', 1, 'cat a.md && echo page >>target/ran', reads=('a.md',))"
  change a.md
  ends_with 0 "2 passed" tests/release.sh
  change b.md
  change docs/picture.svg
  ends_with 0 "2 passed" tests/release.sh
  change a.md
  ends_with 0 "2 passed" tests/release.sh
  [ "$(xargs <$TREE/target/ran)" = "code page page" ]
}
a_step_cannot_read_what_its_key_omits() {
  repository "Step('declared', 1, 'grep change a.md && grep change README.md', reads=('a.md', 'README.md'))" \
    'page=cat a.md' 'placeholder=test -e README.md -a ! -s README.md' "results=cat $RESULTS" 'variable=printenv SIM_SEEDS' \
    "Step('ignored', 1, 'cat charts/a', ignores=('charts/',))"
  change a.md
  change README.md
  change charts/a
  SIM_SEEDS=1 ends_with 1 "2 passed, 4 failed" tests/release.sh
  leaves "page results variable ignored"
}
a_changed_page_gives_cargo_no_reason_to_build() {
  local command='echo $BALLAST_COMMIT $(stat -c %y crates/a.rs) >>target/seen'
  repository "a=$command" "Step('b', 1, '$command', reads=('a.md',))"
  change crates/a.rs
  ends_with 0 "2 passed" tests/release.sh
  change a.md
  ends_with 0 "2 passed" tests/release.sh
  [[ $(uniq -c $TREE/target/seen | xargs) == "3 $(git rev-parse --short=7 HEAD~) "* ]]
}
a_pass_can_expire() {
  repository "Step('a', 1, 'true', lifetime=timedelta(days=1))" b=true
  ends_with 0 "2 passed" tests/release.sh
  sed -i 's/\t20[0-9][0-9]-..-../\t2020-01-01/' $RESULTS
  leaves a
}
the_results_survive_a_merge_and_a_new_machine() {
  repository a=true b=true
  git branch other
  ends_with 0 "1 passed" tests/release.sh a
  commit
  git switch --quiet other
  ends_with 0 "1 passed" tests/release.sh b
  commit
  as_author merge --quiet --no-edit - >/dev/null
  git clone --quiet . "$work/clone"
  cd "$work/clone"
  leaves ""
  ends_with 0 "2 passed" tests/release.sh --again
  [ "$(grep -vc '^#' $RESULTS)" = 2 ]
  echo '=======' >>$RESULTS
  ends_with 2 "malformed line" tests/release.sh --status
}
the_status_estimates_only_from_measured_times() {
  repository a=true b=true "Step('c', 1, 'true', soak_minutes=30)"
  ends_with 0 "2 passed" tests/release.sh a b
  sed -i -E 's/\tpassed\t0\t[0-9]+/\tpassed\t0\t2100/' $RESULTS
  change source
  status_has "Steps left: 3. With a measured time: 2, which took 1 h 10 min. Without a measured time: 1."
  status_has "The soaks among those are set to run for 30 min."
}
a_later_build_runs_beside_a_soak_and_ends_with_it() {
  repository "Step('soak', 1, 'until test -s target/builder; do sleep 0.05; done', soak_minutes=1)" \
    "Step('later', 1, 'read pid nice <target/builder && test \$nice = 19 && ! kill -0 \$pid',
      build='echo \$\$ \$(nice) >target/builder; sleep 50')"
  ends_with 0 "2 passed" tests/release.sh
}

# Each scenario is a script that prints what tests/k8s/run would print for it.
scenarios() { # NAME=SCRIPT...: on the same cluster
  local scenario steps=()
  for scenario; do
    steps+=("Step('${scenario%%=*}', 1, 'sh run', cluster='one', scenario='tests/k8s/scenarios/${scenario%%=*}.sh')")
  done
  repository "${steps[@]}"
  mkdir -p tests/k8s/scenarios
  for scenario; do echo "${scenario#*=}" >"tests/k8s/scenarios/${scenario%%=*}.sh"; done
  printf '%s\n' 'echo $# >>target/clusters' 'report() { echo "k8s: result of $1: $2"; }' 'for file; do . $file; done' >run
  commit
}
a_shared_cluster_gives_each_scenario_its_own_result() {
  scenarios 'a=report a passed' 'b=report b failed' 'c=echo SKIPPED: why; report c passed' 'd=report d passed' \
    'e=report e passed; report e failed' 'f=exit 1'
  ends_with 1 "2 passed, 4 failed, 0 pending" tests/release.sh
  leaves "b c e f"
  change tests/k8s/scenarios/d.sh
  leaves "b c d e f"
  ends_with 1 "2 passed, 4 failed, 0 pending" tests/release.sh
  [ "$(xargs <$TREE/target/clusters)" = "6 5" ]
}
a_shared_cluster_that_fails_afterwards_fails_its_scenarios() {
  scenarios 'a=report a passed' 'b=report b passed; exit 1'
  ends_with 1 "0 passed, 2 failed, 0 pending" tests/release.sh
}
a_stop_keeps_the_scenarios_that_have_passed() {
  scenarios 'a=report a passed' 'b=touch target/began; sleep 50'
  stop_when_begun
  ends_with 1 "1 passed, 0 failed, 1 pending" tests/release.sh --status
}
a_mistyped_step_is_refused() {
  repository a=true
  ends_with 2 "no step matches 'b'" tests/release.sh a b
}

the_release_check_has_every_scenario() {
  cd "$root"
  diff <(ls tests/k8s/scenarios/*.sh) <(tests/release.sh --list 'scenario-*' | grep -o 'tests/k8s/scenarios/.*' | sort)
}
the_real_steps_repeat_only_for_the_files_that_they_read() {
  local always="manual-lint manual-package" page
  local tiers="tests lint system mixed-versions $always manual-crate-tests manual-metrics"
  copy_of_this_repository
  mkdir -p target/release-check
  in_python 'from checkout import tracked_files; from results import Results; from steps import all_steps
files = tracked_files("HEAD"); results = Results({step.name: step.key(files) for step in all_steps()})
for step in all_steps(): results.record(step, "passed", 1)'
  commit
  git tag passed
  repeats() { git reset --quiet --hard passed && change "$1" && leaves "$2"; } # file names
  repeats docs/reference/metrics.md "$always manual-crate-tests manual-metrics"
  repeats README.md "$always scenario-14-csi-manual"
  repeats tests/k8s/scenarios/22-csi-fencing.sh "$always scenario-22-csi-fencing nvme-scenario-22 nvme-secret-nqn-scenario-22"
  repeats tests/semver.sh "semver $always"
  repeats crates/pool/tests/all.rs "$tiers soak-seeds"
  repeats crates/standby/tests/all/main.rs "$tiers$(printf ' soak-standby-%s' 1 2 3 4)"
  repeats tests/sim/src/main.rs "$tiers fresh-seeds soak-simulation"
  repeats tests/system/main.rs "$tiers$(printf ' soak-%s' undo campaign campaign-single-target file_systems database kills)"
  git reset --quiet --hard passed
  for page in $(git ls-files docs '*.md'); do echo >>"$page"; done
  commit
  leaves "$always manual-crate-tests manual-metrics manual-standalone scenario-14-csi-manual scenario-86-csi-manual-recovery scenario-87-csi-manual-backups scenario-88-csi-manual-volumes"
  repeats crates/pool/src/lib.rs "$(tests/release.sh --list | cut -f1 | xargs)"
}
# The release check would find these too, but hours later.
the_tests_that_read_pages_are_known_to_the_release_check() {
  local name page placeholders
  cd "$root"
  placeholders=$(in_python 'import step; print(*step.PLACEHOLDERS)')
  for page in $(git grep -ohP 'include_(str|bytes)!\("(\.\./)*\K(docs/[^"]*|[^"]*\.md)(?=")' -- '*.rs'); do
    [[ " $placeholders " == *" $page "* ]] ||
      { echo "add $page to PLACEHOLDERS, and its test to a manual-* step"; return 1; }
  done
  for name in $(tests/release.sh --list 'manual-*' | grep -oP 'test\(\K\w+'); do
    git grep --quiet "fn $name(" -- '*.rs' || { echo "tests/release/steps.py names the missing test $name"; return 1; }
  done
}
# Scenarios that share a cluster share a checkout in the release check, but a key covers only the scenario's own file.
a_scenario_reads_no_other_scenario() {
  local scenarios=("$root"/tests/k8s/scenarios/*.sh "$root"/benches/cluster/*.sh) ways
  ways=$(basename --multiple "${scenarios[@]}" && printf '%s\n' scenarios/ benches/cluster BASH_SOURCE dirname "\${0%")
  ! grep -Hv '^ *#' "${scenarios[@]}" | cut -d: -f2- | grep -F "$ways"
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
