#!/usr/bin/env bash
# The version of the binary, the images and the chart is the one in Cargo.toml. Helm, Cargo.lock and the manual
# need literal copies, which this script maintains.
#
#   scripts/version.sh                  prints the version
#   scripts/version.sh --set VERSION    changes it everywhere
#   scripts/version.sh --last-release   prints the commit of the last release
#   scripts/version.sh --check          fails if a copy differs
set -euo pipefail
cd "$(dirname "$0")/.."

readonly LAST_RELEASE=f3a4345
readonly NUMBER='[0-9]+\.[0-9]+\.[0-9]+'
version=$(sed -n 's/^version = "\(.*\)"$/\1/p' Cargo.toml | sed -n 1p)

files() {
  # The upgrade notes name earlier versions.
  git ls-files Cargo.toml Cargo.lock Containerfile charts/ballast/Chart.yaml '*.md' ':!docs/operate/upgrades.md'
}
updated() { # file: prints it with the current version
  local rust
  case $1 in
    Cargo.toml) sed -E "0,/^version = .*/s//version = \"$version\"/" "$1" ;;
    Cargo.lock) sed -E "/^name = \"ballast[\"-]/ { n; s/$NUMBER/$version/ }" "$1" ;;
    */Chart.yaml) sed -E "s/^(version|appVersion): .*/\1: $version/" "$1" ;;
    *)
      rust=$(sed -n 's/^channel = "\(.*\)"$/\1/p' rust-toolchain.toml)
      sed -E "s/\b(ballast(-nfs)?[:-])$NUMBER/\1$version/g; s/^ARG RUST=.*/ARG RUST=$rust/" "$1"
      ;;
  esac
}

case $#:${1:-} in
  0:) echo "$version" ;;
  1:--last-release) echo $LAST_RELEASE ;;
  2:--set)
    [[ $2 =~ ^$NUMBER$ ]] || { echo "a version is MAJOR.MINOR.PATCH, not '$2'" >&2; exit 2; }
    version=$2
    list=$(files)
    for file in $list; do
      if ! updated "$file" | cmp --silent - "$file"; then
        text=$(updated "$file")
        printf '%s\n' "$text" >"$file"
      fi
    done
    ;;
  1:--check)
    status=0
    list=$(files)
    for file in $list; do updated "$file" | diff --unified=0 "$file" - || status=1; done
    [ $status = 0 ] || echo "run scripts/version.sh --set $version" >&2
    exit $status
    ;;
  *) sed -n '2,8s/^# \{0,1\}//p' scripts/version.sh >&2; exit 2 ;;
esac
