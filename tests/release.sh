#!/usr/bin/env bash
# The release check: every tier and scenario, the soaks, fresh seeds, API compatibility, the packages and arm64.
#
#   tests/release.sh [PATTERN...]             runs the steps that have not passed with their present inputs; all, or those that match
#   tests/release.sh --again [PATTERN...]     also those that have passed
#   tests/release.sh --status [PATTERN...]    runs nothing, and prints what is left and how long it has taken before
#   tests/release.sh --list [PATTERN...]      runs nothing, and prints each step's command
#
# It takes many hours. Stop it at any time, and start it again to continue. A skip counts as a failure. The results are
# in tests/release/results.tsv; commit that file. The exit status is 0 if every selected step has passed.
set -euo pipefail
cd "$(dirname "$0")/.."

mode=remaining patterns=()
for argument; do
  case $argument in
    --again | --status | --list) mode=${argument#--} ;;
    -*) sed -n '2,10s/^# \{0,1\}//p' tests/release.sh; exit 2 ;;
    *) patterns+=("$argument") ;;
  esac
done
command -v python3 >/dev/null || scripts/install-tools.sh --for core
exec python3 -B tests/release/main.py "$mode" "${patterns[@]}"
