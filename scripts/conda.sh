# shellcheck shell=bash
# Installs prebuilt programs from conda-forge. Sourced by install-tools.sh and tests/k8s.

# Prints the first installed conda client, and fails if there is none.
conda_client() { command -v micromamba || command -v mamba || command -v conda; }

conda_create() { # prefix package...
  local client prefix=$1
  shift
  client=$(conda_client) || return 1
  # An interrupted run leaves a directory that the clients refuse to use.
  rm -rf "$prefix"
  "$client" create --quiet --yes --prefix "$prefix" --override-channels --channel conda-forge "$@" >/dev/null
}
