# shellcheck shell=bash
# Installs prebuilt programs from conda-forge. Sourced by install-tools.sh and tests/k8s.

CONDA_SCRIPTS=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
# install-tools.sh puts py-rattler here if the machine has no conda client.
RATTLER_ENV=${CONDA_SCRIPTS%/*}/target/tools/rattler

# Prints the first installed conda client, and fails if there is none.
conda_client() {
  command -v micromamba || command -v mamba || command -v conda ||
    { "$RATTLER_ENV/bin/python" -c 'import rattler' 2>/dev/null && echo "$RATTLER_ENV/bin/python"; }
}

conda_create() { # prefix package...
  local client prefix=$1
  shift
  client=$(conda_client) || return 1
  # An interrupted run leaves a directory that the clients refuse to use.
  rm -rf "$prefix"
  case $client in
    # py-rattler occasionally crashes with a segmentation fault, so it gets a second attempt.
    "$RATTLER_ENV"/*)
      "$client" "$CONDA_SCRIPTS/conda.py" "$prefix" "$@" ||
        { rm -rf "$prefix" && "$client" "$CONDA_SCRIPTS/conda.py" "$prefix" "$@"; }
      ;;
    *) "$client" create --quiet --yes --prefix "$prefix" --override-channels --channel conda-forge "$@" >/dev/null ;;
  esac
}
