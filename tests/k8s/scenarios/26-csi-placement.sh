#!/usr/bin/env bash
# Two nodes share a raw block volume. Its snapshot is then restored into a class with other pools and
# more replicas: the pools and class of the README's quick start.
#
# cluster: nodes=3 uml=2
# minutes: 15
# covers: crates/csi/ crates/operator/ crates/planner/ examples/storagepoolclaim-sparse.yaml
# covers: examples/csi-storageclass.yaml
source "$K8S_LIB/scenario.sh"
source "$K8S_LIB/ballast.sh"
source "$K8S_LIB/csi.sh"

if [[ $UML_NODES != *uml2* ]] || [ "$CSI_REPLICAS" != 3 ]; then
  skipped "placement" "needs three pool nodes and two User-Mode Linux nodes"
  exit
fi
readonly EXAMPLES=$K8S_DIR/../../examples SPARE=/var/openebs/sparse/201-ndm-sparse.img
readonly QUICK_START=(-f "$EXAMPLES/storagepoolclaim-sparse.yaml" -f "$EXAMPLES/csi-storageclass.yaml" -f "$EXAMPLES/csi-pvc.yaml")

put() { in_pod "$1" "echo $2 | dd of=/dev/data bs=4096 oflag=direct conv=sync"; } # pod text
get() { in_pod "$1" 'dd if=/dev/data bs=4096 count=1 iflag=direct 2>/dev/null | head -n 1'; }
attachments() {
  kubectl get volumeattachments -o "jsonpath={.items[?(@.spec.source.persistentVolumeName=='$(volume_of shared)')].spec.nodeName}"
}
has_moved() {
  kubectl -n "$SPACE" get cvr -l "openebs.io/persistent-volume=$(volume_of restored)" -o json |
    jq -e '[.items[] | .status.phase + " " + .metadata.labels["cstorpool.openebs.io/name"]]
      | ., (length == 3 and all(startswith("Healthy cstor-pool-")))'
}
spare_devices() { kubectl -n "$SPACE" get blockdevices -o json | jq --arg path $SPARE '[.items[] | select(.spec.path == $path)]'; }
spares_are_free() { spare_devices | jq -e 'all(.status.claimState == "Unclaimed")'; }
remove_spares() {
  for node in $NODES; do node_exec "$node" rm $SPARE || return 1; done
  spare_devices | jq -r '.[].metadata.name' | xargs kubectl -n "$SPACE" delete blockdevices
}

csi_begin csi-placement
for node in $NODES; do check "$node gets another sparse file" node_exec "$node" truncate -s 2G $SPARE; done
check "the quick start's manifests apply" k apply "${QUICK_START[@]}"
REPLICAS=1 check "a class with one replica" apply csi_class "$NS-single"
CLASS=$NS-single ACCESS=ReadWriteMany check "a ReadWriteMany block claim" apply csi_claim shared 1Gi 'volumeMode: Block'
for node in uml1 uml2; do NODE=$node check "a pod on $node" apply csi_block_pod $node shared; done
for node in uml1 uml2; do eventually 240 "the pod on $node runs" pod_is_ready "$NS" $node; done
check "one node writes" put uml1 first
expect "the other reads it" first get uml2
check "one pod is deleted" k delete pod uml1
eventually 120 "its node is detached" prints uml2 attachments
check "the other node still writes" put uml2 second

check "the quick start's claim binds" k wait pvc/data '--for=jsonpath={.status.phase}=Bound' --timeout=5m
check "a snapshot is requested" apply csi_snapshot saved shared
eventually 120 "the snapshot is ready" snapshot_is_ready saved
check "the source is overwritten" put uml2 third
CLASS=cstor-csi check "it is restored into the other class" apply csi_claim restored 2Gi 'volumeMode: Block' "$(from_snapshot saved)"
eventually 300 "the copy has three healthy replicas in its own pools" has_moved
NODE=uml2 check "a pod uses the copy" apply csi_block_pod reader restored
eventually 240 "that pod runs" pod_is_ready "$NS" reader
expect "it has the snapshot's data" second get reader

check "the workloads are deleted" csi_delete_workloads
check "the quick start's objects are deleted" k delete --ignore-not-found --timeout=240s "${QUICK_START[@]}"
eventually 120 "the extra devices are free" spares_are_free
check "they are removed" remove_spares
csi_end
