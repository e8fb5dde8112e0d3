#!/usr/bin/env bash
# Runs the documentation tests. rustdoc takes seconds to find that a crate has none, so only the release check asks
# it about every crate. Otherwise it gets the crates whose comments have a fenced block of Rust.
set -euo pipefail
cd "$(dirname "$0")/.."

has_example() { # directory
  # shellcheck disable=SC2016 # The backticks are Markdown.
  grep -rhE --include='*.rs' '^\s*//[/!] *```' "$1" | awk 'NR % 2 && !/```(text|json|yaml)$/ { found = 1 } END { exit !found }'
}

packages=()
for library in {crates/*,tests,tests/*}/src/lib.rs; do
  if [ -n "${RELEASE_CHECK:-}" ] || has_example "${library%/*}"; then
    packages+=(--package "$(sed -n '0,/^name = /s/^name = "\(.*\)"/\1/p' "${library%/src/*}/Cargo.toml")")
  fi
done
exec cargo test --locked --doc --no-fail-fast --quiet "${packages[@]}"
