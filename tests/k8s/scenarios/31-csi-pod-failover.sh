#!/usr/bin/env bash
# MySQL in a StatefulSet serves again on another node, with every acknowledged row, after its node loses
# power, is cut off, or is drained. No pod is deleted for a dead kubelet or a stopped API server.
#
# The cluster has Kubernetes' default timeouts. API_OUTAGE (300) is in seconds.
#
# cluster: nodes=3 uml=2 node-grace=50 evict-after=300
# minutes: 40
# covers: crates/csi/ crates/operator/ charts/ballast/templates/rbac-failover.yaml tests/k8s/workloads/mysql.sh
source "$K8S_LIB/scenario.sh"
source "$K8S_LIB/ballast.sh"
source "$K8S_LIB/csi.sh"
source "$K8S_LIB/csi-node.sh"
source "$K8S_DIR/workloads/clients.sh"

if [[ $UML_NODES != *uml2* ]] || [ "$NODE_GRACE $EVICT_AFTER" != '50 300' ] || ! conda_client >/dev/null; then
  skipped "pod failover" "needs two User-Mode Linux nodes, Kubernetes' default timeouts and a conda client"
  exit
fi
readonly POD=mysql-0 CLAIM=data-mysql-0

# The second container overwrites one block in place for as long as it can, whatever the network does.
# shellcheck disable=SC2016 # the pod's shell expands it
readonly STAMP='while sleep 1; do echo $NODE | dd of=/data/stamp bs=4096 oflag=direct conv=sync,notrunc,fsync 2>/dev/null; done'
stateful_set() {
  cat <<YAML
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: mysql, namespace: $NS}
spec:
  selector: {matchLabels: {app: mysql}}
  template:
    metadata: {labels: {app: mysql}}
    spec:
      nodeSelector: {ballast.test/kind: uml}
      enableServiceLinks: false
      terminationGracePeriodSeconds: 1
      securityContext: {runAsUser: 999, runAsGroup: 999, fsGroup: 999, fsGroupChangePolicy: OnRootMismatch}
      containers:
      - name: database
        image: mysql:test
        readinessProbe: {tcpSocket: {port: 3306}, periodSeconds: 3, timeoutSeconds: 10}
        volumeMounts: [{name: data, mountPath: /data}]
      - name: stamp
        image: busybox:test
        command: [sh, -c, '$STAMP']
        env: [{name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}]
        volumeMounts: [{name: data, mountPath: /data}]
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {storageClassName: $NS, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
YAML
}
pod_field() { k get pod $POD -o "jsonpath={$1}"; }
is_attached_elsewhere() { # node
  local node
  node=$(pod_field .spec.nodeName) && [ -n "$node" ] && [ "$node" != "$1" ] &&
    kubectl get volumeattachments -o json | jq -e --arg node "$node" 'any(.items[]; .spec.nodeName == $node and .status.attached)'
}
is_untainted() { ! kubectl get node "$1" -o 'jsonpath={.spec.taints}' | grep openebs.io/unresponsive; }
all_pods() { kubectl get pods -A -o 'jsonpath={range .items[*]}{.metadata.uid}{.metadata.deletionTimestamp}{"\n"}{end}' | sort; }
has_event() { k get events --field-selector "reason=$1" | grep -F "$2"; } # reason text

# The rows of the commit that was in flight may exist without having been acknowledged.
# shellcheck disable=SC2154 # clients.sh declares writers
abandon_writer() {
  kill -KILL "${writers[$POD]}" 2>/dev/null || true
  wait "${writers[$POD]}" 2>/dev/null || true
  cat "$SCRATCH/$POD" >>"$SCRATCH/acknowledged"
  local last
  last=$(awk 'END { print $1 }' "$SCRATCH/$POD")
  seq $((last + 1)) $((last + 5)) >>"$SCRATCH/in-flight"
}
verify_rows() {
  check "every acknowledged row is intact, and there is no other" \
    client $POD verify "$SCRATCH/acknowledged" --optional "$SCRATCH/in-flight"
}
fail_over() { # description command
  local began=$SECONDS
  old=$(pod_field .spec.nodeName)
  check "$old $1" "$2" "$old"
  eventually 120 "the pod is scheduled elsewhere, with its volume attached" is_attached_elsewhere "$old"
  echo "$old $1: the new pod had its volume attached after $((SECONDS - began)) s"
  abandon_writer
  check "the database recovers" database_starts $POD
  verify_rows
}
only_stamp_is() { # node: for ten seconds, during which the pod's own stamping is suspended
  k exec $POD -c stamp -- sh -ec "for i in \$(seq 20); do
    dd if=/data/stamp bs=4096 count=1 iflag=direct 2>/dev/null | head -n 1 | grep -x $1; sleep 0.5; done"
}
signal_stamp() { node_exec "$1" pkill "-$2" -f '^sh -c while sleep 1'; } # node signal
saw_no_error() { ! node_exec "$1" dmesg | tail -n "+$2" | grep -iE 'ext4-fs.*error|I/O error|aborted journal'; } # node first-line
signal_plugin() { node_exec "$1" pkill "-$2" -f '^ballast csi node'; } # node signal
# On its return, a running kubelet or node plugin could end the session before the queued writes are tried.
cut_off() { service_stop "$1" kubelet && signal_plugin "$1" STOP && node_cut "$1"; }
login_is_refused() { NODE=$1 refusals_exceed $CLAIM 0; } # node

