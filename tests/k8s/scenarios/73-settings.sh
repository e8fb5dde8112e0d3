#!/usr/bin/env bash
# Settings as people type them, the bounds on a claim, CHAP with and without its Secret, I/O limits,
# and a standby target with the leader on its node.
#
# cluster: nodes=3 uml=1
# minutes: 15
# covers: crates/api/ crates/input/ crates/operator/ crates/target/ crates/csi/src/provisioner/
source "$K8S_LIB/scenario.sh"
source "$K8S_LIB/ballast.sh"
source "$K8S_LIB/csi.sh"
source "$K8S_DIR/workloads/lines.sh"

[ -n "$UML_NODES" ] || { skipped "settings" "no User-Mode Linux node"; exit; }
readonly NS=settings PASSWORD=twelve-or-more-bytes

class_and_claim() { # name size [{name, value} setting...]
  in_tree_class "$1" "${@:3}"
  CLASS=$1 csi_claim "$1" "$2"
}
objects() {
  class_and_claim lowercase 64Mi '{name: replicaCount, value: 1}' '{name: fsType, value: " XFS"}'
  class_and_claim misspelt 1Ti '{name: ReplicasCount, value: "1"}'
  class_and_claim quantity 64Mi '{name: TargetResourceLimits, value: "memory: 1GB"}'
  class_and_claim disabled 64Mi '{name: FSType, value: xfs, enabled: "false"}'
  class_and_claim unitless 20
  class_and_claim standby 256Mi '{name: TargetReplicas, value: "2"}' '{name: CHAPSecret, value: chap}' \
    "{name: TargetNodeSelector, value: 'ballast.test/kind: machine'}" '{name: maxIops, value: 2000}'
  in_tree_class parameters
  echo 'parameters: {fsType: xfs}'
  CLASS=parameters csi_claim parameters 64Mi
  CLASS=standby csi_claim weaker 64Mi | sed 's/^metadata: {/&annotations: {cas.openebs.io\/config: "[{name: ChapSecret, value: none}]"}, /'
  CLASS=standby csi_claim faster 64Mi | sed 's/^metadata: {/&annotations: {cas.openebs.io\/config: "[{name: MaxIOPS, value: 2001}]"}, /'
}
untyped_pools() { pools_and_class "$CSI_POOLS" 3 3 | sed -e '/^---/,$d' -e 's/type: sparse, //'; }
has_warning() { k get events --field-selector "involvedObject.name=$1,type=Warning" -o 'jsonpath={.items[*].message}' | grep -E "$2"; }
volume_field() { kubectl -n "$SPACE" get cstorvolume "$(volume_of "$1")" -o "jsonpath={.spec.$2}"; }
file_system_of() { kubectl get pv "$(volume_of "$1")" -o 'jsonpath={.spec.iscsi.fsType}'; }
logs_in() { node_exec node1 timeout 20 iscsi-inq "iscsi://$1$(volume_field standby targetPortal)/$(volume_field standby iqn)/0"; } # [user%password@]
nobody_logs_in() { ! logs_in '' && ! logs_in "user%$PASSWORD@"; }
targets() { echo "openebs.io/target=cstor-target,openebs.io/persistent-volume=$(volume_of standby)"; }
target_pods() { kubectl -n "$SPACE" get pods -l "$(targets)" -o json; }
target_reports() { kubectl -n "$SPACE" logs -l "$(targets)" --tail=5 | grep -F "$1"; }
serving_node() {
  local address node
  while read -r address node; do
    if node_exec "$node" curl --silent "http://$address:9500/metrics" | grep -qE '^ballast_volume_sessions.* 1$'; then echo "$node"; fi
  done < <(target_pods | jq -r '.items[] | "\(.status.podIP) \(.spec.nodeName)"')
}
both_targets_have_iops() { [ "$(kubectl -n "$SPACE" logs -l "$(targets)" --tail=-1 --prefix | grep "I/O limits set.*iops.*$1" | cut -d' ' -f1 | sort -u | wc -l)" = 2 ]; }
set_iops() {
  local volume config
  volume=cstorvolume/$(volume_of standby)
  config=$(kubectl -n "$SPACE" get "$volume" -o json |
    jq -c --arg iops "$1" '.metadata.annotations["cas.openebs.io/config"] | fromjson | map(select(.name == "MaxIOPS").value = $iops)')
  kubectl -n "$SPACE" annotate --overwrite "$volume" "cas.openebs.io/config=$config"
}
target_runs() { target_pods | jq -c '[.items[] | [.metadata.name, .status.containerStatuses[0].restartCount]] | sort'; }
leader_is_beside_target() {
  local pool node
  pool=$(kubectl -n "$SPACE" get cstorvolume "$(volume_of standby)" -o 'jsonpath={.status.leader}')
  node=$(kubectl get cstorpool "$pool" -o 'jsonpath={.metadata.labels.kubernetes\.io/hostname}')
  [ -n "$node" ] && [ "$node" = "$(serving_node)" ]
}

