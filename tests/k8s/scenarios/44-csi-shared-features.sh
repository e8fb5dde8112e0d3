#!/usr/bin/env bash
# Shared file volumes: fsGroup, encryption, expansion, snapshots, clones, backups, read-only use, the plugin,
# a full volume, a failed file system and a forced detach.
#
# cluster: nodes=3 uml=2
# minutes: 15
# covers: crates/backup-k8s/ crates/csi/ crates/kubectl/ crates/share/ crates/operator/src/volumes/ image/
# covers: charts/ballast/templates/rbac-nfs.yaml
source "$K8S_LIB/scenario.sh"
source "$K8S_LIB/ballast.sh"
source "$K8S_LIB/csi.sh"
source "$K8S_LIB/nfs.sh"
source "$K8S_LIB/csi-node.sh"
PATH=$SCRATCH:$PATH:${CARGO_TARGET_DIR:-$K8S_DIR/../../target}/tools
source "$K8S_LIB/backup.sh"

export REPLICAS=1
NODE=uml1

encrypted_class() {
  local use parameters=()
  for use in stage publish; do
    parameters+=("csi.storage.k8s.io/node-$use-secret-name: luks" "csi.storage.k8s.io/node-$use-secret-namespace: $NS")
  done
  csi_class "$NS-luks" 'encrypted: "true"' "${parameters[@]}"
  echo 'mountOptions: [noatime, commit=4, actimeo=1]'
}
as_user() { pod_on "$@" 'securityContext: {runAsUser: 1000, runAsGroup: 1000, fsGroup: 2000}'; }
copies() {
  ACCESS=ReadOnlyMany csi_claim read-only 1Gi "$(from_snapshot first)"
  pod_on uml2 read-only read-only
  csi_claim single 1Gi "$(from_claim data)"
  pod_on uml1 single single
}
holds() { prints "$2" in_pod "$1" 'cat /data/file'; } # pod text
cannot_write() { in_pod "$1" 'touch /data/new' 2>&1 | grep -F 'Read-only file system' || [ "${PIPESTATUS[1]}" = 0 ]; }
is_in_a_pool() { # text
  local node
  for node in $NODES; do
    if node_exec "$node" sh -c "tar --create --sparse /var/openebs/sparse 2>/dev/null | grep -aqF $1"; then return; fi
  done
  return 1
}
describes() { kubectl ballast describe volume "$1" --namespace "$NS" | grep -E "$2"; } # claim pattern
replace_server() { kubectl -n "$SPACE" delete pods -l "$(server_selector "$1")"; }
is_replaced() { [ "$(server_of "$1")" != "$2" ] && server_runs_on "$1" uml1; } # claim old-pod
abort_file_system() { # claim
  local disk
  disk=$(disk_of "$1") && on_node "echo 1 >/sys/fs/ext4/$disk/trigger_fs_error"
}
waits_for_old_pod() { k get events --field-selector "involvedObject.name=$1" | grep -F 'fenced or detached'; }
force_detach() { # claim node
  kubectl delete volumeattachment "csi-$(printf %s "$(volume_of "$1")$CSI_DRIVER$2" | sha256sum | cut -d' ' -f1)"
}

ln -s "$STATE/ballast-program" "$SCRATCH/kubectl-ballast"
csi_begin csi-shared
check "servers start on uml1" only_schedule_on uml1
check "a shared claim" apply shared_claim data 1Gi
check "a pod with an fsGroup, before the NFS image is there" apply as_user uml1 one data
if [ ! -e "$STATE/images/nfs.tar" ]; then
  eventually 180 "the plugin names the missing image" describes data 'NFS server is not running: its pod cannot pull'
fi
check "the NFS image is loaded" csi_load_nfs_image
check "the server is replaced" eval 'keep_trying 120 server_of data && replace_server data'
eventually 300 "the pod runs" pod_is_ready "$NS" one
check "a pod on the other node" start_pod as_user uml2 two data
check "one writes as its user" in_pod one 'echo first >/data/file'
check "the other reads it" holds two first
expect "the file has the fsGroup" 1000:2000 in_pod two 'stat -c %u:%g /data/file'
eventually 30 "the plugin shows the server" describes data 'NFS server: +Running on uml1, 2 client nodes'

