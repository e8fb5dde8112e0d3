#!/usr/bin/env bash
# Pools of `type: disk` on loop devices inside the guest. Foreign disks are refused, and a mirror keeps
# serving while one of its disks fails and is replaced.
#
# cluster: nodes=3 uml=1 alone
# minutes: 15
# covers: crates/ndm/ crates/pool/ crates/operator/src/pools/ charts/ballast/templates/ndm.yaml
# covers: charts/ballast/templates/ndm-config.yaml
source "$K8S_LIB/scenario.sh"
source "$K8S_LIB/ballast.sh"
source "$K8S_LIB/csi.sh"
source "$K8S_DIR/workloads/lines.sh"

[ -n "$UML_NODES" ] || { skipped "pools on disks" "no User-Mode Linux node"; exit; }
# The dot is not allowed in the name of a Service.
readonly NS=disks CLAIM=ssd.mirror

guest() { node_exec uml1 sh -ec "$1"; }
device() { # loop number
  kubectl -n "$SPACE" get blockdevices -o json | jq -e --arg path "/dev/loop$1" '.items[] | select(.spec.path == $path)'
}
device_name() { device "$1" | jq -r .metadata.name; }
pool_claim() { # name layout loop-number...
  local number
  cat <<YAML
apiVersion: openebs.io/v1alpha1
kind: StoragePoolClaim
metadata: {name: $1}
spec:
  type: disk
  poolSpec: {poolType: $2}
  blockDevices:
    blockDeviceList: [$(for number in "${@:3}"; do printf '%s, ' "$(device_name "$number")"; done)]
YAML
}
workload() {
  pools_and_class $CLAIM 1 1 | sed '1,/^---/d'
  CLASS=$CLAIM csi_claim data 256Mi
  csi_pod writer data
}
claim_says() { kubectl get storagepoolclaim "$1" -o 'jsonpath={.status.conditions[*].message}' | grep -F "$2"; }
mirror() { kubectl get cstorpools -l openebs.io/storage-pool-claim=$CLAIM -o json | jq -e '.items[0]'; }
mirror_is() { mirror | jq -e --arg phase "$1" '.status | ., .phase == $phase'; }
mirror_has() { prints "$1" jq -r '[.spec.group[].blockDevice[].deviceID] | sort | join(" ")' <(mirror); }
# The pool restarts once more to release the old disk. If a leg fails meanwhile, it waits for an administrator.
runs_without_old_disk() {
  kubectl -n "$SPACE" get pods -l app=cstor-pool -o json | jq -e '.items | length == 1 and all(
    .metadata.deletionTimestamp == null and .status.containerStatuses[0].ready and (.spec | tostring | contains("--leaving") | not))'
}
follow_advice() { # loop number
  local advice
  # shellcheck disable=SC2016 # backquotes enclose the command in the message
  advice=$(device "$1" | jq -r .status.message | sed -n 's/.*`\(.*\)`.*/\1/p')
  [ -n "$advice" ] && guest "${advice//DEVICE//dev/loop$1}"
}

# shellcheck disable=SC2016 # the guest's shell expands it
check "five loop devices are created" guest 'for n in 1 2 3 4 5; do truncate -s 1G /var/disk$n; losetup /dev/loop$n /var/disk$n; done'
check "one gets ext4" guest 'mkfs.ext4 -q /dev/loop4'
check "one gets a VMFS signature" guest 'printf "\015\320\001\300" | dd of=/dev/loop5 bs=1M seek=1 conv=fsync'
POOLS_ON_UML=1 check "the chart installs" install_ballast --set csi.enabled=false --set snapshotController.enabled=false \
  --set 'ndm.nodeSelector.ballast\.test/kind=uml' --set-string ndm.sparse.count=0 \
  --set ndm.filters.includePaths=/dev/loop --set ndm.filters.excludePaths=
eventually 120 "the devices are found" devices_are_there 5

check "a claim lists the foreign disks" apply pool_claim foreign striped 4 5
eventually 60 "ext4 is refused" claim_says foreign ext4
eventually 60 "VMFS is refused" claim_says foreign VMFS
expect "no pool is created" '' kubectl get cstorpools -o name
check "the advice for the ext4 disk is followed" follow_advice 4
eventually 240 "it becomes a pool" pools_are_healthy 1
check "udev can still lock the disk" guest 'flock --shared --nonblock /dev/loop4 true'
check "nobody else can open it exclusively" guest '! mkfs.ext4 -q -n /dev/loop4 </dev/null'
expect "the VMFS disk is untouched" VMFS_volume_member guest 'blkid -p -o value -s TYPE /dev/loop5'
check "that claim is deleted" kubectl delete storagepoolclaim foreign --timeout=120s

check "a mirrored claim" apply pool_claim $CLAIM mirrored 1 2
eventually 240 "its pool is healthy" mirror_is Healthy
check "a namespace" fresh_namespace $NS
check "a volume with one replica, and a pod" apply workload
eventually 240 "the pod runs" pod_is_ready $NS writer
start_lines writer
replacement=$(pool_claim $CLAIM mirrored 2 3)
check "one disk fails" guest 'truncate -s 0 /var/disk1; losetup --set-capacity /dev/loop1'
lines_continue writer "on the other disk"
eventually 90 "the pool is degraded" mirror_is Degraded
check "the claim lists a new disk in its place" apply echo "$replacement"
eventually 400 "the mirror has the new disk" mirror_has '/dev/loop2 /dev/loop3'
eventually 180 "the pool has released the old disk" runs_without_old_disk
eventually 120 "it is healthy" mirror_is Healthy
lines_continue writer "on both disks"
check "the other original disk fails" guest 'truncate -s 0 /var/disk2; losetup --set-capacity /dev/loop2'
lines_continue writer "on the new disk alone"
verify_lines writer

check "the application is deleted" kubectl delete namespace $NS --timeout=180s
eventually 120 "nothing is left of its volume" nothing_is_left_of_volumes
check "the class and the pool are deleted" kubectl delete storageclass/$CLAIM storagepoolclaim/$CLAIM --timeout=120s
# shellcheck disable=SC2016
check "the loop devices are removed" guest 'for n in 1 2 3 4 5; do losetup --detach /dev/loop$n; rm /var/disk$n; done'
check "the chart is told to ignore the failed disks" helm upgrade openebs "$K8S_DIR/../../charts/ballast" --namespace "$SPACE" \
  --reuse-values --set uninstall.force=true
check "it uninstalls" uninstall_ballast
