#!/usr/bin/env bash
# Checks the format, lints, licences, structure and documentation, and the chart and image without a cluster.
#
#   tests/lint.sh [--skip PART[,PART...]]    without installing the tools of chart, licences, lint or monitoring
#   tests/lint.sh --quick                    without rustdoc and the build without Kubernetes, which compile everything again
#   tests/lint.sh --no-compiler              only the checks that compile nothing, which include all that read the manual
#   tests/lint.sh --only-compiler            only the others
set -uo pipefail
cd "$(dirname "$0")/.." || exit 1
source tests/lib/steps.sh

part=all
case ${1:-} in --quick | --no-compiler | --only-compiler) part=${1#--}; shift ;; esac
read_skip_options "$@"
install_tools --for lint --skip="$without"

compiler_checks() {
  check clippy cargo clippy --locked --workspace --all-targets -- -D warnings
  suite "the check of the public API" tests/api/test.py
  suite "public API" tests/api/check.py
  [ "$part" != quick ] || return 0
  # --examples enables the features of dev-dependencies, so that what clippy has checked is reused.
  check documentation env RUSTDOCFLAGS="-D warnings" cargo doc --locked --workspace --lib --bins --examples --no-deps --quiet
  check "clippy without Kubernetes" cargo clippy --locked --package ballast --no-default-features -- -D warnings
}
if [ "$part" = only-compiler ]; then compiler_checks; finish; fi

check format cargo fmt --all --check
if command -v cargo-deny >/dev/null; then
  check "licences and sources" cargo deny check licenses bans sources
  # Advisories need the network and change daily, so they fail only the release check, which has a step for them.
  if [ -z "${RELEASE_CHECK:-}" ]; then
    if timeout 60 cargo deny fetch db >/dev/null 2>&1; then
      timeout 120 cargo deny check advisories || echo "advisories: WARNING: update the dependencies above"
    else
      skip advisories "the database cannot be fetched"
    fi
  fi
else
  skip "licences and sources" "cargo-deny is not installed (scripts/install-tools.sh)"
fi
suite "shellcheck, ruff and eslint" tests/lint-scripts.sh
suite "module layers" tests/layers.py
suite "features of dependencies" tests/features/check.py
suite "links in the manual" tests/links.py
check "copies of the version" scripts/version.sh --check
suite "scenario headers" tests/k8s/check-headers
suite "the test scripts" tests/lib/test.sh
# This Python has PyYAML.
python=target/tools/kubernetes-validate/bin/python
if [ -x $python ]; then
  check "CRD reference" $python scripts/crd-reference.py --check
else
  skip "CRD reference" "kubernetes-validate is not installed (scripts/install-tools.sh)"
fi
suite "chart, examples and image" tests/chart.sh
[ "$part" = no-compiler ] || compiler_checks
finish
