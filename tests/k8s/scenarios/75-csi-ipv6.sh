#!/usr/bin/env bash
# Pods and Services with IPv6 addresses only. A CSI volume and an in-tree one are written.
#
# cluster: nodes=3 uml=1 ip-family=6
# minutes: 15
# covers: crates/csi/ crates/operator/ crates/rpc/ crates/target/ charts/
source "$K8S_LIB/scenario.sh"
source "$K8S_LIB/ballast.sh"
source "$K8S_LIB/csi.sh"
source "$K8S_DIR/workloads/lines.sh"

[ "$IP_FAMILY" = 6 ] || { skipped "IPv6" "the cluster uses IPv4"; exit; }

workloads() {
  csi_claim csi 1Gi
  csi_pod csi csi
  in_tree_class "$NS-in-tree"
  CLASS=$NS-in-tree csi_claim in-tree 256Mi
  csi_pod in-tree in-tree
}
only_ipv6() {
  kubectl -n "$SPACE" get pods,services -o json |
    jq -e '[.items[] | select(.spec.hostNetwork | not) | .status.podIPs[]?.ip, .spec.clusterIPs[]?] | ., length > 0 and all(contains(":"))'
}

csi_begin csi-ipv6
check "two claims and their pods" apply workloads
for pod in csi in-tree; do
  eventually 240 "the $pod pod runs" pod_is_ready "$NS" $pod
  start_lines $pod
  check "its target is killed" kill_process_of "$(target_of $pod)"
  lines_continue $pod "after the restart"
  eventually 60 "its volume is healthy" volume_is_healthy $pod
  verify_lines $pod
done
check "all pods and Services have only IPv6 addresses" only_ipv6
# Nothing keeps an in-tree volume from being deleted while its node is still logging out.
check "the pods are deleted" k delete pods --all --timeout=120s
eventually 120 "the node logs out" csi_nodes_are_clean
csi_end
