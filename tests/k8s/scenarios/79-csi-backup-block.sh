#!/usr/bin/env bash
# Without TLS, a raw block volume of the in-tree provisioner is backed up through an S3 outage. It is restored into an
# in-tree class, and into a larger volume of a CSI class that waits for its first pod. Then the bucket loses an
# object, which a scheduled verification finds and the next backup replaces.
#
# cluster: nodes=3 uml=1
# minutes: 15
# covers: crates/backup/ crates/backup-k8s/ crates/backup-volume/ crates/csi/
source "$K8S_LIB/scenario.sh"
source "$K8S_LIB/ballast.sh"
source "$K8S_LIB/csi.sh"
source "$K8S_LIB/backup.sh"

late_class() { csi_class "$NS-late" && echo "volumeBindingMode: WaitForFirstConsumer"; }
has_numbers() { in_pod "$1" "seq 1000000 | head -c 4194304 >/tmp/wanted; dd if=/dev/data bs=1M skip=100 count=4 | cmp - /tmp/wanted"; }
is_rejected() { # words command...
  local output
  output=$("${@:2}" 2>&1) && return 1
  grep -F -- "$1" <<<"$output" || { echo "$output"; return 1; }
}
verified_as() { prints "$2" status_of "volumebackup/$1" verification.result; } # backup result
job_settings() { kubectl -n "$SPACE" get jobs -l app=ballast-backup -o json | jq -c '.items[0].spec.template.spec | [.tolerations[-1].key, .containers[0].resources.limits.memory]'; }

s3_start
csi_begin csi-backup-block --set tls.enabled=false
check "a location is created" create_location
check "its Jobs get settings" kubectl -n "$SPACE" patch volumebackuplocation s3 --type merge --patch \
  '{"spec": {"job": {"tolerations": [{"key": "backups", "operator": "Exists"}], "resources": {"limits": {"memory": "900Mi"}}}}}'
check "an in-tree class" apply in_tree_class "$NS-in-tree"
check "a CSI class that binds late" apply late_class
CLASS=$NS-in-tree check "a raw block claim" apply csi_claim source 1Gi "volumeMode: Block"
check "a pod" apply csi_block_pod source source
eventually 240 "the pod runs" pod_is_ready "$NS" source
check "it writes" in_pod source "seq 1000000 | head -c 4194304 >/tmp/numbers; dd if=/tmp/numbers of=/dev/data bs=1M seek=100 conv=fsync"

s3_stop
check "a backup is requested while S3 is down" apply object VolumeBackup source "claimName: source, location: s3"
eventually 300 "its status shows the error" message_has "$NS" volumebackup/source "retrying after an error"
status_of volumebackup/source message && echo
expect "its Job has the location's settings" '["backups","900Mi"]' job_settings
s3_start
eventually 240 "it completes when S3 is back" has_phase volumebackup/source Completed
stored=$(status_of volumebackup/source storedName)

check "a backup cannot move to another claim" is_rejected immutable k patch volumebackup source --type merge --patch '{"spec": {"claimName": "b"}}'
check "a schedule needs a kind" is_rejected "exactly one" apply object VolumeSchedule bad "schedule: '@daily', keep: 1"
check "a schedule must keep one" is_rejected spec.keep apply object VolumeSchedule bad "schedule: '@daily', keep: 0, snapshot: {}"

check "a restore into the in-tree class" restore in-tree "$stored"
check "a restore into the CSI class" restore late "$stored" "$NS" "storageClassName: $NS-late, size: 2Gi"
eventually 60 "that one waits for a pod" message_has "$NS" volumerestore/late "not bound"
for name in in-tree late; do check "$name: a pod" apply csi_block_pod $name $name; done
for name in in-tree late; do
  eventually 240 "$name: the restore completes" has_phase volumerestore/$name Completed
  eventually 300 "$name: the pod runs" pod_is_ready "$NS" $name
  check "$name: the data is intact" has_numbers $name
done

check "the bucket loses the backup's packs" s3_delete_matching /data/
check "the backup joins a schedule" k label volumebackup source openebs.io/schedule=yearly
check "the schedule verifies every minute" apply object VolumeSchedule yearly \
  "schedule: '@yearly', verifySchedule: '* * * * *', keep: 5, backup: {location: s3}"
eventually 240 "it finds the damage" verified_as source Damaged
check "the schedule is deleted" k delete volumeschedule yearly
eventually 120 "the location lists the backup as damaged" prints "$stored" location '.damagedBackups[0]'
check "another backup, with a verification" apply object VolumeBackup second "claimName: source, location: s3, verify: once"
eventually 240 "it is intact" verified_as second Intact
check "a restore of the new backup" restore repaired "$(status_of volumebackup/second storedName)"
check "a restore that skips the damage" restore partial "$stored" "$NS" "skipDamaged: true"
check "a pod" apply csi_block_pod repaired repaired
eventually 240 "the partial restore completes" has_phase volumerestore/partial Completed
expect "it lists the range that is lost" 0+1073741824 status_of volumerestore/partial 'damagedRanges[0]'
eventually 300 "the pod runs" pod_is_ready "$NS" repaired
check "the new backup has the data" has_numbers repaired

check "the location is deleted" kubectl -n "$SPACE" delete volumebackuplocation/s3 secret/s3
eventually 120 "no Job is left" has_no_job
csi_end
