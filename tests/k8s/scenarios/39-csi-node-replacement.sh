#!/usr/bin/env bash
# Every storage node is replaced in turn and destroyed with its disks: first by cordon and drain, then by
# an autoscaler's taint and evictions. Volumes of one, two and three replicas, idle and in use, keep their data.
#
# cluster: nodes=4 uml=1 alone
# minutes: 35
# covers: crates/operator/ crates/planner/ charts/ballast/templates/operator.yaml
source "$K8S_LIB/scenario.sh"
source "$K8S_LIB/ballast.sh"
source "$K8S_LIB/csi.sh"
source "$K8S_LIB/drain.sh"
source "$K8S_DIR/workloads/lines.sh"

NS=csi-replacement
declare -A checksum=()

workload() { # name replicas
  REPLICAS=$2 csi_class "$NS-$2" | sed s/cstorPoolCluster/storagePoolClaim/
  CLASS=$NS-$2 csi_claim "$1" 256Mi
  csi_pod "$1" "$1"
}
three_pools_are_healthy() { csi_pools | jq -e '[.items[].status.phase] | ., . == ["Healthy", "Healthy", "Healthy"]'; }

# The cluster has four machines, so each new node reuses the name of the last one destroyed.
spare=node4
check "the fourth node is removed" destroy $spare
check "the nodes belong to a managed group" label_as_managed
check "the chart installs" install_ballast --set ndm.sparse.size=$((4 << 30))
check "a claim asks for three pools" apply pools_and_class "$CSI_POOLS" 3 3
check "the namespace is created" csi_create_namespace
eventually 180 "the pools are healthy" three_pools_are_healthy
for replicas in 1 2 3; do
  for name in {idle,busy}$replicas; do check "$name: a claim and a pod" apply workload "$name" $replicas; done
done
for name in idle{1,2,3}; do
  eventually 400 "$name runs" pod_is_ready "$NS" "$name"
  check "it writes a file" in_pod "$name" 'dd if=/dev/urandom of=/data/file bs=1M count=8 conv=fsync'
  checksum[$name]=$(in_pod "$name" 'md5sum /data/file')
  check "it stops" k delete pod "$name"
done
for name in busy{1,2,3}; do
  eventually 300 "$name runs" pod_is_ready "$NS" "$name"
  start_lines "$name"
done

for method in drain taint; do
  for node in $(csi_pools | jq -r '.items[].spec.hostName'); do
    check "$spare joins with a blank disk" node_start "$spare"
    check "it belongs to the group" label_as_managed
    check "$node is emptied by a $method" "by_$method" "$node"
    check "it is destroyed with its disk" destroy "$node"
    spare=$node
    for name in busy{1,2,3}; do lines_continue "$name" "without $node"; done
    eventually 180 "its pool is deleted, and three are healthy" three_pools_are_healthy
  done
done

for name in busy{1,2,3}; do
  verify_lines "$name"
  echo "$name: the longest pause was $(longest_line_pause "$name")"
done
for name in idle{1,2,3}; do check "$name gets a pod again" apply csi_pod "$name" "$name"; done
for name in idle{1,2,3}; do
  eventually 300 "$name runs" pod_is_ready "$NS" "$name"
  expect "its file is intact" "${checksum[$name]}" in_pod "$name" 'md5sum /data/file'
done
for name in {idle,busy}{1,2,3}; do eventually 120 "$name is healthy" volume_is_healthy "$name"; done
