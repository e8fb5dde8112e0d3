#!/usr/bin/env bash
# The target's node loses power under Kubernetes' default timeouts.
# Measures the pause, once with the operator on another node and once with the operator lost too.
#
# cluster: nodes=3 uml=1 node-grace=50 evict-after=300
# minutes: 15
# covers: crates/client/ crates/kubeutil/ crates/operator/ crates/target/
source "$K8S_LIB/scenario.sh"
source "$K8S_LIB/ballast.sh"
source "$K8S_LIB/csi.sh"
source "$K8S_DIR/workloads/lines.sh"

[ "$NODE_GRACE $EVICT_AFTER" = '50 300' ] || { skipped "default timeouts" "the cluster has other timeouts"; exit; }

readonly OPERATOR=app.kubernetes.io/component=operator
workload() { csi_claim data 1Gi; csi_pod writer data; }
target_node() { kubectl -n "$SPACE" get pod "$(target_of data)" -o 'jsonpath={.spec.nodeName}'; }
move_operator() { # node
  kubectl -n "$SPACE" patch deployment openebs-operator --patch "{\"spec\": {\"template\": {\"spec\": {\"nodeSelector\": {\"kubernetes.io/hostname\": \"$1\"}}}}}" &&
    kubectl -n "$SPACE" rollout status deployment/openebs-operator --timeout=120s
}
operator_leads() { kubectl -n "$SPACE" logs "$(pod_of $OPERATOR)" | grep -F 'operator is running'; }

csi_begin csi-node-loss --set operator.replicas=1
check "a claim and a pod" apply workload
eventually 240 "the pod runs" pod_is_ready "$NS" writer
start_lines writer
for operator in elsewhere "on the same node"; do
  node=$(target_node)
  host=$node
  [ "$operator" != elsewhere ] || host=$(tr ' ' '\n' <<<"$NODES" | grep -vx "$node" | head -n 1)
  check "the operator moves to $host" move_operator "$host"
  eventually 60 "it leads" operator_leads
  eventually 180 "the volume is healthy" volume_is_healthy data
  first=$(lines_written writer)
  check "$node, with the target, loses power" node_stop "$node"
  lines_continue writer "through a new target"
  echo "with the operator $operator, the pause was $(longest_line_pause writer "$first")"
  check "$node boots" node_start "$node"
done
verify_lines writer
eventually 180 "the pools are healthy" csi_pools_are_healthy
csi_end
