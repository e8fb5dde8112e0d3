#!/usr/bin/env bash
# Measures a pod failover when the dead node also had a pool, the target, the active operator, and then
# the CSI controller too. The nodes here cannot mount, so the pod is attached but never starts.
# The cluster has Kubernetes' default timeouts.
#
# cluster: nodes=3 uml=1 node-grace=50 evict-after=300
# minutes: 15
# covers: crates/kubeutil/ crates/operator/ crates/csi/src/controller/ charts/ballast/templates/csi-controller.yaml
# covers: charts/ballast/templates/operator.yaml
source "$K8S_LIB/scenario.sh"
source "$K8S_LIB/ballast.sh"
source "$K8S_LIB/csi.sh"

if [ "$NODE_GRACE $EVICT_AFTER $CSI_REPLICAS" != '50 300 3' ]; then
  skipped "pod failover" "needs three nodes and Kubernetes' default timeouts"
  exit
fi

stateful_set() {
  cat <<YAML
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: app, namespace: $NS}
spec:
  selector: {matchLabels: {app: app}}
  template:
    metadata: {labels: {app: app}}
    spec:
      nodeSelector: {ballast.test/kind: machine}
      terminationGracePeriodSeconds: 1
      containers: [{name: main, image: "busybox:test", command: [sleep, '100000'], volumeMounts: [{name: data, mountPath: /data}]}]
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {storageClassName: $NS, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
YAML
}
node_of() { kubectl -n "$SPACE" get pod "$1" -o 'jsonpath={.spec.nodeName}'; }
active_operator() { kubectl -n "$SPACE" get lease ballast-operator -o 'jsonpath={.spec.holderIdentity}'; }
has_standby_elsewhere() { # node
  kubectl -n "$SPACE" get pods -l app.kubernetes.io/component=operator --field-selector "spec.nodeName!=$1,status.phase=Running" -o name | grep .
}
is_attached_to() { kubectl get volumeattachments -o json | jq -e --arg node "$1" 'any(.items[]; .spec.nodeName == $node and .status.attached)'; }
is_attached_elsewhere() { # node
  local now
  now=$(k get pod app-0 -o 'jsonpath={.spec.nodeName}') && [ -n "$now" ] && [ "$now" != "$1" ] && is_attached_to "$now"
}
cordon_only() { kubectl uncordon -l kubernetes.io/os && kubectl cordon -l "$1"; } # selector
move_csi_controller() {
  kubectl -n "$SPACE" delete pod -l app=ballast-csi-controller && retry 120 pods_are_ready "$SPACE" app=ballast-csi-controller 1
}
is_untainted() { ! kubectl get node "$1" -o 'jsonpath={.spec.taints}' | grep openebs.io/unresponsive; }

# The attacher gets the chart's lease duration, because the other scenarios' long one would be measured.
csi_begin csi-failover-all --set 'operator.nodeSelector.ballast\.test/kind=machine' --set-json 'csiController.attacher.extraArgs=[]'
for controller in elsewhere "there too"; do
  eventually 180 "both operators run" pods_are_ready "$SPACE" app.kubernetes.io/component=operator 2
  node=$(node_of "$(active_operator)")
  check "the standby is on another node" has_standby_elsewhere "$node"
  if [ "$controller" = elsewhere ]; then relation='='; else relation='!='; fi
  check "nodes are chosen for the CSI controller" cordon_only "kubernetes.io/hostname$relation$node"
  check "it moves" move_csi_controller
  check "only $node takes pods" cordon_only "kubernetes.io/hostname!=$node"
  check "a StatefulSet" apply stateful_set
  eventually 240 "its volume is attached to $node" is_attached_to "$node"
  expect "the target is there" "$node" node_of "$(target_of data-app-0)"
  check "all nodes take pods" kubectl uncordon -l kubernetes.io/os
  eventually 60 "the volume is healthy" volume_is_healthy data-app-0

  began=$SECONDS
  check "$node loses power" node_stop "$node"
  eventually 180 "the pod is scheduled elsewhere, with its volume attached" is_attached_elsewhere "$node"
  echo "with the CSI controller $controller, that took $((SECONDS - began)) s"
  check "$node boots" node_start "$node"
  eventually 60 "its taint is removed" is_untainted "$node"
  eventually 180 "the pools are healthy" csi_pools_are_healthy
  check "the workload is deleted" csi_delete_workloads
  eventually 240 "nothing is left of it" csi_no_object_is_left
done
csi_end
