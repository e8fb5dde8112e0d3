#!/usr/bin/env bash
# A storage network on a second bridge is turned on and off under a writing pod. In between, a node lacks it, each
# network is cut, and two nodes swap addresses. Interface counters show which network carries the replication.
#
# cluster: nodes=3 uml=1
# minutes: 20
# covers: crates/rpc/ crates/replica/src/transport/ crates/operator/src/pools/ crates/operator/src/host_ports.rs charts/
source "$K8S_LIB/scenario.sh"
source "$K8S_LIB/ballast.sh"
source "$K8S_LIB/csi.sh"
source "$K8S_DIR/workloads/lines.sh"

readonly MIB=16

set_subnet() { # Not the Services' own port, so that they must follow the pods.
  install_ballast --set ndm.sparse.size=$((8 << 30)) --set networkPolicy.enabled=true \
    --set storageNetwork.firstPort=12100 --set "storageNetwork.subnet=$1"
}
fallbacks() { # The reason of each pool's condition, in the order of the nodes.
  csi_pools | jq -r '.items | sort_by(.spec.hostName) | map(.status
    | first(.conditions[] | select(.type == "NetworkFallback") | .reason) // .phase) | join(" ")'
}
pools_on_host_network() {
  kubectl -n "$SPACE" get pods -l app=cstor-pool -o json | jq '[.items[] | select(.spec.hostNetwork)] | length'
}
received() { # Bytes, as one {eth0, eth1} for each node.
  local node
  for node in $NODES; do
    inside_network "$node" ip -json -stats link show | jq 'map({(.ifname): .stats64.rx.bytes}) | add | {eth0, eth1}'
  done | jq -s .
}
# Writes, and tests what the nodes' interfaces have received meanwhile, in multiples of the payload.
a_write_arrives() { # jq condition
  local before
  before=$(received) || return 1
  in_pod writer "dd if=/tmp/payload of=/data/payload bs=1M conv=fsync" || return 1
  received | jq -ce --argjson before "$before" --argjson size $((MIB << 20)) '[., $before] | transpose
    | map({eth0: ((.[0].eth0 - .[1].eth0) / $size), eth1: ((.[0].eth1 - .[1].eth1) / $size)}) | ., ('"$1)"
}
# Two followers receive a copy. At least one of their nodes has no target, so its eth0 stays quiet.
uses_storage_network() { a_write_arrives 'map(select(.eth1 >= 1)) | length >= 2 and any(.eth0 < 0.25)'; }
uses_pod_network() { a_write_arrives 'all(.eth1 < 0.25) and (map(select(.eth0 >= 1)) | length >= 2)'; }
settles() { # when
  eventually 240 "replication uses the storage network $1" uses_storage_network
  eventually 240 "no pool reports a fallback" prints "Healthy Healthy Healthy" fallbacks
  eventually 120 "the volume is healthy" volume_is_healthy data
}

csi_begin storage-network
check "a claim" apply csi_claim data 1Gi
check "a pod" apply csi_pod writer data
eventually 240 "the pod runs" pod_is_ready "$NS" writer
check "it has a payload" in_pod writer "dd if=/dev/urandom of=/tmp/payload bs=1M count=$MIB iflag=fullblock"
start_lines writer

check "a second bridge" storage_network_up
for node in node1 node2; do check "$node joins it" storage_network_attach $node; done
check "the storage network is turned on" set_subnet "$STORAGE_RANGE"
eventually 360 "only node3 reports a fallback" prints "Healthy Healthy NoStorageAddress" fallbacks
eventually 120 "its replica keeps up" volume_is_healthy data
check "node3 joins the bridge" storage_network_attach node3
settles "on all nodes"

from=$(lines_written writer)
check "the storage network is cut" storage_network_cut
eventually 90 "every pool reports it" prints "StoragePeerUnreachable StoragePeerUnreachable StoragePeerUnreachable" fallbacks
lines_continue writer "without the storage network"
echo "the fallback paused writes for $(longest_line_pause writer "$from")"
eventually 120 "replication uses the pod network" uses_pod_network
check "the storage network is repaired" storage_network_mend
settles "again"

check "node1 takes the address of node2" storage_network_address node1 "$(node_number node2)"
check "and node2 that of node1" storage_network_address node2 "$(node_number node1)"
settles "with the new addresses"

isolated=node3
[ "$(kubectl -n "$SPACE" get pod "$(target_of data)" -o 'jsonpath={.spec.nodeName}')" != node3 ] || isolated=node2
check "$isolated loses the pod network" node_cut $isolated
lines_continue writer "meanwhile"
eventually 60 "its replica still receives the writes" a_write_arrives ".[${isolated#node} - 1].eth1 >= 1"
check "$isolated is reconnected" node_mend $isolated
check "it is ready" node_wait_ready $isolated

check "the storage network is turned off" set_subnet ""
eventually 360 "the pools leave the host network" prints 0 pools_on_host_network
eventually 120 "they run" pods_are_ready "$SPACE" app=cstor-pool 3
eventually 120 "replication is back on the pod network" uses_pod_network
check "the payload is intact" in_pod writer 'dd if=/data/payload iflag=direct bs=1M | cmp - /tmp/payload'
verify_lines writer
check "the bridge is removed" storage_network_down
csi_end
