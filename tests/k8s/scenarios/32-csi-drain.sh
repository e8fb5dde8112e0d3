#!/usr/bin/env bash
# Every storage node is drained and rebooted in turn, under applications that write to volumes of one, two
# and three replicas. No write fails. A drain that would stop a volume is refused, with the reason.
#
# cluster: nodes=3 uml=1
# minutes: 15
# covers: crates/operator/ crates/planner/ crates/replica/ charts/ballast/templates/poddisruptionbudgets.yaml
source "$K8S_LIB/scenario.sh"
source "$K8S_LIB/ballast.sh"
source "$K8S_LIB/csi.sh"
source "$K8S_DIR/workloads/lines.sh"

[ "$CSI_REPLICAS" = 3 ] || { skipped "drains" "three nodes are needed for the pools"; exit; }
readonly WRITERS=(r1 r2 r3)

workload() { # name
  REPLICAS=${1#r} csi_class "$NS-$1"
  CLASS=$NS-$1 csi_claim "$1" 1Gi
  csi_pod "$1" "$1"
}
drain() { kubectl drain "$1" --ignore-daemonsets --delete-emptydir-data --timeout="${2}s"; } # node seconds
is_refused() { ! drain "$1" 15 >"$SCRATCH/drain" 2>&1 && grep -F "disruption budget" "$SCRATCH/drain"; }
status_has() { volume_status "$1" message | grep -F "$2"; }
storage_pods_are_protected() {
  kubectl -n "$SPACE" get pods -l 'app in (cstor-pool, cstor-volume-manager, ballast-csi-node)' -o json |
    jq -e '[.items[] | [.spec.priority >= 2000000000, .status.qosClass != "BestEffort"]] | ., length > 6 and (flatten | all)'
}
kernel_saw_no_error() { ! node_exec uml1 dmesg | tail -n "+$1" | grep -iE 'read-only|ext4-fs.*error|I/O error|aborted journal'; }

csi_begin csi-drain
kernel_log=$(($(node_exec uml1 dmesg | wc -l) + 1))
for name in "${WRITERS[@]}"; do check "$name: a class, a claim and a pod" apply workload "$name"; done
for name in "${WRITERS[@]}"; do
  eventually 300 "$name runs" pod_is_ready "$NS" "$name"
  start_lines "$name"
done
check "storage pods are stopped last and have requests" storage_pods_are_protected

node=$(nodes_with "$(volume_of r1)" replica)
check "all pools are closed to new replicas" kubectl annotate cstorpools --all openebs.io/cordon=true
check "the node with the only replica cannot be drained" is_refused "$node"
eventually 30 "the volume says why, and names the override" status_has r1 openebs.io/allow-eviction=true
check "the node is uncordoned" kubectl uncordon "$node"
check "the pools are opened" kubectl annotate cstorpools --all openebs.io/cordon-

for node in $NODES; do
  check "$node is drained" drain "$node" 300
  check "it is powered off" node_stop "$node"
  for name in "${WRITERS[@]}"; do lines_continue "$name" "without $node"; done
  check "it boots" node_start "$node"
  check "it is uncordoned" kubectl uncordon "$node"
done
eventually 180 "the pools are healthy" csi_pools_are_healthy
for name in "${WRITERS[@]}"; do
  eventually 180 "$name is healthy" volume_is_healthy "$name"
  verify_lines "$name"
  echo "$name: the longest pause was $(longest_line_pause "$name")"
done
check "the kernel saw no I/O error" kernel_saw_no_error "$kernel_log"
csi_end
