#!/usr/bin/env bash
# scripts/migrate-to-csi.sh moves in-tree volumes to the CSI driver, even if it is killed after every change
# that it makes. A migrated volume keeps its data and can be expanded, snapshotted, cloned and deleted.
#
# cluster: nodes=3 uml=1
# minutes: 15
# covers: crates/csi/ scripts/migrate-to-csi.sh tests/k8s/workloads/interrupt/
source "$K8S_LIB/scenario.sh"
source "$K8S_LIB/ballast.sh"
source "$K8S_LIB/csi.sh"

readonly MIGRATE=$K8S_DIR/../../scripts/migrate-to-csi.sh
# The in-tree provisioner deletes an orphaned volume after 60 seconds.
readonly ORPHAN_SECONDS=70

claims() {
  in_tree_class "$NS-ext4"
  echo 'mountOptions: [noatime]'
  in_tree_class "$NS-xfs" '{name: FSType, value: xfs}' "{name: ChapSecret, value: $NS}"
  echo 'reclaimPolicy: Retain'
  in_tree_class "$NS-block"
  CLASS=$NS-ext4 csi_claim ext4 1G
  CLASS=$NS-xfs csi_claim xfs 1Gi
  CLASS=$NS-block csi_claim block 1Gi 'volumeMode: Block'
}
chap_secret() {
  kubectl -n "$SPACE" create secret generic "$NS" --type kubernetes.io/iscsi-chap --dry-run=client -o yaml \
    --from-literal node.session.auth.username=migration --from-literal "node.session.auth.password=$(openssl rand -hex 8)"
}
pods() { csi_pod ext4 ext4 && csi_pod xfs xfs && csi_block_pod block block; }
copies() {
  csi_snapshot backup ext4
  csi_claim clone 2Gi "$(from_claim ext4)"
  csi_pod clone clone
}

path_in() { if [ "$1" = block ]; then echo /dev/data; else echo /data/file; fi; }
write() { in_pod "$1" "dd if=/dev/urandom of=$(path_in "$1") bs=1M count=4 conv=fsync"; }
digest() { in_pod "$1" "set -o pipefail; head -c 4194304 $(path_in "$1") | md5sum"; }
pv_field() { kubectl get pv "$(volume_of "$1")" -o "jsonpath=$2"; }
uids() {
  k get pvc ext4 -o 'jsonpath={.metadata.uid} '
  kubectl -n "$SPACE" get cstorvolume "$(volume_of ext4)" -o 'jsonpath={.metadata.uid}{.metadata.deletionTimestamp}'
}
is_refused() { # message argument...
  local output
  if output=$("$MIGRATE" "${@:2}" 2>&1); then echo "succeeded: $output"; return 1; fi
  echo "$output"
  [[ $output == *"$1"* ]]
}
dry_run_driver() { "$MIGRATE" --dry-run "$NS" ext4 | jq -r .spec.csi.driver; }

# Runs the script with a kubectl that kills it after a number of successful changes.
is_killed_after() { # changes [claim]
  local status=0
  : >"$SCRATCH/changes"
  (
    export REAL_KUBECTL=$STATE/bin/kubectl CHANGES=$SCRATCH/changes KILL_AFTER=$1 VICTIM=$BASHPID
    PATH=$K8S_DIR/workloads/interrupt:$PATH exec "$MIGRATE" "$NS" "${2:-ext4}"
  ) || status=$?
  [ $status = 137 ]
}
recover_block_claim() {
  kubectl -n "$SPACE" get cstorvolume "$block_volume" -o json |
    jq '.metadata.annotations["openebs.io/csi-migration"] | fromjson | del(.spec.claimRef.uid)' | kubectl create -f - &&
    CLASS=$NS-block apply csi_claim block 1Gi 'volumeMode: Block' "volumeName: $block_volume"
}

csi_begin csi-migration
check "a CHAP secret is created" apply chap_secret
check "three in-tree claims are created" apply claims
check "their pods are created" apply pods
declare -A digests
for pod in ext4 xfs block; do
  eventually 300 "the $pod pod runs" pod_is_ready "$NS" $pod
  check "it writes" write $pod
  digests[$pod]=$(digest $pod)
done
uids_before=$(uids)
version=$(pv_field ext4 '{.metadata.resourceVersion}')

check "a volume in use is refused" is_refused "in use by pod ext4" "$NS" ext4
check "an unknown claim is refused" is_refused "not found" "$NS" missing
check "a wrong Ballast namespace is refused" is_refused "no CStorVolume" --ballast-namespace default "$NS" ext4
check "a bad timeout is refused" is_refused "--timeout must be" --timeout soon "$NS" ext4
check "the pods are told to stop" k delete pods --all --wait=false
expect "a dry run prints the CSI PersistentVolume" "$CSI_DRIVER" dry_run_driver
expect "none of this changed the PersistentVolume" "$version" pv_field ext4 '{.metadata.resourceVersion}'

check "killed after saving the replacement" is_killed_after 1
check "killed after protecting the data" is_killed_after 2
check "killed after deleting the PersistentVolume" is_killed_after 1
check "killed after removing its finalizers" is_killed_after 1
expect "there is no PersistentVolume" '' kubectl get pv "$(volume_of ext4)" --ignore-not-found
block_volume=$(volume_of block)
check "the block claim's migration is killed at the same point" is_killed_after 4 block
check "its PVC is deleted by mistake" k delete pvc block --timeout=60s
resume_at=$((SECONDS + ORPHAN_SECONDS))
check "the xfs claim migrates uninterrupted" "$MIGRATE" "$NS" xfs
sleep $((resume_at > SECONDS ? resume_at - SECONDS : 0))
expect "the in-tree provisioner leaves the half-migrated volume alone" "$uids_before" uids
check "the deleted PVC is recovered as documented" recover_block_claim
check "killed after creating the new PersistentVolume" is_killed_after 1
check "the next run completes the migration" "$MIGRATE" "$NS" ext4
check "a further run succeeds too" "$MIGRATE" "$NS" ext4
expect "the PVC and the CStorVolume are the same objects" "$uids_before" uids
summary='{.spec.csi.driver} {.spec.persistentVolumeReclaimPolicy}'
expect "the Delete policy is preserved" "$CSI_DRIVER Delete" pv_field ext4 "$summary"
expect "the Retain policy is preserved" "$CSI_DRIVER Retain" pv_field xfs "$summary"

check "the pods are created again" apply pods
for pod in ext4 xfs block; do
  eventually 240 "the $pod pod runs on CSI" pod_is_ready "$NS" $pod
  expect "its data is intact" "${digests[$pod]}" digest $pod
  check "it writes" write $pod
done
check "the mount options are preserved" in_pod ext4 'grep " /data ext4 rw.*noatime" /proc/mounts'

check "the old class allows expansion" kubectl patch storageclass "$NS-ext4" --patch '{"allowVolumeExpansion": true}'
check "the claim asks for 2Gi" expand_claim ext4 2Gi
eventually 180 "it expands online" claim_is_expanded ext4 2Gi ext4
check "its file system has grown" file_system_exceeds ext4 1800
check "a snapshot and a clone are requested" apply copies
eventually 120 "the snapshot is ready" snapshot_is_ready backup
eventually 240 "the clone mounts" pod_is_ready "$NS" clone
expect "the clone has the data" "$(digest ext4)" digest clone

check "the retained volume is set to Delete" \
  kubectl patch pv "$(volume_of xfs)" --patch '{"spec": {"persistentVolumeReclaimPolicy": "Delete"}}'
csi_end
check "the CHAP secret is deleted" kubectl -n "$SPACE" delete secret "$NS"
