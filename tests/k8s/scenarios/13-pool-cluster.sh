#!/usr/bin/env bash
# cStor 3.x manifests: mirrored and striped CStorPoolClusters, a CStorVolumePolicy and CSI volumes on them.
# The manifests are the examples, with this cluster's device names. An installed chart is reused.
#
# cluster: nodes=3 uml=1
# minutes: 15
# covers: crates/api/ crates/ndm/ crates/operator/ crates/planner/ crates/pool/ charts/ballast/crds/
# covers: charts/ballast/files/shared-crds.yaml examples/cstorpoolcluster-mirror.yaml
# covers: examples/cstorpoolcluster-stripe.yaml examples/csi-volume-policy.yaml
source "$K8S_LIB/scenario.sh"
source "$K8S_LIB/ballast.sh"
source "$K8S_LIB/csi.sh"

readonly EXAMPLES=$K8S_DIR/../../examples POOL_NODES=(node1 node2 node3) NS=pool-cluster
# The scenario adds its own sparse files. The examples call them a, b and c.
declare -rA FILE_NUMBER=([a]=101 [b]=102 [c]=103 [d]=104 [e]=105 [f]=106)

own() { kubectl --namespace "$SPACE" "$@"; }
file_of() { echo "/var/openebs/sparse/${FILE_NUMBER[$1]}-ndm-sparse.img"; } # letter
on_files() { # command...: runs it on every node, with the files as arguments
  local node letter files=()
  for letter in "${!FILE_NUMBER[@]}"; do files+=("$(file_of "$letter")"); done
  for node in "${POOL_NODES[@]}"; do node_exec "$node" "$@" "${files[@]}" || return 1; done
}
devices() { own get blockdevices -o json | jq '[.items[] | select(.spec.path | test("/10[1-6]-ndm-sparse"))]'; }
device() { # node letter
  jq -er --arg node "$1" --arg path "$(file_of "$2")" \
    '.[] | select(.spec.nodeAttributes.nodeName == $node and .spec.path == $path).metadata.name' "$SCRATCH/devices"
}
all_devices_are_free() {
  devices | jq -e 'map(.status) | length == 18 and all(.claimState == "Unclaimed" and .state == "Active" and .poolID == null)'
}
device_is_free() { prints Unclaimed own get blockdevice "$(device "$@")" -o 'jsonpath={.status.claimState}'; } # node letter
remove_devices() { on_files rm && jq -r '.[].metadata.name' "$SCRATCH/devices" | xargs kubectl -n "$SPACE" delete blockdevices; }

example() { # stripe|mirror
  local node letter script=''
  for node in "${POOL_NODES[@]}"; do
    for letter in a b c; do script+="s/blockdevice-$node-$letter/$(device "$node" $letter)/;"; done
  done
  sed "$script" "$EXAMPLES/cstorpoolcluster-$1.yaml"
}
edit() { # stripe|mirror operation path-below-pools [JSON]
  own patch cspc "cstor-$1" --type json --patch "[{\"op\": \"$2\", \"path\": \"/spec/pools/$3\", \"value\": ${4:-null}}]"
}
entry() { echo "{\"blockDeviceName\": \"$(device "$@")\"}"; } # node letter
reports() { # stripe|mirror "reason healthy/provisioned/desired"
  own get cspc "cstor-$1" -o json | jq -e --arg wanted "$2" \
    '.status | ., "\(.conditions[0].reason) \(.healthyInstances)/\(.provisionedInstances)/\(.desiredInstances)" == $wanted'
}
instance() { # stripe|mirror node filter
  own get cspi -l "openebs.io/cstor-pool-cluster=cstor-$1,kubernetes.io/hostname=$2" -o json | jq -er ".items[0] | $3"
}
set_rebuild_rate() { # node MiB/s
  local pool config
  pool=$(instance mirror "$1" .metadata.name) || return 1
  config=$(kubectl get csp "$pool" -o json | jq -c --arg rate "$2" \
    '.metadata.annotations["cas.openebs.io/config"] | fromjson + [{name: "RebuildMiBPerSecond", value: $rate}]') &&
    kubectl annotate csp "$pool" --overwrite "cas.openebs.io/config=$config"
}
has_rebuild_rate() { # node MiB/s
  own get pods -l "openebs.io/cstor-pool=$(instance mirror "$1" .metadata.name)" -o 'jsonpath={.items[*].spec.containers[0].args}' |
    grep -F "\"--rebuild-rate\",\"$2Mi\""
}
has_two_devices_of_space() { instance "$1" "$2" '.status.capacity.total | ., (rtrimstr("M") | tonumber > 3000)'; }
warns() { own get events --field-selector "involvedObject.name=cstor-$1,type=Warning" | grep -F "$2"; }
header() { own get "$@" | awk 'NR == 1 { $1 = $1; print }'; }
start_pod() { apply csi_pod "$1" "$1" && keep_trying 240 pod_is_ready $NS "$1"; } # claim
write_data() {
  start_pod "$1" && in_pod "$1" 'dd if=/dev/urandom of=/data/file bs=1M count=8; md5sum /data/file >/data/sum; sync'
}
data_is_intact() { in_pod "$1" 'dd if=/data/file iflag=direct bs=1M | md5sum | grep "$(cut -c-32 /data/sum)"'; }
stripe_class() { REPLICAS=1 csi_class cstor-stripe | sed 's/cstorPoolCluster: .*/cstorPoolCluster: cstor-stripe/'; }
nothing_is_left() {
  prints '' own get spc,csp,cspi,pods -o name -l 'openebs.io/cstor-pool-cluster in (cstor-stripe, cstor-mirror)' &&
    prints '' own get cspc cstor-stripe cstor-mirror --ignore-not-found
}

