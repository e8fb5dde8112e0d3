#!/usr/bin/env bash
# Placement rules of CSI classes: anti-affinity among claims that are created together, allowedTopologies
# by any node label, required failure domains, and cStor's required target affinity.
#
# cluster: nodes=3 uml=1
# minutes: 15
# covers: crates/csi/ crates/operator/ crates/planner/
source "$K8S_LIB/scenario.sh"
source "$K8S_LIB/ballast.sh"
source "$K8S_LIB/csi.sh"
source "$K8S_LIB/csi-node.sh"

[ "$CSI_REPLICAS" = 3 ] || { skipped "placement rules" "three nodes are needed for the pools"; exit; }

apart() {
  REPLICAS=1 csi_class "$NS-single"
  for claim in apart-1 apart-2 apart-3; do
    CLASS=$NS-single csi_claim $claim 1Gi | sed '/^metadata/s|}$|, labels: {openebs.io/replica-anti-affinity: db}}|'
  done
}
grouped() {
  REPLICAS=2 csi_class "$NS-grouped"
  echo 'volumeBindingMode: WaitForFirstConsumer'
  echo 'allowedTopologies: [{matchLabelExpressions: [{key: example.com/group, values: [storage]}]}]'
  CLASS=$NS-grouped csi_claim grouped 1Gi
  csi_pod grouped grouped
}
racked() {
  csi_class "$NS-racked" 'failureDomain: example.com/rack' 'failureDomainRequired: "true"'
  CLASS=$NS-racked csi_claim racked 1Gi
}
beside() {
  cat <<YAML
apiVersion: cstor.openebs.io/v1
kind: CStorVolumePolicy
metadata: {name: beside, namespace: $SPACE}
spec:
  target:
    affinity:
      requiredDuringSchedulingIgnoredDuringExecution:
      - {labelSelector: {matchLabels: {app: beside}}, topologyKey: kubernetes.io/hostname, namespaces: [$NS]}
YAML
  csi_class "$NS-beside" 'cstorVolumePolicy: beside'
  CLASS=$NS-beside csi_claim beside 1Gi
}
nodes_of() { for claim in "$@"; do nodes_with "$(volume_of "$claim")" replica; done | sort | xargs; }
warns() { k get events --field-selector "involvedObject.name=$1,type=Warning" | grep -F "$2"; }
status_has() { volume_status "$1" message | grep -F "$2"; }
may_evict() { kubectl drain node1 --dry-run=server --timeout=5s --pod-selector "openebs.io/storage-pool-claim=$CSI_POOLS"; }
is_detached() { ! kubectl get volumeattachments | grep -F "$(volume_of "$1")"; }
remove_labels() { kubectl label nodes --all example.com/group- example.com/rack-; }

csi_begin csi-rules
before_exit remove_labels
check "three claims of one anti-affinity group" apply apart
eventually 120 "each has a pool of its own" prints "node1 node2 node3" nodes_of apart-1 apart-2 apart-3

check "nodes get a new label" kubectl label nodes node2 node3 uml1 example.com/group=storage
check "a claim whose class allows only those" apply grouped
eventually 240 "its pod runs" pod_is_ready "$NS" grouped
eventually 60 "its replicas are on those nodes" prints "node2 node3" nodes_of grouped

check "two nodes share a rack" kubectl label nodes node1 node2 example.com/rack=a
check "the third has another" kubectl label nodes node3 example.com/rack=b
check "a claim that requires three racks" apply racked
eventually 60 "it is refused with the reason" warns racked "2 usable failure domains"
check "a node moves to a third rack" kubectl label --overwrite nodes node2 example.com/rack=c
eventually 120 "the claim is healthy" volume_is_healthy racked
check "the node moves back" kubectl label --overwrite nodes node2 example.com/rack=a
eventually 60 "the status reports the violation" status_has racked "a required placement rule is not met"

check "the other claims are deleted" k delete pod/grouped pvc/grouped pvc/apart-1 pvc/apart-2 pvc/apart-3
check "a claim whose target must run beside a pod" apply beside
eventually 120 "the status says that the target waits for it" status_has beside "waits for the application's pod"
eventually 60 "that blocks no drain" may_evict
check "the pod" apply csi_pod beside beside
check "it gets its label" k label pod beside app=beside
eventually 240 "it runs" pod_is_ready "$NS" beside
check "it loses its label" k label pod beside app-
check "the target is evicted" kubectl -n "$SPACE" delete pod "$(target_of beside)"
check "the pod is deleted" k delete pod beside --wait=false
eventually 400 "the volume is detached without a target" is_detached beside

check "the pool cluster is deleted" kubectl -n "$SPACE" delete cstorpoolcluster "$CSI_POOLS" --wait=false
eventually 30 "its deletion waits" prints true kubectl get storagepoolclaim "$CSI_POOLS" -o 'jsonpath={.metadata.annotations.openebs\.io/closing}'
check "a new claim" apply csi_claim late 1Gi
eventually 60 "it is refused" warns late "is being deleted"
check "the claims are deleted" csi_delete_workloads
check "the policy is deleted" kubectl -n "$SPACE" delete cstorvolumepolicy beside
eventually 240 "the pools are gone" prints '' kubectl get cstorpools -o name
check "the namespace and classes are deleted" csi_delete_namespace
eventually 120 "the devices are free" devices_are_free
check "the chart uninstalls" uninstall_ballast
