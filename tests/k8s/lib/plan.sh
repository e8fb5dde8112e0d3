# shellcheck shell=bash
# Selects scenarios, and groups them by cluster. Sourced after common.sh, never run.

source "$K8S_DIR/lib/header.sh"

REPOSITORY=$(realpath "$K8S_DIR/../..")
readonly REPOSITORY
# A scenario that covers tests/k8s/run tests the harness, and so covers all of these.
readonly HARNESS_CORE=(
  tests/k8s/{run,build,images/,tools/,lib/inside/}
  tests/k8s/lib/{check,cluster,common,group,header,images,machine,network,node,pki,plan,reuse,tools,uml-node}.sh
)

# Prints the absolute path of a scenario.
scenario_find() { # path, name or number
  local name=$1 file
  [[ $name != [0-9] ]] || name=0$name
  for file in "$1" "$K8S_DIR/scenarios/$name.sh" "$REPOSITORY/benches/cluster/$name.sh"; do
    if [ -f "$file" ]; then realpath -- "$file"; return; fi
  done
  [[ $name == [0-9][0-9] ]] || return 1
  for file in "$K8S_DIR/scenarios/$name"-*.sh; do [ -f "$file" ] && realpath "$file"; done
}

# ---- selection by changed files ----

# Prints the files that differ from a commit, whether committed, uncommitted or untracked.
changed_files() { # [base]
  local base=${1:-} commit git=(git -C "$REPOSITORY" -c core.quotePath=false)
  [ -n "$base" ] || base=$("${git[@]}" merge-base HEAD '@{upstream}' 2>/dev/null) || base=HEAD
  commit=$("${git[@]}" rev-parse --quiet --verify --end-of-options "$base^{commit}") ||
    { complain "--changed: $base is not a commit"; return 1; }
  "${git[@]}" diff --name-only --no-renames "$commit" -- && "${git[@]}" ls-files --others --exclude-standard
}

# Prints the files under tests/k8s that a script names, directly or through the files that it names.
# What scenario.sh loads is left to HARNESS_CORE.
scenario_helpers() { # file
  local queue=("$1") name
  local -A seen=()
  while [ ${#queue[@]} -gt 0 ]; do
    while read -r name; do
      name=${name/#'$K8S_LIB'/lib} name=${name#'$K8S_DIR/'}
      [[ -f $K8S_DIR/$name && -z ${seen[$name]:-} ]] || continue
      seen[$name]=1
      echo "tests/k8s/$name"
      [[ $name != *.sh || $name == lib/scenario.sh ]] || queue+=("$K8S_DIR/$name")
    done < <(grep -oE '\$K8S_(LIB|DIR)/[a-z][A-Za-z0-9_./-]*' "${queue[0]}")
    queue=("${queue[@]:1}")
  done
}

# Prints every path whose change selects a scenario.
scenario_covers() { # file
  local paths
  header_read "$1" || return 1
  read -ra paths <<<"${header[covers]:-}"
  [[ " ${paths[*]} " != *' tests/k8s/run '* ]] || paths+=("${HARNESS_CORE[@]}")
  printf '%s\n' "${1#"$REPOSITORY"/}" "${paths[@]}"
  scenario_helpers "$1"
}

# Succeeds if a file is one of the paths, or is below one.
paths_include() { # paths files: one per line
  local path
  while IFS= read -r path; do
    [[ $'\n'$2$'\n' != *$'\n'"${path%/}"[/$'\n']* ]] || return 0
  done <<<"$1"
  return 1
}

# Prints the scenarios that cover a changed file.
scenarios_changed() { # base file...
  local changed file covered
  changed=$(changed_files "$1") || return 1
  for file in "${@:2}"; do
    covered=$(scenario_covers "$file") || return 1
    if paths_include "$covered" "$changed"; then echo "$file"; fi
  done
}

# ---- the plan ----

# Fills these arrays, or reports every malformed header and fails:
#   plan_file, plan_minutes, plan_cluster, plan_release   one entry for each scenario
#   plan_groups                                           for each cluster, the indexes of its scenarios
# Groups are in the order of their first scenarios, and keep the order of their own.
plan_make() { # nodes uml file...: the first two are empty unless they override the headers
  local file cluster group status=0
  local -A group_of=()
  plan_file=() plan_minutes=() plan_cluster=() plan_release=() plan_groups=()
  for file in "${@:3}"; do
    header_read "$file" || { status=1; continue; }
    header_override "$1" "$2" || return 1
    cluster=$(header_print_cluster)
    group=${group_of[$cluster]:-${#plan_groups[@]}}
    [ -n "${header[alone]:-}" ] || group_of[$cluster]=$group
    plan_groups[group]+="${plan_groups[group]:+ }${#plan_file[@]}"
    plan_file+=("$file") plan_minutes+=("${header[minutes]}") plan_cluster+=("$cluster") plan_release+=("${header[release]:-}")
  done
  return $status
}

plan_name() { basename "${plan_file[$1]}" .sh; } # index

plan_list() {
  local index
  for index in "${!plan_file[@]}"; do
    printf '%s\t%s\t%s\n' "$(plan_name "$index")" "${plan_minutes[index]}" "${plan_cluster[index]}"
  done
}

# The limit of the whole run: those of its scenarios, and ten minutes for each, which may need a new cluster.
plan_limit_minutes() {
  local minutes total=$((10 * ${#plan_file[@]}))
  for minutes in "${plan_minutes[@]}"; do total=$((total + minutes)); done
  echo $total
}