csi_begin csi-failover
check "the client is installed" database_client_install
check "the image is built and loaded" database_image_load mysql uml1
check "it is loaded into the other node" image_load mysql uml2
check "a StatefulSet" apply stateful_set
eventually 60 "its pod exists" k get pod $POD
check "the database starts" database_starts $POD
start_writer $POD 1
writes_continue "at first"

fail_over "loses power" node_stop
start_writer $POD 1000001
writes_continue "on the new node"
check "$old boots" node_start "$old"
eventually 60 "its taint is removed" is_untainted "$old"
eventually 180 "its node plugin runs" pods_are_ready "$SPACE" app=ballast-csi-node "$(wc -w <<<"$ALL_NODES")"

node=$(pod_field .spec.nodeName) uid=$(pod_field .metadata.uid)
check "$node loses only its kubelet" service_stop "$node" kubelet
eventually 60 "the operator sees that the node still uses the volume" has_event NotFailedOver "still uses the volume"
writes_continue "without a kubelet"
check "the kubelet returns" service_start "$node" kubelet
check "the node is ready" node_wait_ready "$node"
expect "the pod was not deleted" "$uid" pod_field .metadata.uid

NODE=$node check "its writes will stay queued while it is disconnected" keep_writes_queued $CLAIM
fail_over "is cut off" cut_off
new=$(pod_field .spec.nodeName)
check "the new pod stops stamping" signal_stamp "$new" STOP
check "$old is connected again" node_mend "$old"
eventually 120 "the target refuses its login" login_is_refused "$old"
check "no later write of $old lands" only_stamp_is "$new"
check "its node plugin resumes" signal_plugin "$old" CONT
check "its kubelet returns" service_start "$old" kubelet
check "the new pod stamps again" signal_stamp "$new" CONT
verify_rows
eventually 120 "the taint of $old is removed" is_untainted "$old"

start_writer $POD 2000001 2>/dev/null # the drain breaks its connection
writes_continue "after the second failover"
kernel_log=$(($(node_exec "$new" dmesg | wc -l) + 1))
check "$new is drained" kubectl drain "$new" --ignore-daemonsets --delete-emptydir-data --timeout=180s
eventually 180 "the pod returns to $old" is_attached_elsewhere "$new"
abandon_writer
check "$new saw no I/O error" saw_no_error "$new" "$kernel_log"
check "it is uncordoned" kubectl uncordon "$new"
check "the database starts" database_starts $POD
verify_rows

start_writer $POD 3000001
eventually 180 "the volume is healthy" volume_is_healthy $CLAIM
eventually 120 "all nodes are ready" kubectl wait nodes --all --for condition=Ready --timeout=1s
pods=$(all_pods)
check "the API server stops" service_stop control kube-apiserver
# With leader election, which the test cluster lacks, it would exit by itself. Otherwise it keeps its old view of the
# Leases, and evicts the pods of working nodes.
check "so does the controller manager" service_stop control kube-controller-manager
sleep "${API_OUTAGE:-300}"
writes_continue "without the API server"
check "it starts again" service_start control kube-apiserver
eventually 120 "it responds" kubectl get nodes
check "the controller manager starts again" service_start control kube-controller-manager
# The active operator has lost its lease and exited, so its container may be backing off.
eventually 400 "both operators run" pods_are_ready "$SPACE" app.kubernetes.io/component=operator 2
sleep 90
expect "no pod was deleted" "$pods" all_pods
stop_writer $POD
cat "$SCRATCH/$POD" >>"$SCRATCH/acknowledged"
verify_rows
csi_end
