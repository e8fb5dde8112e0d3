#!/usr/bin/env bash
# A node that will not return cannot be drained while the pool with a volume's only replica is stopped. The pool's
# next pod starts despite a cordon or an autoscaler's taint, the pool is emptied, and the volume keeps its data.
#
# cluster: nodes=3 uml=1 alone
# minutes: 15
# covers: crates/operator/src/pools/ crates/operator/src/nodes.rs
source "$K8S_LIB/scenario.sh"
source "$K8S_LIB/ballast.sh"
source "$K8S_LIB/csi.sh"
source "$K8S_LIB/drain.sh"

NS=csi-drain-guard

workload() {
  REPLICAS=1 csi_class $NS-1 | sed s/cstorPoolCluster/storagePoolClaim/
  CLASS=$NS-1 csi_claim data 256Mi
  csi_pod data data
}
find_replica() {
  node=$(nodes_with "$(k get pvc data -o 'jsonpath={.spec.volumeName}')" replica)
  pool=$(csi_pools | jq -er --arg node "$node" '.items[] | select(.spec.hostName == $node) | .metadata.name')
}
# Whether so many pods on the node wait for its pool to be emptied.
is_held() { # count
  local held
  held=$(kubectl -n "$SPACE" get pods -l openebs.io/eviction=when-empty \
    --field-selector "spec.nodeName=$node,status.phase=Running" -o name) || return 1
  [ "$(wc -w <<<"$held")" = "$1" ]
}
scale_pool() { kubectl -n "$SPACE" scale "deployment/$pool" --replicas="$1"; }
drain_fails() { ! by_drain "$node" 40; }

check "the nodes belong to a managed group" label_as_managed
check "the chart installs" install_ballast
check "a claim asks for three pools" apply pools_and_class "$CSI_POOLS" 3 3
check "the namespace is created" csi_create_namespace
eventually 180 "the pools are healthy" pools_are_healthy 3
check "a claim with one replica, and a pod" apply workload
eventually 400 "it runs" pod_is_ready $NS data
check "it writes a file" in_pod data 'dd if=/dev/urandom of=/data/file bs=1M count=8 conv=fsync'
checksum=$(in_pod data 'md5sum /data/file')
check "it stops" k delete pod data

find_replica
check "the pool with the replica is stopped" scale_pool 0
eventually 60 "its pod is gone" pods_are_gone "$SPACE" "openebs.io/cstor-pool=$pool"
check "$node cannot be drained" drain_fails
check "its guard is left" is_held 1
check "the pool stays stopped" pods_are_gone "$SPACE" "openebs.io/cstor-pool=$pool"
check "the pool is started on the cordoned node" scale_pool 1
check "the drain ends" by_drain "$node"
check "the node is destroyed with its disk" destroy "$node"
eventually 120 "the volume is healthy" volume_is_healthy data

find_replica
eventually 60 "the new pool and its guard hold back a drain" is_held 2
check "the pool is stopped" scale_pool 0
eventually 60 "its pod is gone" pods_are_gone "$SPACE" "openebs.io/cstor-pool=$pool"
check "$node is marked for deletion" kubectl taint node "$node" karpenter.sh/disrupted:NoSchedule
check "the pool gets a new pod" scale_pool 1
check "the node's pods are evicted" retry 400 evict_pods "$node"
check "the node is destroyed with its disk" destroy "$node"

check "the claim gets a pod again" apply csi_pod data data
eventually 300 "it runs" pod_is_ready $NS data
expect "its file is intact" "$checksum" in_pod data 'md5sum /data/file'
