#!/usr/bin/env bash
# The rules of docs/internals/kubernetes.md on a real kernel, through the real kubelet. Checks carry the rule's
# number. 22-csi-fencing covers rule 2.
#
# cluster: nodes=3 uml=1
# minutes: 15
# covers: crates/csi/ image/ charts/ballast/templates/csi-node.yaml
source "$K8S_LIB/scenario.sh"
source "$K8S_LIB/ballast.sh"
source "$K8S_LIB/csi.sh"
source "$K8S_LIB/csi-node.sh"

NODE=$(awk '{ print $NF }' <<<"$UML_NODES")
readonly MAP=mpath-test
export REPLICAS=1

has_event() { k get events --field-selector "involvedObject.name=$1" -o 'jsonpath={.items[*].message}' | grep -F "$2"; }
start_pod() { apply "$@" && keep_trying 180 pod_is_ready "$NS" "$2"; } # manifest name claim
set_content() { kubectl -n "$SPACE" annotate cstorvolume "$(volume_of "$1")" --overwrite "openebs.io/content=$2"; }
publish_context() { # claim key
  kubectl get volumeattachments -o json | jq -er --arg volume "$(volume_of "$1")" --arg key "$2" \
    '.items[] | select(.spec.source.persistentVolumeName == $volume).status.attachmentMetadata[$key]'
}
options_class() { csi_class "$1" 'fsType: xfs' && echo 'mountOptions: [noatime, nosuid, logbufs=4]'; }
read_only() { sed 's/claimName: [a-z]*/&, readOnly: true/'; }
reader_pod() { csi_pod "$@" | read_only; }
block_reader_pod() { csi_block_pod "$@" | read_only; }
pod_uid() { k get pod "$1" -o 'jsonpath={.metadata.uid}'; }

# Leaves what a plugin that died right after its login would leave.
log_in() { # claim
  local record
  record="iscsiadm -m node -T $(publish_context "$1" iqn) -p $(publish_context "$1" portal)"
  on_node "$record -o new; $record -o update -n node.session.auth.authmethod -v CHAP \
    -n node.session.auth.username -v $(publish_context "$1" chapUser) \
    -n node.session.auth.password -v $(publish_context "$1" chapSecret); $record --login"
}
create_record() { # volume user
  local record="iscsiadm -m node -T $IQN_PREFIX$1 -p 127.0.0.1:3260"
  on_node "$record -o new; $record -o update -n node.session.auth.username -v $2"
}
create_map() { # claim
  on_node "/run/modprobe dm-round-robin; dmsetup create $MAP --uuid $MAP --noudevsync \
    --table '0 2097152 multipath 0 0 1 1 round-robin 0 1 1 /dev/$(disk_of "$1") 1'"
}

# A second pod must wait while the first holds the broken mount, and then get a working one.
check_replacement() { # rule claim old-pod new-pod reason
  check "$1: a second pod is created" apply csi_pod "$4" "$2"
  eventually 120 "$1: it is refused with '$5'" has_event "$4" "$5"
  check "$1: the first pod is deleted" k delete pod "$3"
  eventually 180 "$1: the second pod runs" pod_is_ready "$NS" "$4"
  expect "$1: it has the data and can write" "$2" in_pod "$4" "cat /data/name; touch /data/$4; sync /data/$4"
}

no_secret_is_logged() {
  local secret text
  secret=$(publish_context ext chapSecret) &&
    text=$(kubectl -n "$SPACE" logs "$(node_plugin_on "$NODE")" && k get events -o json) && [[ $text != *"$secret"* ]]
}
node_has_warning() { kubectl describe node "$NODE" | grep 'ISCSIUnavailable.*iscsid is not running'; }
restore_node() {
  signal_plugin CONT
  service_start "$NODE" iscsid
  on_node "dmsetup remove --noudevsync $MAP"
}

csi_begin csi-node-faults
before_exit restore_node
check "an XFS class with mount options" apply options_class "$NS-xfs"
check "an in-tree class" apply in_tree_class "$NS-in-tree"
check "an ext4 claim" apply csi_claim ext 1Gi
check "a raw block claim" apply csi_claim raw 1Gi 'volumeMode: Block'
CLASS=$NS-xfs check "an XFS claim" apply csi_claim xfs 1Gi
CLASS=$NS-in-tree check "an in-tree claim" apply csi_claim legacy 1Gi
check "an in-tree pod runs throughout" start_pod csi_pod legacy legacy
legacy_session=$(session_of legacy)

eventually 120 "1: the claim is bound" claim_is_bound ext
check "1: its volume reads as zeroes but is recorded as used" set_content ext used
check "1: a pod is created" apply csi_pod ext-1 ext
eventually 120 "1: the volume is not formatted" has_event ext-1 "will not be formatted"
check "1: it is recorded as an interrupted format" set_content ext formatting
eventually 180 "1: now the pod runs" pod_is_ready "$NS" ext-1
expect "1: the volume is recorded as used" used \
  kubectl -n "$SPACE" get cstorvolume "$(volume_of ext)" -o 'jsonpath={.metadata.annotations.openebs\.io/content}'
