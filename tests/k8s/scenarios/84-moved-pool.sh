#!/usr/bin/env bash
# A sparse pool moves to another node with the command that its CStorPoolCluster suggests, and is wiped there when it is deleted.
#
# cluster: nodes=3 uml=1
# minutes: 15
# covers: crates/ndm/ crates/operator/src/pools/
source "$K8S_LIB/scenario.sh"
source "$K8S_LIB/ballast.sh"

readonly FILE=/var/openebs/sparse/120-ndm-sparse.img
k() { kubectl -n "$SPACE" "$@"; }
rescan() { k delete pods -l component=ndm --field-selector "spec.nodeName=$1"; }
device_on() { # node field
  k get blockdevices -o json |
    jq -er --arg node "$1" --arg path $FILE ".items[] | select(.spec.nodeAttributes.nodeName == \$node and .spec.path == \$path) | $2"
}
pool_cluster_on() { # node device
  kubectl apply -f - <<YAML
apiVersion: cstor.openebs.io/v1
kind: CStorPoolCluster
metadata: {name: moved, namespace: $SPACE}
spec:
  pools:
  - nodeSelector: {kubernetes.io/hostname: $1}
    dataRaidGroups: [{blockDevices: [{blockDeviceName: $2}]}]
    poolConfig: {dataRaidGroupType: stripe}
YAML
}
online() { k wait cspc/moved --for=condition=Ready --timeout=180s; }
# shellcheck disable=SC2016
suggested() { k get cspc moved -o 'jsonpath={.status.conditions[0].message}' | grep -o '`kubectl patch [^`]*`' | tr -d '`' | grep .; }
pool_id() { kubectl get csp -o 'jsonpath={.items[0].status.poolID}'; }
move_file() {
  k delete pods -l app=cstor-pool &&
    cp --sparse=always "$STATE/node1/disk$FILE" "$STATE/node2/disk$FILE"
}
remove_file() { node_exec "$1" rm $FILE && k delete blockdevice "$2" && kubectl delete disk "$2"; }

check "the chart installs" install_ballast
check "a sparse file" node_exec node1 truncate --size 2G $FILE
check "a rescan" rescan node1
eventually 120 "it is found" device_on node1 .metadata.name
old=$(device_on node1 .metadata.name)
check "a pool" pool_cluster_on node1 "$old"
check "it is online" online
id=$(pool_id)

check "its node is cordoned" kubectl cordon node1
check "the pool stops, and its file is copied" move_file
check "a rescan on the other node" rescan node2
eventually 120 "the copy is found with its label" prints "$id" device_on node2 .status.poolID
new=$(device_on node2 .metadata.name)
check "the new BlockDevice is listed" pool_cluster_on node2 "$new"
eventually 60 "the refusal has a command" suggested
check "only the nodeSelector is edited" pool_cluster_on node2 "$old"
eventually 60 "that is refused" prints InvalidSpec k get cspc moved -o 'jsonpath={.status.conditions[0].reason}'
check "the suggested command runs" bash -c "$(suggested)"
eventually 120 "the pool claims the moved file" prints Claimed device_on node2 .status.claimState
check "the pool is online again" online
expect "it is the same pool" "$id" pool_id
check "the old node is uncordoned" kubectl uncordon node1

check "the pool is deleted" k delete cspc moved --timeout=120s
eventually 120 "both files are wiped" devices_are_free
check "the original is removed" remove_file node1 "$old"
check "the copy is removed" remove_file node2 "$new"
check "the chart uninstalls" uninstall_ballast
