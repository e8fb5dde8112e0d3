#!/usr/bin/env bash
# A running MySQL is backed up three times, the middle backup is deleted, and the cluster is destroyed. A new cluster
# with only the bucket and the keys restores every row committed before the last snapshot. Schedules keep what they should.
#
# cluster: nodes=3 uml=1 alone
# minutes: 25
# covers: crates/backup/ crates/backup-k8s/ crates/backup-volume/ crates/input/ tests/k8s/workloads/mysql.sh
source "$K8S_LIB/scenario.sh"
source "$K8S_LIB/ballast.sh"
source "$K8S_LIB/csi.sh"
source "$K8S_LIB/backup.sh"
source "$K8S_DIR/workloads/clients.sh"

conda_client >/dev/null || { skipped "backups" "no conda client (scripts/install-tools.sh)"; exit; }

save_ledger() { head -n "$(rows mysql)" "$SCRATCH/mysql" >"$SCRATCH/$1"; }

back_up() { # name
  writes_continue "before backup $1"
  save_ledger "before-$1"
  check "backup $1 is requested" apply object VolumeBackup "$1" "claimName: mysql, location: s3"
  eventually 240 "backup $1 completes" has_phase "volumebackup/$1" Completed
  echo "backup $1: $(status_of "volumebackup/$1" uploadedBytes) bytes uploaded"
  # The writer records a row only after it is committed.
  writes_continue "after backup $1"
  save_ledger "after-$1"
}
is_incremental() { # stored name
  kubectl -n "$SPACE" run list --image ballast:test --restart Never --env "AWS_ACCESS_KEY_ID=$S3_ACCESS_KEY" \
    --env "AWS_SECRET_ACCESS_KEY=$S3_SECRET_KEY" --env "BALLAST_BACKUP_PASSPHRASE=correct horse" \
    -- backup list --repository "s3://$S3_BUCKET/cluster" --endpoint "$S3_ENDPOINT" -o json &&
    kubectl -n "$SPACE" wait pod/list --for 'jsonpath={.status.phase}=Succeeded' --timeout 120s &&
    kubectl -n "$SPACE" logs list | jq -e --arg name "$1" '.backups[] | select(.name == $name) | ., .base_snapshot_id != null' &&
    kubectl -n "$SPACE" delete pod list
}
snapshot_was_deleted() { # backup
  local uid
  uid=$(k get volumebackup "$1" -o 'jsonpath={.metadata.uid}') &&
    kubectl -n "$SPACE" logs -l app=cstor-pool --tail=-1 | grep -F "$uid" | grep DELETE
}

# An encrypted XFS volume, which the schedules select.
create_files_class() {
  k create secret generic volume-key --from-literal passphrase=luks-passphrase &&
    apply csi_class "$NS-files" "fsType: xfs" 'encrypted: "true"' \
      "csi.storage.k8s.io/node-stage-secret-name: volume-key" "csi.storage.k8s.io/node-stage-secret-namespace: $NS"
}
schedule() { object VolumeSchedule "$1" "schedule: '* * * * *', keep: 1, selector: {matchLabels: {app: files}}, $2"; }
created_by() { k get "$1" -l "openebs.io/schedule=$1" -o 'jsonpath={.items[*].metadata.name}' | grep .; } # kind
one_remains() { [ "$(created_by "$1" | wc -w)" = 1 ]; } # kind

# ---- the first cluster ----

check "the client is installed" database_client_install
check "the image is built and loaded" database_image_load mysql uml1
s3_start
csi_begin csi-backup
check "a location is created" create_location
eventually 90 "it is available" prints Available location .phase

