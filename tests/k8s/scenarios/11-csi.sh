#!/usr/bin/env bash
# The CSI driver through the upstream sidecars and the kernel's initiator: ext4, xfs and raw block, fsGroup,
# mount options, online expansion, a clone, and a snapshot that is restored after its source is deleted.
#
# cluster: nodes=3 uml=1
# minutes: 15
# covers: crates/api/ crates/ballast/ crates/client/ crates/csi/ crates/kubeutil/ crates/operator/ crates/pool/
# covers: crates/replica/ crates/target/ charts/ image/ Cargo.toml Cargo.lock
source "$K8S_LIB/scenario.sh"
source "$K8S_LIB/ballast.sh"
source "$K8S_LIB/csi.sh"

sources() {
  csi_class "$NS-xfs" 'fsType: xfs'
  echo 'mountOptions: [noatime]'
  csi_claim ext4 1Gi
  csi_pod ext4 ext4 'securityContext: {runAsUser: 1000, runAsGroup: 1000, fsGroup: 2000}'
  CLASS=$NS-xfs ACCESS=ReadWriteOncePod csi_claim xfs 1Gi
  csi_pod xfs xfs
  csi_claim block 500Mi 'volumeMode: Block'
  csi_block_pod block block
}
clone() {
  CLASS=$NS-xfs csi_claim clone 2Gi "$(from_claim xfs)"
  csi_pod clone clone
}
restore() {
  csi_claim restored 3Gi "$(from_snapshot backup)"
  csi_pod restored restored
}

overwrite() { in_pod "$1" 'dd if=/dev/urandom of=/data/file bs=1M count=4 conv=notrunc,fsync && sync -f /data'; }
# Direct I/O, so that the data comes from the volume and not from the page cache.
digest() { # pod [path [offset in MiB]]
  in_pod "$1" "set -o pipefail; dd if=${2:-/data/file} bs=1M skip=${3:-0} count=4 iflag=direct status=none | md5sum"
}
write_block() { in_pod block "dd if=/tmp/pattern of=/dev/data bs=1M seek=$1 conv=fsync"; } # offset in MiB

csi_begin csi-basic
check "three claims and their pods are created" apply sources
for pod in ext4 xfs block; do eventually 240 "the $pod pod runs" pod_is_ready "$NS" $pod; done
check "the default file system is ext4" in_pod ext4 'grep " /data ext4 rw" /proc/mounts'
check "the class selects xfs and mount options" in_pod xfs 'grep " /data xfs rw.*noatime" /proc/mounts'
expect "500Mi is rounded up to 1 GiB" $((1 << 30)) in_pod block 'blockdev --getsize64 /dev/data'

check "an unprivileged user writes to ext4" overwrite ext4
expect "the file belongs to the fsGroup" 1000:2000 in_pod ext4 'stat -c %u:%g /data/file'
check "xfs is written" overwrite xfs
ext4_digest=$(digest ext4)
xfs_digest=$(digest xfs)
block_digest=$(in_pod block 'head -c 4194304 /dev/urandom | tee /tmp/pattern | md5sum')
check "the raw device is written" write_block 0

for claim in ext4 xfs block; do check "the $claim claim asks for 2Gi" expand_claim $claim 2Gi; done
for claim in ext4 xfs block; do eventually 180 "the $claim claim expands online" claim_is_expanded $claim 2Gi $claim; done
for pod in ext4 xfs; do check "the $pod file system has grown" file_system_exceeds $pod 1800; done
check "the new end of the raw device is written" write_block 2044
expect "it reads back" "$block_digest" digest block /dev/data 2044
expect "the start of the device is unchanged" "$block_digest" digest block /dev/data

check "the xfs claim is cloned" apply clone
check "a snapshot of the ext4 claim is requested" apply csi_snapshot backup ext4
eventually 120 "the snapshot is ready" snapshot_is_ready backup
check "its source is overwritten" overwrite ext4
source_volume=$(volume_of ext4)
check "its source is deleted" k delete pod/ext4 pvc/ext4 pod/block pvc/block --timeout=120s

eventually 240 "the clone mounts beside its source" pod_is_ready "$NS" clone
expect "the clone has the source's data" "$xfs_digest" digest clone
check "the clone is overwritten" overwrite clone
expect "the source is unchanged" "$xfs_digest" digest xfs
clone_digest=$(digest clone)
clone_source=$(volume_of xfs)
check "the clone's source is deleted" k delete pod/xfs pvc/xfs --wait=false

eventually 180 "the snapshot's source PersistentVolume is gone" prints '' kubectl get pv "$source_volume" --ignore-not-found
check "the snapshot is restored into a larger claim" apply restore
eventually 240 "the restored volume mounts" pod_is_ready "$NS" restored
check "its file system fills the claim" file_system_exceeds restored 2800
check "the snapshot is deleted" k delete volumesnapshot backup --timeout=120s
expect "the restored volume has the data as of the snapshot" "$ext4_digest" digest restored
eventually 180 "the clone's source PersistentVolume is gone" prints '' kubectl get pv "$clone_source" --ignore-not-found
expect "the clone keeps its data" "$clone_digest" digest clone
csi_end
