#!/usr/bin/env bash
# A pod with a shared volume stays while only its kubelet is down. It fails over when its node is cut off, and when
# that node loses power together with the NFS server. The fenced pod writes nothing more.
#
# cluster: nodes=3 uml=2 node-grace=50 evict-after=300
# minutes: 15
# covers: crates/csi/ crates/operator/src/failover/ crates/share/
source "$K8S_LIB/scenario.sh"
source "$K8S_LIB/ballast.sh"
source "$K8S_LIB/csi.sh"
source "$K8S_LIB/nfs.sh"

# Each pod appends to a file that is named after its uid.
writer() {
  cat <<YAML
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: app, namespace: $NS}
spec:
  selector: {matchLabels: {app: app}}
  template:
    metadata: {labels: {app: app}}
    spec:
      nodeSelector: {ballast.test/kind: uml}
      terminationGracePeriodSeconds: 1
      containers:
      - name: main
        image: busybox:test
        command: [sh, -c, 'while sleep 1; do echo line >>/data/\$POD; done']
        env: [{name: POD, valueFrom: {fieldRef: {fieldPath: metadata.uid}}}]
        volumeMounts: [{name: data, mountPath: /data}]
      volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
YAML
}
field() { k get pod app-0 -o "jsonpath={.$1}"; }
lines_of() { in_pod app-0 "wc -l </data/$1"; } # uid
writes_on() { prints "$1" field spec.nodeName && pod_is_ready "$NS" app-0 && [ "$(lines_of "$(field metadata.uid)")" -gt 0 ]; }
has_event() { k get events --field-selector "reason=$1" | grep -F "$2"; } # reason text
is_untainted() { kubectl get node "$1" -o json | jq -e '.spec.taints | ., all(.effect == "PreferNoSchedule")'; }
has_no_nfs_mount() { node_exec "$1" sh -c '! grep " nfs4 " /proc/mounts'; }

csi_begin csi-shared-pod --set 'operator.nodeSelector.ballast\.test/kind=machine'
check "the NFS image is loaded" csi_load_nfs_image
check "a shared claim" apply shared_claim data 1Gi
check "its server starts on uml1" eval 'only_schedule_on uml1 && start_pod pod_on uml1 first data'
check "a StatefulSet" eval 'only_schedule_on uml2 && apply writer'
eventually 180 "its pod writes on uml2" writes_on uml2
check "the other pod is deleted" eval 'k delete pod first && schedule_anywhere'
old=$(field metadata.uid)

check "uml2 loses its kubelet" service_stop uml2 kubelet
eventually 90 "the server sees that the node is alive" has_event NotFailedOver 'still uses the volume'
expect "the pod stays" "$old" field metadata.uid

check "uml2 is cut off" node_cut uml2
eventually 180 "a new pod writes on uml1" writes_on uml1
lines=$(lines_of "$old")
check "uml2 is connected again" node_mend uml2
sleep 20
check "its kubelet returns" service_start uml2 kubelet
eventually 180 "it unmounts the volume" has_no_nfs_mount uml2
expect "the fenced pod has written nothing more" "$lines" lines_of "$old"
eventually 120 "uml2 takes pods again" is_untainted uml2

# Two nodes that go silent within a minute would look like a network fault.
sleep 30
check "the server is on the pod's node" server_runs_on data uml1
old=$(field metadata.uid)
lines=$(lines_of "$old")
check "uml1 loses power" node_stop uml1
eventually 240 "a new pod writes on uml2" writes_on uml2
check "no line is lost" test "$(lines_of "$old")" -ge "$lines"
check "uml1 boots" node_start uml1
csi_end