check "an encrypted XFS class is created" create_files_class
CLASS=$NS-files check "a claim of it" apply csi_claim files 1Gi
check "a pod" apply csi_pod files files
eventually 240 "the pod runs" pod_is_ready "$NS" files
check "it writes a file" in_pod files "seq 100000 >/data/numbers; sync"
check "the claim is labelled" k label pvc files app=files
check "a backup schedule keeps one" apply schedule volumebackups "backup: {location: s3}"
check "a snapshot schedule keeps one" apply schedule volumesnapshots "snapshot: {volumeSnapshotClassName: $NS}"
check "a claim for MySQL" apply csi_claim mysql 1Gi
check "a pod for MySQL" apply database_pod mysql
declare -A first_run
for kind in volumebackups volumesnapshots; do
  eventually 90 "the schedule of $kind runs" created_by $kind
  first_run[$kind]=$(created_by $kind | cut -d' ' -f1)
done

check "the database starts" database_starts mysql
start_writer mysql 1
for name in one two three; do back_up $name; done
eventually 60 "the first backup's snapshot is deleted" snapshot_was_deleted one
first=$(status_of volumebackup/one storedName) last=$(status_of volumebackup/three storedName)
stop_writer mysql
check "the middle backup is purged" k patch volumebackup two --type merge --patch '{"spec": {"purge": true}}'
eventually 180 "it is gone" is_gone volumebackup/two

for kind in volumebackups volumesnapshots; do
  eventually 240 "retention deletes the first of the $kind" is_gone "$kind/${first_run[$kind]}"
  check "the schedule of $kind becomes yearly" k patch volumeschedule $kind --type merge --patch '{"spec": {"schedule": "0 0 1 1 *"}}'
done
for kind in volumebackups volumesnapshots; do
  eventually 180 "one of the $kind remains" one_remains $kind
  check "the schedule of $kind is deleted" k delete volumeschedule $kind
done
scheduled=$(status_of "volumebackup/$(created_by volumebackups)" storedName)
check "the objects of the other backups are deleted" k delete volumebackups one three
eventually 120 "no Job is left" has_no_job

# ---- the second cluster ----

s3_stop
check "the cluster is destroyed, and a new one starts" cluster_replace
expect "it has no volume" '' kubectl get persistentvolumes -o name
s3_start
check "the image is loaded" image_load mysql uml1
csi_begin csi-backup
check "the location is created" create_location
eventually 90 "it lists the first and the last backup" prints "$last"$'\n'"$first" listed_backups mysql
expect "it lists one scheduled backup" "$scheduled" listed_backups files

check "the last backup is requested" restore mysql "$last"
check "a pod that waits for it is created" apply database_pod mysql
check "the encrypted XFS class is created" create_files_class
check "the scheduled backup is requested" restore files "$scheduled"
check "another namespace requests a backup" restore foreign "$last" default
eventually 60 "it is refused" message_has default volumerestore/foreign sharedRestores
eventually 240 "the restore completes" has_phase volumerestore/mysql Completed
check "the database recovers" database_starts mysql
check "it has all $(rows before-three) rows committed before the last snapshot" \
  client mysql verify "$SCRATCH/before-three" --optional "$SCRATCH/after-three"
eventually 240 "the scheduled backup is restored" has_phase volumerestore/files Completed
check "a pod mounts it" apply csi_pod files files
eventually 240 "the pod runs" pod_is_ready "$NS" files
check "the file is intact" in_pod files "seq 100000 | cmp - /data/numbers"

check "ballast backup list shows that the last backup was incremental" is_incremental "$last"

check "the bucket loses the backups' data" s3_delete_matching /data/
check "the first backup is requested" restore damaged "$first"
eventually 180 "its restore fails" has_phase volumerestore/damaged Failed
check "the missing object is named" message_has "$NS" volumerestore/damaged "is missing"
status_of volumerestore/damaged message && echo
check "its volume has no target" has_no_target damaged

check "the restores are deleted" kubectl delete volumerestores --all --all-namespaces
check "the location is deleted" kubectl -n "$SPACE" delete volumebackuplocation/s3 secret/s3
eventually 120 "no Job is left" has_no_job
csi_end
