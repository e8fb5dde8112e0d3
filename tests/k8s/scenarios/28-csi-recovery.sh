#!/usr/bin/env bash
# The last resorts of docs/operate/recovery.md. All of Ballast's objects are lost and a volume is adopted from its
# pools. Then two of its three nodes are lost and it is salvaged from the third.
#
# cluster: nodes=3 uml=1 alone
# minutes: 15
# covers: crates/ndm/ crates/operator/ crates/planner/ crates/pool/ crates/replica/ crates/kubectl/
source "$K8S_LIB/scenario.sh"
source "$K8S_LIB/ballast.sh"
source "$K8S_LIB/csi.sh"
source "$K8S_LIB/backup-objects.sh"

readonly KEPT=node1
readonly ON_KEPT=(--set "operator.nodeSelector.kubernetes\.io/hostname=$KEPT" --set "csiController.nodeSelector.kubernetes\.io/hostname=$KEPT")

# Leaves what a new cluster on the same nodes has: only the devices.
lose_all_objects() {
  local kind object
  helm uninstall openebs --namespace "$SPACE" --no-hooks --wait &&
    keep_trying 120 pods_are_gone "$SPACE" app.kubernetes.io/instance=openebs,!app || return 1
  kubectl patch pv "$volume" --type merge --patch '{"metadata": {"finalizers": null}}' || return 1
  for object in $(k get volumesnapshots,volumesnapshotcontents -o name); do
    k patch "$object" --type merge --patch '{"metadata": {"finalizers": null}}' && k delete "$object" || return 1
  done
  k delete pvc data --wait=false && kubectl delete pv "$volume" --wait=false || return 1
  for kind in $(kubectl get crds -o name | sed -n 's|.*/\(.*\.openebs\.io\)$|\1|p'); do
    for object in $(kubectl -n "$SPACE" get "$kind" -o name); do
      kubectl -n "$SPACE" patch "$object" --type merge --patch '{"metadata": {"finalizers": null}}' || true
    done
    kubectl delete crd "$kind" --timeout=60s || return 1
  done
  kubectl delete namespace "$SPACE" --timeout=180s
}
release_devices() {
  kubectl -n "$SPACE" get blockdevices -o name |
    xargs kubectl -n "$SPACE" patch --subresource status --type merge --patch '{"status": {"claimState": "Released"}}'
}
devices_keep_their_pools() {
  kubectl -n "$SPACE" get blockdevices -o json |
    jq -e '[.items[].status] | ., (all(.claimState == "Unclaimed") and (map(.poolID | values) | length == 3))'
}
adoption_says() { { kubectl_ballast adopt --dry-run 2>&1 || true; } | tee /dev/stderr | tr -s ' \n' ' ' | grep -F "$1"; }
salvage_only_reports() { ! kubectl_ballast salvage data -n "$NS" --from "$pool" >"$SCRATCH/report" 2>&1 && grep -F "may hold later writes" "$SCRATCH/report"; }
data_is_intact() { # when
  check "a pod" apply csi_pod reader data
  eventually 180 "it runs $1" pod_is_ready "$NS" reader
  check "the data is intact, and the volume is writable" in_pod reader 'md5sum -c /data/sum; date >>/data/visits; sync'
  check "the pod is deleted" k delete pod reader
  eventually 120 "the volume is detached" prints '' kubectl get volumeattachments -o name
}

csi_begin csi-recovery "${ON_KEPT[@]}"
check "a claim" apply csi_claim data 1Gi
check "a pod" apply csi_pod writer data
eventually 180 "it runs" pod_is_ready "$NS" writer
check "data is written" in_pod writer 'dd if=/dev/urandom of=/data/file bs=1M count=16; md5sum /data/file >/data/sum; sync'
check "the pod is deleted" k delete pod writer
eventually 120 "the volume is detached" prints '' kubectl get volumeattachments -o name
volume=$(volume_of data)
check "a snapshot" apply csi_snapshot early data
eventually 120 "it is ready" snapshot_is_ready early
sleep 30

check "all objects are lost" lose_all_objects
check "the chart installs again" install_ballast --set ndm.sparse.size=$((8 << 30)) "${ON_KEPT[@]}"
eventually 60 "the devices are found" devices_are_there 3
check "they are marked for adoption" kubectl -n "$SPACE" annotate blockdevices --all openebs.io/adopt=true
check "they are released" release_devices
eventually 60 "they become free without a wipe" devices_keep_their_pools
check "the mark is removed" kubectl -n "$SPACE" annotate blockdevices --all openebs.io/adopt-
check "a dry run asks for their claim" adoption_says "No claim lists these devices"
eventually 90 "a CStorPoolCluster names them" apply csi_pool_cluster
check "everything is adopted" kubectl_ballast adopt
eventually 120 "the volume is healthy" volume_is_healthy data
eventually 120 "its snapshot is ready" snapshot_is_ready early
content=volumesnapshotcontent/$(k get volumesnapshot early -o 'jsonpath={.status.boundVolumeSnapshotContentName}')
expect "it is retained" Retain kubectl get "$content" -o 'jsonpath={.spec.deletionPolicy}'
check "it gets its policy back" kubectl patch "$content" --type merge --patch '{"spec": {"deletionPolicy": "Delete"}}'
check "the snapshot is restored" apply csi_claim copy 1Gi "$(from_snapshot early)"
eventually 120 "the copy is healthy" volume_is_healthy copy
check "the copy is deleted" k delete pvc copy
data_is_intact "after the adoption"

pool=$(kubectl get cstorpools -l kubernetes.io/hostname=$KEPT -o 'jsonpath={.items[0].metadata.name}')
for node in node2 node3; do check "$node loses power" node_stop $node; done
eventually 60 "the volume is offline" prints Offline volume_status data phase
check "without --yes, a salvage says what would be lost" salvage_only_reports
check "the volume is salvaged" kubectl_ballast salvage data -n "$NS" --from "$pool" --yes
eventually 180 "the volume serves from one replica" prints Degraded volume_status data phase
data_is_intact "after the salvage"
for node in node2 node3; do check "$node boots" node_start $node; done
eventually 300 "the pools are healthy" csi_pools_are_healthy
eventually 60 "they keep their replicas" message_has "$SPACE" "cstorvolume/$volume" "until you discard it"
check "the salvaged replica cannot be discarded" eval '! kubectl_ballast salvage data -n "$NS" --discard "$pool" --yes'
for other in $(kubectl get cstorpools -l "kubernetes.io/hostname!=$KEPT" -o 'jsonpath={.items[*].metadata.name}'); do
  check "the replica in $other is discarded" kubectl_ballast salvage data -n "$NS" --discard "$other" --yes
done
eventually 300 "the volume has three replicas again" prints "$NODES" nodes_with "$volume" replica
data_is_intact "after the old members have returned"

csi_end
