# shellcheck shell=bash
# Parses the header of a scenario. README.md describes the format. Sourced, never run.

readonly POSITIVE='^[1-9][0-9]{0,4}$' COUNT='^(0|[1-9][0-9]?)$'
readonly CLUSTER_KEYS=(nodes uml node-grace evict-after ip-family proxy-sync)

# The result of header_read. A setting of the cluster that the header omits has no entry.
declare -A header=()

# Fills `header` with present, minutes, covers, release, alone and the CLUSTER_KEYS.
# A script without a header gets the defaults. A malformed header is reported, and the function fails.
header_read() { # file
  local line key words number=0 problem=''
  header=()
  while [ -z "$problem" ] && { IFS= read -r line || [ -n "$line" ]; } && [[ $line == '#'* ]]; do
    number=$((number + 1))
    if [[ $line =~ ^#\ *(cluster|minutes|covers|release):(.*)$ ]]; then
      key=${BASH_REMATCH[1]}
      read -ra words <<<"${BASH_REMATCH[2]}"
      header[present]=1
      header_field "$key" "${words[@]}"
    elif [ -n "${header[present]:-}" ] && [[ $line != '# shellcheck '* ]]; then
      problem="expected cluster, minutes, covers or release; the description belongs before the header"
    fi
  done <"$1" || return 1

  if [ -z "${header[present]:-}" ]; then
    header=([nodes]=3 [uml]=1 [minutes]=15)
    return
  fi
  for key in cluster minutes covers; do
    [ -n "$problem" ] || [ -n "${header[$key]:-}" ] || problem="the header has no '# $key:' line"
  done
  [ -z "$problem" ] || { echo "$1:$number: $problem" >&2; return 1; }
}

# This function and the next report an error in header_read's `problem`.
header_field() { # key word...
  local key=$1 path
  shift
  if [ $# = 0 ]; then
    problem="$key is empty"
  elif [ "$key" = covers ]; then
    for path in "$@"; do
      [[ $path =~ ^[A-Za-z0-9_.][A-Za-z0-9_./-]*$ && /$path/ != */../* && /$path/ != */./* ]] ||
        problem="covers needs paths from the repository's root, without wildcards, not '$path'"
    done
    header[covers]+="${header[covers]:+ }$*"
  elif [ -n "${header[$key]:-}" ]; then
    problem="$key is given twice"
  else
    header[$key]=$*
    case $key in
      cluster) header_cluster "$@" ;;
      minutes) [[ $* =~ $POSITIVE ]] || problem="minutes must be a positive number, not '$*'" ;;
      release) [[ $* =~ ^[0-9a-f]{7,40}$ ]] || problem="release must be a commit hash, not '$*'" ;;
    esac
  fi
}

header_cluster() { # word...
  local word key value pattern
  for word in "$@"; do
    key=${word%%=*} value=${word#*=}
    case $word in
      alone) pattern=alone ;;
      nodes=*) pattern='^[1-9][0-9]?$' ;;
      uml=*) pattern=$COUNT ;;
      node-grace=* | evict-after=* | proxy-sync=*) pattern=$POSITIVE ;;
      ip-family=*) pattern='^[46]$' ;;
      *) problem="unknown cluster setting '$word'"; return ;;
    esac
    [[ $value =~ $pattern ]] || { problem="invalid value in '$word'"; return; }
    [ -z "${header[$key]:-}" ] || { problem="$key is given twice"; return; }
    header[$key]=$value
  done
  [[ -n ${header[nodes]:-} && -n ${header[uml]:-} ]] || problem="cluster needs nodes=N and uml=N"
}

# Replaces values in `header` with those of the runner's options and variables.
header_override() { # nodes uml: empty unless given
  header_replace nodes --nodes "$1" "$COUNT" &&
    header_replace uml --uml "$2" "$COUNT" &&
    header_replace node-grace NODE_GRACE "${NODE_GRACE:-}" "$POSITIVE" &&
    header_replace evict-after EVICT_AFTER "${EVICT_AFTER:-}" "^0$|$POSITIVE" &&
    header_replace ip-family IP_FAMILY "${IP_FAMILY:-}" '^[46]$' &&
    header_replace minutes SCENARIO_MINUTES "${SCENARIO_MINUTES:-}" "$POSITIVE" || return 1
  [ -z "${header[release]:-}" ] || header[release]=${RELEASE:-${header[release]}}
}
header_replace() { # key origin value pattern
  [ -n "$3" ] || return 0
  [[ $3 =~ $4 ]] || { echo "invalid value for $2: '$3'" >&2; return 1; }
  header[$1]=$3
}

# Prints the cluster in a fixed order, so that equal clusters are equal strings.
header_print_cluster() {
  local key words=()
  for key in "${CLUSTER_KEYS[@]}"; do [ -z "${header[$key]:-}" ] || words+=("$key=${header[$key]}"); done
  echo "${words[*]}${header[alone]:+ alone}"
}