check "1: the pod writes" in_pod ext-1 'echo ext >/data/name; sync -f /data'

check "3: the staging mount disappears" node_exec "$NODE" umount "$(staging_of ext)"
check_replacement 3 ext ext-1 ext-2 "the staging mount is missing"

check "4: the disk disappears" on_node "echo 1 >/sys/block/$(disk_of ext)/device/delete"
check "4: another volume is mounted meanwhile" start_pod csi_pod xfs-1 xfs
check "4: that volume is empty" in_pod xfs-1 'test ! -e /data/name; echo xfs >/data/name; sync -f /data'
check_replacement 4 ext ext-2 ext-3 "the disk has been removed"

check "5: the plugin is stopped" signal_plugin STOP
check "5: a raw block pod is created" apply csi_block_pod raw raw
eventually 60 "5: its volume is attached" publish_context raw iqn
check "5: the node logs in" log_in raw
eventually 20 "5: a multipath map takes the disk" create_map raw
check "5: the plugin resumes" signal_plugin CONT
eventually 120 "5: the error names the map" has_event raw "held by $MAP"
eventually 20 "5: the map is removed" on_node "dmsetup remove --noudevsync $MAP"
eventually 180 "5: the pod runs" pod_is_ready "$NS" raw

check "6: logins do not start at boot" on_node "iscsiadm -m node -T $(publish_context ext iqn) | grep -Fx 'node.startup = manual'"
check "6: a node record of an in-tree volume" create_record in-tree admin
check "6: an orphaned node record" create_record orphan "$(publish_context ext chapUser)"
check "7: ext4 hits an error" on_node "echo test >/sys/fs/ext4/$(disk_of ext)/trigger_fs_error"
check "7: XFS shuts down" node_exec "$NODE" xfs_io -x -c shutdown "$(staging_of xfs)"
check "a read-only raw block pod runs" start_pod block_reader_pod raw-reader raw
check "the plugin is killed" signal_plugin KILL
eventually 120 "6: the orphan is swept" has_no_login orphan
check "6: the in-tree record was kept" node_exec "$NODE" iscsiadm -m node -T "${IQN_PREFIX}in-tree" -o delete
check_replacement 7 ext ext-3 ext-4 "after an error"
check_replacement 7 xfs xfs-1 xfs-2 "the file system has shut down"

CLASS=$NS-xfs check "8: a larger clone of the XFS volume" apply csi_claim xfs-clone 2Gi "$(from_claim xfs)"
check "9: a larger clone of the ext4 volume" apply csi_claim ext-clone 2Gi "$(from_claim ext)"
for source in xfs ext; do
  check "8: the $source clone mounts beside its source" start_pod csi_pod $source-clone $source-clone
  expect "8: it has the data" $source in_pod $source-clone 'cat /data/name'
  check "9: its file system has grown" file_system_exceeds $source-clone 1800
done

check "10: XFS has no feature newer than Linux 4.18" on_node "xfs_info $(staging_of xfs) | grep 'bigtime=0 inobtcount=0 nrext64=0'"
check "10: nor has ext4" on_node "dumpe2fs -h /dev/$(disk_of ext) | grep 'Filesystem features' | grep -Ev 'orphan_file|fast_commit|csum_seed'"

# The container runtime also enforces readOnly, so these checks use the node's own view.
check "a read-only pod runs beside the writer" start_pod reader_pod reader xfs
check "its mount is read-only and has the class's options" on_node "grep '$(pod_uid reader).* xfs ro,nosuid,noatime,.*logbufs=4' /proc/mounts"
check "the writer can still write" in_pod xfs-2 'touch /data/more'
view=/var/lib/kubelet/plugins/kubernetes.io/csi/volumeDevices/publish/$(volume_of raw)/$(pod_uid raw-reader)
check "the raw block writer writes" in_pod raw 'echo raw | dd of=/dev/data bs=4096 conv=sync,fsync'
check "the read-only device refuses writes" on_node "test -b $view; ! dd if=/dev/zero of=$view bs=4096 count=1 conv=fsync"
expect "it shows the writer's data" raw in_pod raw-reader 'dd if=/dev/data bs=4096 count=1 iflag=direct 2>/dev/null | head -n 1'
check "9: the raw block claim is expanded" expand_claim raw 2Gi
eventually 180 "9: the expansion completes" claim_is_expanded raw 2Gi raw
expect "9: the read-only device has grown too" $((2 << 30)) node_exec "$NODE" blockdev --getsize64 "$view"

check "iscsid is stopped" service_stop "$NODE" iscsid
eventually 90 "the node gets a warning event" node_has_warning
check "iscsid is started" service_start "$NODE" iscsid
expect "6: the in-tree session was never replaced" "$legacy_session" session_of legacy
check "6: the in-tree pod can write" in_pod legacy 'touch /data/file; sync /data/file'
check "no CHAP secret is in the log or in events" no_secret_is_logged
echo "node plugin memory: $(on_node "grep -E 'VmRSS|RssAnon' /proc/$(plugin_pid)/status" | xargs)"
raw_disk=$(disk_of raw)
csi_end
check "no loop device is left" on_node "! losetup --list | grep -w $raw_disk"