check "a passphrase and an encrypted class" eval 'k create secret generic luks --from-literal passphrase=right && apply encrypted_class'
CLASS=$NS-luks check "an encrypted shared claim" apply shared_claim secret 1Gi
check "a pod without root or an fsGroup has it" start_pod pod_on uml2 secret secret 'securityContext: {runAsUser: 1000}'
expect "it has only the server's state" .ballast-nfs in_pod secret 'ls -A /data'
check "it writes a marker" in_pod secret 'yes secret-marker | head -c 1048576 >/data/file'
check "so does a pod on the plain volume" in_pod one 'yes plain-marker | head -c 1048576 >/data/marker'
check "only the plain marker is in a pool" eval 'is_in_a_pool plain-marker && ! is_in_a_pool secret-marker'
check "the client has the NFS options" in_pod secret 'grep "/data nfs4 .*noatime.*vers=4.1.*acregmax=1,.*hard" /proc/mounts'
check "the server has the others" on_node 'grep "^/dev/dm-.* ext4 .*dirsync.*commit=4" /proc/mounts'

check "both claims grow" eval 'expand_claim data 2Gi && expand_claim secret 2Gi'
for claim in data secret; do eventually 120 "$claim has its new size" claim_has_size $claim 2Gi; done
check "the pods see it" eval 'file_system_exceeds two 1800 && file_system_exceeds secret 1800'
check "the encrypted volume's pod is deleted" k delete pod secret
eventually 120 "its server stops" pods_are_gone "$SPACE" "$(server_selector secret)"

check "a snapshot" apply csi_snapshot first data
eventually 120 "it is ready" snapshot_is_ready first
check "the file changes" in_pod two 'echo second >/data/file'
check "a ReadOnlyMany claim from the snapshot, and a ReadWriteOnce clone" apply eval 'copies | sed s/1Gi/2Gi/'
for pod in read-only single; do eventually 300 "the $pod pod runs" pod_is_ready "$NS" $pod; done
check "they have their versions" eval 'holds read-only first && holds single second'
check "the first cannot be written" cannot_write read-only
check "they are deleted" k delete pods read-only single

s3_start
check "a backup location" create_location
check "a backup" apply object VolumeBackup first 'claimName: data, location: s3'
eventually 240 "it completes" has_phase volumebackup/first Completed
check "a restore" restore restored "$(status_of volumebackup/first storedName)"
eventually 240 "it completes" has_phase volumerestore/restored Completed
expect "the claim is shared again" ReadWriteMany k get pvc restored -o 'jsonpath={.spec.accessModes[*]}'
check "it has the data" eval 'start_pod pod_on uml2 restored restored && holds restored second'
check "the backup is deleted" k delete pod/restored volumerestore/restored volumebackup/first --timeout=120s
check "and its location" kubectl -n "$SPACE" delete volumebackuplocation/s3 secret/s3

check "the node plugins restart" kubectl -n "$SPACE" delete pods -l app=ballast-csi-node --field-selector spec.nodeName=uml2
eventually 120 "they are back" csi_nodes_are_registered
check "the volume fills" on_node "cd /var/lib/kubelet/plugins/kubernetes.io/csi/$CSI_DRIVER/$(printf %s "$(volume_of data):nfs" | sha256sum | cut -d' ' -f1)/globalmount
  fallocate -l 3G big || true; cat /dev/zero >rest || true; sync -f .; chmod 666 big; [ \$(stat -f -c %a .) -lt 4 ]"
check "the server restarts" replace_server data
check "a pod can still delete a file" in_pod two 'rm /data/big; echo third >/data/file'

old=$(server_of data)
check "the server's file system fails" abort_file_system data
eventually 240 "the server's pod is replaced" is_replaced data "$old"
check "the pods continue" eval "holds one third && in_pod two 'echo fourth >/data/file'"

check "the volume is detached from uml2 by force" force_detach data uml2
eventually 120 "Kubernetes attaches it again" prints 2 server_status data clients
check "a new pod is created there" apply pod_on uml2 three data
eventually 120 "it waits, because its login would readmit the old pod" waits_for_old_pod three
check "the old pod can be deleted" k delete pod two --timeout=120s
check "the new pod has the data" eval 'start_pod pod_on uml2 three data && holds three fourth'
check "servers may start anywhere" schedule_anywhere
csi_end
