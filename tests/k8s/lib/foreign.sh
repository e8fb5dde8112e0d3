# shellcheck shell=bash
# Volumes that are not Ballast's, on uml1. Source this after csi.sh, and set $NS. Ballast need not be installed.
#
#   check "a local PV" foreign_local mysql-a 1Gi
#   check "an iSCSI PV" foreign_iscsi mysql-b 1Gi          # a third argument, Block, gives a raw volume
#   check "a pod" apply database_pod mysql-a               # workloads/clients.sh
#   before=$(foreign_checksum mysql-a)
#   check "the foreign volumes are removed" foreign_remove
#
# Each function creates a PersistentVolume foreign-NAME, and a claim NAME of the class `foreign`.
# A local volume is a directory of uml1. An iSCSI volume is a file that tgtd serves on the control machine.

readonly FOREIGN_DIR=/var/foreign FOREIGN_IQN=iqn.2026-01.test.foreign FOREIGN_LABEL=ballast.test/foreign

foreign_local() { # name size
  node_exec uml1 mkdir -p "$FOREIGN_DIR/$1" &&
    apply foreign_objects "$1" "$2" Filesystem "local: {path: $FOREIGN_DIR/$1}"
}

foreign_iscsi() { # name size [Filesystem|Block]
  local file=$FOREIGN_DIR/$1.img mode=${3:-Filesystem} id
  foreign_start_tgtd && node_exec control mkdir -p $FOREIGN_DIR && node_exec control truncate -s "${2%i}" "$file" || return 1
  [ "$mode" = Block ] || node_exec control mkfs.ext4 -q -E lazy_itable_init=0,lazy_journal_init=0 "$file" || return 1
  id=$(($(foreign_targets | tail -n 1) + 1))
  foreign_tgtadm --mode target --op new --tid $id --targetname "$FOREIGN_IQN:$1" &&
    foreign_tgtadm --mode logicalunit --op new --tid $id --lun 1 --backing-store "$file" &&
    foreign_tgtadm --mode target --op bind --tid $id --initiator-address ALL &&
    apply foreign_objects "$1" "$2" "$mode" "iscsi: {targetPortal: '$CONTROL_ADDRESS:3260', iqn: '$FOREIGN_IQN:$1', lun: 1}"
}

foreign_objects() { # name size mode source
  cat <<YAML
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: foreign-$1, labels: {$FOREIGN_LABEL: "true"}}
spec:
  storageClassName: foreign
  persistentVolumeReclaimPolicy: Retain
  accessModes: [${ACCESS:-ReadWriteOnce}]
  capacity: {storage: $2}
  volumeMode: $3
  claimRef: {namespace: $NS, name: $1}
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [uml1]}]}]}}
  $4
YAML
  CLASS=foreign csi_claim "$1" "$2" "volumeMode: $3"
}

foreign_tgtadm() { node_exec control tgtadm --lld iscsi "$@"; }
foreign_targets() { foreign_tgtadm --mode target --op show | sed -n 's/^Target \([0-9]*\):.*/\1/p'; }
# The daemon and its control socket belong to the control machine, and end with it.
foreign_start_tgtd() {
  foreign_targets >/dev/null 2>&1 && return
  node_exec control setsid --fork tgtd --foreground --iscsi "portal=$CONTROL_ADDRESS:3260" \
    </dev/null >>"$STATE/control/log/tgtd.log" 2>&1 && keep_trying 30 foreign_targets
}

# Succeeds once uml1 has logged out of the volume, or has unmounted it.
foreign_is_idle() { # name
  local found
  found=$(node_exec uml1 sh -c 'iscsiadm -m session; cat /proc/self/mountinfo') &&
    ! grep -E "($FOREIGN_IQN:|$FOREIGN_DIR/)$1 " <<<"$found"
}

# Covers every byte of an iSCSI volume. Of a local one, it covers each file's contents, inode and three times.
foreign_checksum() { # name
  if node_exec control test -e "$FOREIGN_DIR/$1.img"; then
    node_exec control cksum "$FOREIGN_DIR/$1.img"
  else
    # shellcheck disable=SC2016
    node_exec uml1 unshare --mount bash -ec 'set -o pipefail; mount --bind -o ro "$0" "$0"; cd "$0"
      { find . -printf "%p %i %U %G %m %A@ %T@ %C@\n"; tar --create --sparse --format=gnu .; } | cksum' "$FOREIGN_DIR/$1"
  fi
}

# Their claims must be gone.
foreign_remove() {
  local id
  kubectl delete pv -l $FOREIGN_LABEL --timeout=120s || return 1
  for id in $(foreign_targets 2>/dev/null); do foreign_tgtadm --mode target --op delete --force --tid "$id" || return 1; done
  node_exec uml1 rm -rf $FOREIGN_DIR && node_exec control rm -rf $FOREIGN_DIR
}
