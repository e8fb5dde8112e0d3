#!/usr/bin/env bash
# Prints the steps of the release check in order: a name, a time limit in minutes and a command, separated by tabs.
set -euo pipefail
cd "$(dirname "$0")/../.."

step() { printf '%s\t%s\t%s\n' "$1" "$2" "${*:3}"; }

step tests 90 tests/run.sh
step lint 90 tests/lint.sh
step advisories 20 "sh -c 'scripts/install-tools.sh --for lint && cargo deny check advisories'"
step system 90 "BALLAST_BACKUP_ROUNDS=3 sh -c 'scripts/install-tools.sh --for system && scripts/uml-nvme.sh && tests/system.sh'"
step migration 60 "sh -c 'scripts/install-tools.sh --for migration && cargo build -p ballast && tests/migration.sh'"
step operator-scale 90 "sh -c 'scripts/install-tools.sh --for bench-all && benches/operator.sh'"
step semver 90 tests/semver.sh
step fresh-seeds 180 tests/soak.sh fresh
# A scenario may first build Ballast, an earlier release and the CSI sidecars.
tests/k8s/run --list | while IFS=$'\t' read -r name minutes _; do
  step "scenario-$name" $((minutes + 60)) tests/k8s/run --strict "tests/k8s/scenarios/$name.sh"
done
for name in 11 21 22 31; do step "nvme-scenario-$name" 100 tests/k8s/run --strict --protocol nvme $name; done
# These set no limit on their figures, but they check the data that they write.
for file in benches/cluster/*.sh; do step "benchmark-$(basename "$file" .sh)" 90 tests/k8s/run --strict "$file"; done
# The negative control passes if the upgrade fails at the check of the image.
step upgrade-without-the-image 120 "KEEP_OLD_IMAGE=1 sh -c 'tests/k8s/run 61 | grep \"^FAIL .*: the image was replaced\"'"
step upgrade-from-a9019dc 120 RELEASE=a9019dc tests/k8s/run --strict 61
for part in simulation seeds file_systems database campaign undo; do step "soak-$part" 360 tests/soak.sh $part; done
step soak-campaign-single-target 120 CAMPAIGN_STANDBY=0 CAMPAIGN_SECONDS=1800 tests/soak.sh campaign
step soak-kills 120 tests/kill-test.sh
for way in archive cargo run; do step "package-$way" 90 tests/install.sh $way; done
step arm64 180 tests/arm64.sh