check "the chart installs" install_ballast --set csi.enabled=false --set snapshotController.enabled=false
eventually 60 "a device on each node" devices_are_there 3
check "a pool claim without a type is accepted" apply untyped_pools
eventually 120 "it gets sparse pools" pools_are_healthy 3
check "a namespace" fresh_namespace $NS
check "classes and claims" apply objects
for claim in lowercase misspelt parameters disabled standby; do eventually 120 "the claim $claim is bound" claim_is_bound $claim; done
expect "a name in lower case counts" 1 volume_field lowercase replicationFactor
expect "so does a value in upper case" xfs file_system_of lowercase
expect "so does a parameter" xfs file_system_of parameters
expect "a disabled setting does not" ext4 file_system_of disabled
eventually 30 "a size without a unit gets a suggestion" has_warning unitless 'did you mean 20Gi'
eventually 30 "a misspelt name gets the nearest known one" has_warning misspelt 'ReplicasCount.*ReplicaCount'
eventually 30 "a claim larger than its pools gets a warning" has_warning misspelt 'asks for 1T'
eventually 30 "a bad quantity is named with its setting" has_warning quantity 'TargetResourceLimits.*1GB'
eventually 30 "a claim cannot remove CHAP" has_warning weaker 'cannot change the CHAP secret'
eventually 30 "nor raise an I/O limit" has_warning faster 'MaxIOPS.*may only lower'
check "those claims are deleted" k delete pvc lowercase misspelt parameters disabled unitless quantity weaker faster

eventually 90 "the target reports its missing Secret" target_reports 'CHAP accounts'
check "nobody logs in" nobody_logs_in
check "the Secret is created" kubectl -n "$SPACE" create secret generic chap --type kubernetes.io/iscsi-chap \
  --from-literal node.session.auth.username=user --from-literal node.session.auth.password=$PASSWORD
check "the targets are restarted" kubectl -n "$SPACE" delete pods -l "$(targets)"
eventually 120 "two targets are ready" pods_are_ready "$SPACE" "$(targets)" 2
eventually 30 "the account logs in" logs_in "user%$PASSWORD@"
check "no login without it" eval '! logs_in ""'
check "nor with a wrong password" eval '! logs_in user%wrong-password-here@'

check "a pod" apply csi_pod writer standby
eventually 180 "the kubelet logs in with CHAP" pod_is_ready $NS writer
start_lines writer
runs=$(target_runs)
check "the I/O limit is changed" set_iops 1500
eventually 150 "both targets apply it" both_targets_have_iops 1500
expect "without a restart" "$runs" target_runs
eventually 150 "the leader is on the serving target's node" leader_is_beside_target
node=$(serving_node)
check "$node, with the serving target, loses power" node_stop "$node"
lines_continue writer "through the standby"
echo "the pause was $(longest_line_pause writer)"
check "$node boots" node_start "$node"
verify_lines writer

check "the application is deleted" kubectl delete namespace $NS --timeout=180s
eventually 180 "nothing is left of its volumes" nothing_is_left_of_volumes
eventually 120 "their blocks are free" pools_are_empty
check "the classes are deleted" csi_delete_classes
check "the pools and the Secret are deleted" kubectl -n "$SPACE" delete "storagepoolclaim/$CSI_POOLS" secret/chap --timeout=120s
eventually 90 "the devices are free" devices_are_free
check "the chart uninstalls" uninstall_ballast
