#!/usr/bin/env bash
# Runs shellcheck, ruff and eslint on every script that is not listed in tests/lint-exempt.txt.
# Ends with a line in the format of `cargo test`.
set -uo pipefail
cd "$(dirname "$0")/.." || exit 1
PATH=$PWD/target/tools:$PATH
passed=0 failed=0 skipped=0 shell=() python=() javascript=()

lint() { # program argument...
  if ! command -v "$1" >/dev/null; then
    echo "test $1 ... SKIPPED: not installed (scripts/install-tools.sh)"
    skipped=$((skipped + 1))
  elif "$@"; then
    echo "test $1 ... ok"
    passed=$((passed + 1))
  else
    echo "test $1 ... FAILED"
    failed=$((failed + 1))
  fi
}

while IFS= read -r file; do
  case $file:$(head -n 1 "$file" | tr -d '\0') in
    *.js:* | *.mjs:*) javascript+=("$file") ;;
    *.py:* | *:'#!'*python*) python+=("$file") ;;
    *.sh:* | *:'#!'*sh) shell+=("$file") ;;
  esac
done < <(find .ci benches charts crates examples image scripts tests -type f \
  \( -name '*.sh' -o -name '*.py' -o -name '*.js' -o -name '*.mjs' -o ! -name '*.*' \) |
  grep -vxFf tests/lint-exempt.txt | sort)

lint shellcheck --external-sources "${shell[@]}"
[ ${#python[@]} = 0 ] || lint ruff check --quiet --no-cache --isolated --target-version "py$(tr -d . <.python-version)" \
  --select E4,E7,E9,F,B,ANN,UP "${python[@]}"
[ ${#javascript[@]} = 0 ] || lint eslint --config tests/eslint.config.mjs --max-warnings 0 "${javascript[@]}"

result=ok
[ $failed = 0 ] || result=FAILED
echo "test result: $result. $passed passed; $failed failed; $skipped ignored"
[ $failed = 0 ]
