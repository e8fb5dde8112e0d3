#!/usr/bin/env bash
# Two claims are backed up to a location on a PVC, and their namespace is deleted. One command restores both. Then one is
# created again with a dataSourceRef, and a claim of a class with keepDeleted is deleted, undeleted and purged.
#
# cluster: nodes=3 uml=1 alone
# minutes: 20
# covers: crates/backup/ crates/backup-k8s/ crates/csi/ crates/kubectl/ charts/
source "$K8S_LIB/scenario.sh"
source "$K8S_LIB/ballast.sh"
source "$K8S_LIB/csi.sh"
source "$K8S_LIB/backup-objects.sh"

readonly REPLICAS=1 DIRECTORY=/var/ballast-backups

# The volume's affinity brings the Jobs to node1.
create_repository_claim() {
  node_exec node1 install -d -m 777 $DIRECTORY && kubectl apply -f - <<YAML
---
{apiVersion: v1, kind: Namespace, metadata: {name: $SPACE}}
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: backups}
spec:
  accessModes: [ReadWriteMany]
  capacity: {storage: 1Gi}
  hostPath: {path: $DIRECTORY, type: Directory}
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [node1]}]}]}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: backups, namespace: $SPACE}
spec: {storageClassName: "", volumeName: backups, accessModes: [ReadWriteMany], resources: {requests: {storage: 1Gi}}}
YAML
}
create_claim() { apply csi_claim "$1" "$2" && k label pvc "$1" app=shop "part=$1" && apply csi_pod "$1" "$1"; } # name size
describe_claims() {
  k get pvc -o json | jq -c '.items[] | [(.metadata | .name, .labels.app, .labels.part),
    (.spec | .storageClassName, .resources.requests.storage, .accessModes)]'
}
claim_uids() { k get pvc -o 'jsonpath={.items[*].metadata.uid}'; }
write_data() { # claim
  eventually 150 "$1: its pod runs" pod_is_ready "$NS" "$1"
  check "$1: it writes" in_pod "$1" "(echo $1; seq 100000) >/data/file; sync"
}
verify_data() { # claim...
  local name
  for name; do check "$name: a pod" apply csi_pod "$name" "$name"; done
  for name; do
    eventually 180 "$name: it runs" pod_is_ready "$NS" "$name"
    check "$name: the data is intact" in_pod "$name" "(echo $name; seq 100000) | cmp - /data/file"
  done
}
says() { # success|failure pattern argument...
  local output result=success
  output=$(kubectl_ballast "${@:3}" 2>&1) || result=failure
  echo "$result: $output"
  [ $result = "$1" ] && grep -qziE -- "$2" <<<"$output"
}
delete_kept_claim() {
  check "the claim and its pod are deleted" k delete pod/precious pvc/precious --timeout=90s
  eventually 90 "its PersistentVolume is gone" is_gone "pv/$volume"
  eventually 30 "its volume is listed as kept" says success precious undelete -n "$NS"
}

check "a claim for the repository" create_repository_claim
csi_begin csi-restore
check "a location on that claim" apply object VolumeBackupLocation disk "url: 'pvc://backups', namespaces: [$NS, default]" "$SPACE"
check "a second class" apply csi_class "$NS-other"
check "a labelled claim" create_claim orders 64Mi
CLASS=$NS-other check "another, of the second class" create_claim stock 96Mi
NS=$SPACE eventually 100 "the location is available" has_phase volumebackuplocation/disk Available
for name in orders stock; do
  write_data $name
  check "$name: a backup" apply object VolumeBackup $name "claimName: $name, location: disk"
done
for name in orders stock; do eventually 120 "$name: the backup completes" has_phase volumebackup/$name Completed; done
claims=$(describe_claims)

# ---- restore-namespace ----

check "the namespace is deleted" kubectl delete namespace "$NS" --timeout=150s
restore=(restore-namespace --location disk --timeout 180s)
check "a dry run names both claims" says success 'orders.*stock' "${restore[@]}" "$NS" --dry-run
check "it has not created the namespace" namespace_is_gone "$NS"
check "a namespace without backups fails" says failure 'no backup' "${restore[@]}" default
check "the namespace is restored" kubectl_ballast "${restore[@]}" "$NS"
expect "the claims have their names, labels, classes and sizes" "$claims" describe_claims
uids=$(claim_uids)
check "a repeat succeeds" kubectl_ballast "${restore[@]}" "$NS"
expect "it keeps the claims" "$uids" claim_uids
csi_record_volumes
verify_data orders stock

# ---- dataSourceRef ----

check "a claim is deleted" k delete pod/orders pvc/orders --timeout=90s
check "a source of the latest backups" apply object VolumeBackupSource latest "location: disk"
check "the claim is created again, and names that source" apply csi_claim orders 64Mi \
  "dataSourceRef: {apiGroup: openebs.io, kind: VolumeBackupSource, name: latest}"
check "a class that keeps deleted volumes" apply csi_class "$NS-kept" "keepDeleted: 1h"
CLASS=$NS-kept check "a claim of that class" create_claim precious 64Mi
eventually 150 "the claim with the source is bound" claim_is_bound orders
verify_data orders

# ---- undelete ----

write_data precious
claims=$(describe_claims) volume=$(volume_of precious)
delete_kept_claim
check "it is undeleted" kubectl_ballast undelete precious -n "$NS"
eventually 60 "the claim is bound" claim_is_bound precious
expect "it has its labels, class and size" "$claims" describe_claims
verify_data precious
delete_kept_claim
check "it is purged" kubectl_ballast undelete precious -n "$NS" --purge --yes
NS=$SPACE eventually 90 "the volume is gone" is_gone "cstorvolume/$volume"
check "it cannot be undeleted" says failure precious undelete precious -n "$NS"

check "the restores and the source are deleted" k delete volumerestores,volumebackupsources --all --timeout=60s
check "the location is deleted" kubectl -n "$SPACE" delete volumebackuplocation disk --timeout=60s
eventually 60 "no Job is left" has_no_job
csi_end
