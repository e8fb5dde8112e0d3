# shellcheck shell=bash
# Runs a group of scenarios on one cluster, for tests/k8s/run. Sourced, never run.
#
# Each group runs in a subshell, because the settings of a cluster become constants in lib/cluster.sh.
# shellcheck disable=SC2154 # tests/k8s/run and lib/plan.sh set the options and the plan

# Prints a verdict, and records it for the total.
record() { # PASS|FAIL|SKIPPED text
  echo "$1 $2"
  echo "$1" >>"$results"
}
failures() { grep -c '^FAIL' "$results"; }
# Counts what keeps a scenario from passing.
objections() { grep -cE "^(FAIL${strict:+|SKIPPED})" "$results"; }
# tests/release.sh reads these lines. A later one replaces an earlier one.
report() { say "result of $(plan_name "$1"): $2"; } # index passed|failed

# The shell handles signals during `wait`, but not during a foreground command.
wait_for_child() {
  local status
  child=$!
  wait "$child"
  status=$?
  child=''
  return $status
}
stop_child() {
  trap '' INT TERM HUP
  # The signal may have come while a command's output was redirected.
  exec >&7 2>&8
  [ -z "$child" ] || { kill "$child" 2>/dev/null; wait "$child"; }
}
bounded() { # seconds command...
  [ "$1" -gt 0 ] || return 124
  timeout --kill-after=30 "$@" 7>&- 8>&- &
  wait_for_child
}

# Runs one of the group_* functions below. The cluster is kept or taken down however that ends.
in_subshell() { # function argument...
  local before
  before=$(failures)
  (
    child='' owns_cluster=''
    trap 'stop_child; [ -z "$owns_cluster" ] || leave_cluster' EXIT
    trap 'trap "" INT TERM HUP; exit 143' INT TERM HUP
    "$@"
  ) &
  wait_for_child || [ "$(failures)" != "$before" ] || record FAIL "the harness ended unexpectedly"
}
abandon() { record FAIL "$*"; exit 1; }

# Runs scenarios until one fails or leaves something behind, and adds the index of each one that it starts to a file.
group_on_new_cluster() { # cluster index...
  local setting nodes uml why image name index before
  before=$(objections)
  for setting in $1; do
    case $setting in
      nodes=*) nodes=${setting#*=} ;;
      uml=*) uml=${setting#*=} ;;
      node-grace=*) export NODE_GRACE=${setting#*=} ;;
      evict-after=*) export EVICT_AFTER=${setting#*=} ;;
      ip-family=*) export IP_FAMILY=${setting#*=} ;;
      proxy-sync=*) export PROXY_SYNC=${setting#*=}s ;;
    esac
  done
  source "$K8S_DIR/lib/cluster.sh"
  say "starting a cluster: $1"
  if [ "$uml" != 0 ]; then
    why=$(uml_lacking)
    [ -z "$why" ] || { record SKIPPED "the User-Mode Linux nodes: $why"; uml=0; }
  fi
  cluster_sweep
  cluster_make_state "$nodes" "$uml"
  owns_cluster=1
  echo "$IP_FAMILY" >"$STATE/ip-family"
  for name in "${sets[@]}"; do tools_provide "$name" || abandon "cannot copy the $name programs"; done
  [ ! -e "$BIN/csi-sanity" ] || image_provide_sidecars || abandon "no images of the CSI sidecars"
  for image in pause busybox; do image_provide $image || abandon "no image $image"; done
  image_provide_ballast "$ballast" "$BALLAST_IMAGE" || abandon "no image of $ballast"
  if [ "$protocol" = nvme ]; then
    uml_provide_nvme || abandon "cannot copy the NVMe modules"
    touch "$BIN/nvme-only"
  fi
  cluster_up || abandon "the cluster does not come up"
  [ $# -le 2 ] || cluster_remember || abandon "cannot list what the new cluster holds"
  for index in "${@:2}"; do
    [ "$index" = "$2" ] || can_reuse_cluster || return 0
    echo "$index" >>"$results.started"
    run_scenario "$index"
    [ "$(objections)" = "$before" ] || { report "$index" failed; return; }
    report "$index" passed
  done
}
can_reuse_cluster() {
  timed "the cluster is as new" cluster_restore >"$STATE/restore.log" 2>&1 &
  if wait_for_child; then cat "$STATE/restore.log"; return; fi
  say "the next scenario gets a new cluster, because this one has changed:"
  head -n 20 "$STATE/restore.log"
  return 1
}
group_on_kept_cluster() { # index...
  local index
  load_kept_cluster
  for index in "$@"; do run_scenario "$index"; done
}
group_take_down() {
  load_kept_cluster
  keep='' owns_cluster=1
  rm -f "$K8S_CACHE/kept"
}

load_kept_cluster() {
  local kept
  kept=$(cat "$K8S_CACHE/kept" 2>/dev/null) || abandon "no cluster is kept (tests/k8s/run --keep)"
  # Only the note survives a restart of this system.
  [ -d "$kept" ] || { rm "$K8S_CACHE/kept"; abandon "the cluster that was kept in $kept is gone"; }
  [ ! -s "$kept/ip-family" ] || { read -r IP_FAMILY <"$kept/ip-family"; export IP_FAMILY; }
  source "$K8S_DIR/lib/cluster.sh"
  load_environment "$kept" || abandon "the state in $kept is not complete"
  PATH=$STATE/bin:$PATH
}

leave_cluster() {
  local remains index
  copy_logs
  # A cluster is not the last one while scenarios wait for the next.
  if [ -n "$keep" ] && ! scenarios_wait; then
    echo "$STATE" >"$K8S_CACHE/kept"
    rm -f "$K8S_CACHE/running/$ID"
    say "the cluster is left up in $STATE; take it down with: tests/k8s/run --down"
    return
  fi
  cluster_down
  if remains=$(cluster_remains); then
    record PASS "the cluster is down and nothing is left behind"
  else
    record FAIL "something is left behind: $remains"
    while read -r index; do report "$index" failed; done <"$results.started"
  fi
}
# Succeeds if the cluster has started some of the scenarios in `runnable`, but not all.
scenarios_wait() { [ -s "$results.started" ] && [ "$(wc -l <"$results.started")" -lt ${#runnable[@]} ]; }
copy_logs() {
  [ -n "$logs" ] || return 0
  local name
  for name in $ALL_NODES control; do
    mkdir -p "$logs/$name"
    cp "$STATE/$name"/log/* "$logs/$name/" 2>/dev/null
  done
}

run_scenario() { # index
  local name before status release=${plan_release[$1]} variables=()
  local seconds=$((plan_minutes[$1] * 60)) left=$((deadline - SECONDS))
  name=$(plan_name "$1")
  before=$(failures)
  echo "== $name"
  if [[ $name == *csi* && ! -e $BIN/csi-sanity ]]; then
    record SKIPPED "$name: needs the CSI sidecars, which are built with Go 1.27"
    return
  fi
  [ -z "$release" ] || variables=("RELEASE=$release" "RELEASE_DIR=${release_directory[$release]}")
  bounded $((left < seconds ? left : seconds)) \
    env K8S_STATE="$STATE" K8S_LIB="$K8S_DIR/lib" K8S_RESULTS="$results" "${variables[@]}" bash "${plan_file[$1]}"
  status=$?
  if [ $status = 124 ]; then
    record FAIL "$name: out of time"
  elif [ $status != 0 ] && [ "$(failures)" = "$before" ]; then
    record FAIL "$name: ended with status $status"
  fi
}
