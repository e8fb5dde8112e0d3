#!/usr/bin/env bash
# Encrypted volumes: no plaintext on any pool; expansion, snapshots and clones; a wrong and a missing passphrase.
#
# cluster: nodes=3 uml=1
# minutes: 15
# covers: crates/csi/ crates/input/ image/
source "$K8S_LIB/scenario.sh"
source "$K8S_LIB/ballast.sh"
source "$K8S_LIB/csi.sh"

encrypted_class() {
  local use parameters=()
  for use in stage publish; do
    parameters+=("csi.storage.k8s.io/node-$use-secret-name: luks" "csi.storage.k8s.io/node-$use-secret-namespace: $NS")
  done
  csi_class "$NS-luks" 'encrypted: "true"' "${parameters[@]}"
}
set_secret() { k create secret generic luks --from-literal "$1" --dry-run=client -o yaml | k apply -f -; } # key=value
sources() {
  encrypted_class
  CLASS=$NS-luks csi_claim files 1Gi
  csi_pod files files
  CLASS=$NS-luks csi_claim block 1Gi 'volumeMode: Block'
  csi_block_pod block block
  csi_claim plain 1Gi
  csi_pod plain plain
}
copies() {
  CLASS=$NS-luks csi_claim clone 3Gi "$(from_claim files)"
  csi_pod clone clone
  CLASS=$NS-luks csi_claim restored 2Gi "$(from_snapshot backup)"
  csi_pod restored restored
  csi_claim mismatched 2Gi "$(from_snapshot backup)"
}
write_marker() { in_pod "$1" "yes marker-in-$1 | head -c 1048576 >/tmp/marker; dd if=/tmp/marker of=$2 bs=1M conv=fsync"; } # pod path
has_marker() { in_pod "$1" "dd if=$2 bs=1M count=1 iflag=direct | grep -q marker-in-$3"; }                                 # pod path writer
# Only the start of a sparse file is allocated, so the copy skips its holes.
pools_holding() { # text
  local node count=0
  for node in $NODES; do
    if node_exec "$node" sh -c "tar --create --sparse /var/openebs/sparse 2>/dev/null | grep -aqF $1"; then count=$((count + 1)); fi
  done
  echo $count
}
has_event() { k get events --field-selector "involvedObject.name=$1" -o 'jsonpath={.items[*].message}' | grep -F "$2"; }
no_mapping_is_left() { ! node_exec uml1 dmsetup ls | grep ballast-; }

csi_begin csi-encryption
check "a passphrase is stored" set_secret passphrase=right
check "two encrypted claims and a plain one" apply sources
for pod in files block plain; do eventually 300 "the $pod pod runs" pod_is_ready "$NS" $pod; done
check "a marker is written to the file system" write_marker files /data/marker
check "to the raw device" write_marker block /dev/data
check "and to the plain volume" write_marker plain /data/marker
eventually 30 "the plain marker is on every pool" prints "$CSI_REPLICAS" pools_holding marker-in-plain
for pod in files block; do expect "the marker of $pod is on no pool" 0 pools_holding "marker-in-$pod"; done
check "the plain pod is deleted" k delete pod/plain pvc/plain --wait=false

for claim in files block; do check "the $claim claim asks for 2Gi" expand_claim $claim 2Gi; done
for claim in files block; do eventually 180 "it expands online" claim_is_expanded $claim 2Gi $claim; done
check "the file system has grown" file_system_exceeds files 1800
expect "the raw device has grown, less its header" $((2046 << 20)) in_pod block 'blockdev --getsize64 /dev/data'
check "it keeps its data" has_marker block /dev/data block

check "a snapshot is requested" apply csi_snapshot backup files
eventually 120 "it is ready" snapshot_is_ready backup
check "it is restored, and its source cloned" apply copies
for pod in clone restored; do
  eventually 300 "the $pod pod runs" pod_is_ready "$NS" $pod
  check "it has the marker" has_marker $pod /data/marker files
done
check "the larger clone fills its claim" file_system_exceeds clone 2800
eventually 60 "a restore into a plain class is refused" has_event mismatched 'encrypted must be the same'

check "a pod asks for the raw device read-only" apply eval 'csi_block_pod reader block | sed "s/claimName: block/&, readOnly: true/"'
eventually 120 "it runs" pod_is_ready "$NS" reader
check "it has the marker" has_marker reader /dev/data block

check "the pods are deleted" k delete pods --all --timeout=180s
eventually 90 "their dm-crypt devices are removed" no_mapping_is_left
check "the passphrase is replaced by a wrong one" set_secret passphrase=wrong
check "a new pod" apply csi_pod again files
eventually 120 "its event names the wrong passphrase" has_event again 'does not unlock the volume'
check "the passphrase is removed" set_secret unrelated=x
eventually 120 "its event names the missing passphrase" has_event again 'has no passphrase'
check "the passphrase is restored" set_secret passphrase=right
eventually 240 "the pod runs" pod_is_ready "$NS" again
check "the data is intact" has_marker again /data/marker files
csi_end
check "no dm-crypt device is left" no_mapping_is_left