if [ "$CSI_POOL_COUNT" -lt 3 ] || [ -z "$UML_NODES" ]; then
  skipped "pool clusters" "they need three nodes and a User-Mode Linux node"
  exit
fi
installed=''
if ! helm status openebs --namespace "$SPACE" >/dev/null 2>&1; then
  check "the chart installs" install_ballast
  installed=1
fi
check "a namespace" fresh_namespace $NS
check "six more sparse files on each node" on_files truncate --size 2G
check "the node disk managers rescan" own delete pods -l component=ndm
eventually 120 "the devices are discovered" all_devices_are_free
devices >"$SCRATCH/devices"

check "the mirror example is accepted" apply example mirror
eventually 180 "three mirrored pools are online" reports mirror "Online 3/3/3"
expect "the columns of cspc" "NAME HEALTHYINSTANCES PROVISIONEDINSTANCES DESIREDINSTANCES AGE" header cspc
expect "the columns of cspi" "NAME HOSTNAME FREE CAPACITY READONLY PROVISIONEDREPLICAS HEALTHYREPLICAS STATUS AGE" header cspi
check "zero values are shown" instance mirror node1 '.status | .readOnly == false and .provisionedReplicas == 0'
check "the policy example is accepted" kubectl apply -f "$EXAMPLES/csi-volume-policy.yaml"
CLASS=cstor-csi-database check "a claim with the policy" apply csi_claim mirrored 1Gi
eventually 180 "the claim is bound" claim_is_bound mirrored
check "a pod writes to it" write_data mirrored
expect "the target has the policy's limit" 768Mi own get pod "$(target_of mirrored)" -o 'jsonpath={.spec.containers[0].resources.limits.memory}'
eventually 60 "the instance counts the replica" instance mirror node1 '.status.healthyReplicas == 1'

check "a pool gets its own rebuild rate" set_rebuild_rate node2 64
eventually 180 "its pod has that rate" has_rebuild_rate node2 64
check "compression is accepted" edit mirror add 0/poolConfig/compression '"lz4"'
eventually 30 "a Warning event says that it is ignored" warns mirror "compression is ignored"
check "a mirror leg is replaced" edit mirror replace 0/dataRaidGroups/0/blockDevices/0 "$(entry node1 d)"
eventually 300 "the old leg is wiped and released" device_is_free node1 b
check "a second mirror is added" edit mirror add 0/dataRaidGroups/- "{\"blockDevices\": [$(entry node1 b), $(entry node1 e)]}"
eventually 300 "the mirrored pool has grown" has_two_devices_of_space mirror node1
eventually 120 "the pools are online again" reports mirror "Online 3/3/3"
check "the pool has kept its rate" has_rebuild_rate node2 64
own get cspc,cspi -o wide
check "deletion is requested while in use" own delete cspc cstor-mirror --wait=false
eventually 60 "it waits for the volume" reports mirror "InUse 3/3/3"
check "the mirrored data is intact" data_is_intact mirrored
check "the volume is deleted" csi_delete_workloads
eventually 240 "the deletion completes" nothing_is_left

check "the stripe example is accepted" apply example stripe
eventually 180 "three striped pools are online" reports stripe "Online 3/3/3"
check "a class with one replica" apply stripe_class
CLASS=cstor-stripe check "a claim of that class" apply csi_claim striped 1Gi
check "a pod writes to the striped pool" write_data striped
holder=$(own get cvr -l "cstorvolume.openebs.io/name=$(volume_of striped)" -o json |
  jq -r '.items[0].metadata.annotations["cstorpool.openebs.io/hostname"]')
index=$((${holder#node} - 1))
check "a device is added to the stripe" edit stripe add "$index/dataRaidGroups/0/blockDevices/-" "$(entry "$holder" f)"
eventually 300 "the striped pool has grown" has_two_devices_of_space stripe "$holder"
check "a striped device is unlisted" edit stripe remove "$index/dataRaidGroups/0/blockDevices/0"
eventually 30 "the operator refuses that" warns stripe "cannot be removed"
check "the pool with the only replica is unlisted" edit stripe remove "$index"
eventually 300 "two pools remain" reports stripe "Online 2/2/2"
check "the data has moved intact" data_is_intact striped

check "the second volume is deleted" csi_delete_workloads
check "the striped pools are deleted" own delete cspc cstor-stripe --timeout=240s
eventually 60 "nothing is left" nothing_is_left
eventually 120 "all devices are wiped and free" all_devices_are_free
check "the sparse files are removed" remove_devices
check "the policy is deleted" kubectl delete -f "$EXAMPLES/csi-volume-policy.yaml"
check "the namespace and class are deleted" csi_delete_namespace
if [ -n "$installed" ]; then check "the chart uninstalls" uninstall_ballast; fi
