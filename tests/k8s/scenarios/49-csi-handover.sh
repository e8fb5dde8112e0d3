#!/usr/bin/env bash
# Targets are replaced under verifying writers, over iSCSI and NVMe/TCP, also when either target dies during the handover.
# A detached volume then changes to NVMe/TCP, and keeps its disk through an outage that outlasts its I/O timeout.
#
# cluster: nodes=3 uml=1
# minutes: 25
# covers: crates/client/ crates/csi/ crates/target/ crates/operator/src/volumes/
source "$K8S_LIB/scenario.sh"
source "$K8S_LIB/ballast.sh"
source "$K8S_LIB/csi.sh"
source "$K8S_LIB/csi-node.sh"
source "$K8S_DIR/workloads/lines.sh"

[ "$CSI_PROTOCOL" = iscsi ] || { skipped "handovers" "needs both protocols; run it without --protocol"; exit; }
NODE=uml1
readonly CLAIMS=(iscsi nvme pair)
declare -rA TARGETS=([iscsi]=1 [nvme]=1 [pair]=2)

workloads() {
  local claim
  csi_class "$NS-iscsi"
  csi_class "$NS-nvme" 'protocol: nvme'
  csi_class "$NS-pair" 'protocol: nvme' 'targetReplicas: "2"'
  for claim in "${CLAIMS[@]}"; do CLASS=$NS-$claim csi_claim "$claim" 1Gi && csi_pod "$claim" "$claim"; done
  cat <<YAML
---
apiVersion: storage.k8s.io/v1
kind: VolumeAttributesClass
metadata: {name: $NS}
driverName: $CSI_DRIVER
parameters: {protocol: nvme}
YAML
}
own() { kubectl -n "$SPACE" "$@"; }
deployment_of() { echo "deployment/$(volume_of "$1")-target"; }
target_pods() { own get pods -l "openebs.io/persistent-volume=$(volume_of "$1")" -o json; }
is_replaced() { # claim old-pod: the rollout has ended, and no pod is still terminating
  own rollout status "$(deployment_of "$1")" --timeout=5s &&
    target_pods "$1" | jq -e --argjson count "${TARGETS[$1]}" --arg old "$2" '[.items[].metadata.name] | length == $count and all(. != $old)'
}
check_handover() { # claim old-pod first-line description
  eventually 180 "$1: only new targets run" is_replaced "$1" "$2"
  lines_continue "$1" "after $4"
  [ "$1" = iscsi ] || eventually 60 "$1: it has two controllers, and none is left behind" has_two_paths "$1"
  echo "$1, $4: the longest pause was $(longest_line_pause "$1" "$3"), including the writer's sleep of 0.2 s"
}

ready_successor() { # claim old-pod
  target_pods "$1" | jq -er --arg old "$2" '.items[] | select(.status.containerStatuses[0].ready) | .metadata.name | select(. != $old)'
}
is_terminating() { own get pod "$1" -o json | jq -e .metadata.deletionTimestamp; }
# minReadySeconds holds the rollout until the successor is suspended. The handover then begins, but cannot end before the kill.
kill_during_handover() { # claim old-pod old|new
  local deployment new
  deployment=$(deployment_of "$1")
  own patch "$deployment" --patch '{"spec": {"minReadySeconds": 300}}' && own rollout restart "$deployment" &&
    keep_trying 120 ready_successor "$1" "$2" && new=$(ready_successor "$1" "$2") && kill_process_of "$new" SIGSTOP &&
    own patch "$deployment" --patch '{"spec": {"minReadySeconds": 0}}' && keep_trying 30 is_terminating "$2" || return 1
  sleep 1 # for the kubelet's SIGTERM
  if [ "$3" = old ]; then kill_process_of "$2" && kill_process_of "$new" SIGCONT; else kill_process_of "$new"; fi
}

change_is_pending() { volume_status iscsi message | grep -F 'changes to nvme when the volume is detached'; }
qualified_name() { own get cstorvolume "$(volume_of "$1")" -o 'jsonpath={.spec.iqn}'; }
read_fails() { on_node "dd if=/dev/$1 of=/dev/null bs=4096 count=1 iflag=direct 2>&1 | grep 'Input/output error'"; }
has_ext4() { on_node "dd if=/dev/$1 bs=4096 count=1 iflag=direct status=none | od -An -j1080 -N2 -tx1 | grep '53 ef'"; }

csi_begin csi-handover
check "the guest loads the NVMe modules" uml_load_nvme $NODE
check "three claims and their pods" apply workloads
for claim in "${CLAIMS[@]}"; do eventually 240 "$claim: the pod runs" pod_is_ready "$NS" "$claim"; done
for claim in nvme pair; do eventually 60 "$claim: it has two controllers" has_two_paths $claim; done
expect "only root can read the keys" 600 on_node 'stat -c %a /sys/class/nvme/*/dhchap_secret | sort -u'

for claim in "${CLAIMS[@]}"; do
  start_lines "$claim"
  old=$(target_of "$claim") first=$(lines_written "$claim")
  check "$claim: the target's pod template changes" own rollout restart "$(deployment_of "$claim")"
  check_handover "$claim" "$old" "$first" "a handover"
  for victim in old new; do
    [ "${TARGETS[$claim]}" = 1 ] || continue
    old=$(target_of "$claim") first=$(lines_written "$claim")
    check "$claim: the $victim target is killed during a handover" kill_during_handover "$claim" "$old" $victim
    check_handover "$claim" "$old" "$first" "the kill of the $victim target"
  done
  verify_lines "$claim"
done

volume=$(volume_of iscsi) old=$(target_of iscsi)
check "the iSCSI claim asks for NVMe" k patch pvc iscsi --patch "{\"spec\": {\"volumeAttributesClassName\": \"$NS\"}}"
eventually 60 "the change waits while it is attached" change_is_pending
check "its pod is deleted" k delete pod iscsi --timeout=120s
eventually 120 "the volume gets an NQN" prints "$NQN_PREFIX$volume" qualified_name iscsi
check "its iSCSI session is gone" has_no_login "$volume"
check "a new pod" apply csi_pod changed iscsi
eventually 240 "it runs" pod_is_ready "$NS" changed
eventually 60 "it has two controllers" has_two_paths iscsi
check "it has every line" in_pod changed "seq $(lines_written iscsi) | cmp - /data/lines"

eventually 60 "only the new target runs" is_replaced iscsi "$old"
disk=$(nvme_disk_of iscsi) target=$(target_of iscsi)
expect "no controller ever gives up" off on_node 'sort -u /sys/class/nvme/*/ctrl_loss_tmo'
check "the I/O timeout is shortened" set_nvme_timeout iscsi 1
check "the target hangs" kill_process_of "$target" SIGSTOP
check "a read fails instead of hanging" read_fails "$disk"
check "the target resumes" kill_process_of "$target" SIGCONT
eventually 90 "the same disk has its file system" has_ext4 "$disk"

check "the attributes class is deleted" kubectl delete volumeattributesclass "$NS" --wait=false
csi_end
