#!/usr/bin/env bash
# A node loses its kubelet while its pods keep writing, and their volumes are force-detached and
# mounted on another node. No later write from the first node lands: not through the same target, a
# restarted target or a standby, and not when the volumes return to that node.
#
# cluster: nodes=3 uml=2
# minutes: 15
# covers: crates/client/ crates/csi/ crates/target/ crates/operator/src/attachments.rs crates/operator/src/volumes/
source "$K8S_LIB/scenario.sh"
source "$K8S_LIB/ballast.sh"
source "$K8S_LIB/csi.sh"
source "$K8S_LIB/csi-node.sh"

if [[ $UML_NODES != *uml2* ]]; then
  skipped "fencing" "needs two User-Mode Linux nodes"
  exit
fi
NODE=uml2
readonly CLAIMS=(single standby) TAINT=node.kubernetes.io/out-of-service=nodeshutdown:NoExecute

# Overwrites one block in place, so that a late write is visible without its metadata. It also
# creates files, which fsck would notice. Each acknowledged number goes to the container's log.
# shellcheck disable=SC2016
readonly WRITER='i=0; while sleep 0.5; do i=$((i + 1)); echo $i >/data/old-$i
  echo $i | dd of=/data/counter bs=4096 oflag=direct conv=sync,notrunc,fsync 2>/dev/null && echo acknowledged $i; done'
writer_pod() { # claim
  csi_pod "old-$1" "$1" | kubectl create --dry-run=client -o json -f - |
    jq --arg script "$WRITER" '.spec.containers[0].command = ["sh", "-c", $script]'
}
pod_on() { NODE=$1 csi_pod "${@:2}"; } # node name claim
acknowledged() { on_node "grep -ho 'acknowledged.*' /var/log/pods/${NS}_old-$1_*/main/0.log" | awk 'END { print $2 }'; }
has_written_past() { [ "$(acknowledged "$1")" -gt "$2" ]; } # claim number
counter_in() { in_pod "$1" 'dd if=/data/counter bs=4096 count=1 iflag=direct 2>/dev/null | head -n 1'; }

# The write that was in flight at the detach may have landed without being acknowledged.
has_every_acknowledged_write() { # claim
  local found last
  found=$(counter_in "new-$1") && last=$(acknowledged "$1") || return 1
  echo "on the volume: $found, acknowledged: $last"
  [ "$found" = "$last" ] || [ "$found" = $((last + 1)) ]
}
write_marker() { in_pod "$1" "echo $2 | dd of=/data/counter bs=4096 oflag=direct conv=sync,notrunc,fsync"; }
write_files() { in_pod "$1" 'cd /data; head -c 200000 /dev/urandom | tee new-1 new-2 >new-3; md5sum new-* >sums; sync -f .'; }

check_fence() { # claim description
  eventually 90 "$1: $2 refuses the old node's login" refusals_exceed "$1" "$(refusals "$1")"
  expect "$1: no late write has landed" fenced counter_in "new-$1"
  expect "$1: none was acknowledged" "${last_write[$1]}" acknowledged "$1"
}

# Both targets are Ready, but only one has brought the volume online.
serving_target() { # claim
  local pod
  for pod in $(kubectl -n "$SPACE" get pods -l "openebs.io/persistent-volume=$(volume_of "$1")" -o name); do
    if [[ $(kubectl -n "$SPACE" logs "$pod") == *state=Online* ]]; then echo "${pod#pod/}" && return; fi
  done
  return 1
}
target_is_not() { local now && now=$(serving_target "$1") && [ "$now" != "$2" ]; } # claim pod

# A frozen ext4 file system is as consistent on disk as an unmounted one.
fsck_is_clean() { # node claim
  local NODE=$1 staging
  staging=$(staging_of "$2")
  on_node "fsfreeze -f $staging; trap 'fsfreeze -u $staging' EXIT; e2fsck -fn /dev/$(disk_of "$2")"
}
restore_node() {
  signal_plugin CONT || true
  kubectl taint node $NODE "$TAINT-" 2>/dev/null || true
  service_start $NODE kubelet
}

csi_begin csi-fencing
before_exit restore_node
declare -A last_write
check "a class with a standby target" apply csi_class "$NS-standby" 'targetReplicas: "2"'
check "single: a claim" apply csi_claim single 1Gi
CLASS=$NS-standby check "standby: a claim" apply csi_claim standby 1Gi
for claim in "${CLAIMS[@]}"; do check "$claim: a writer on $NODE" apply writer_pod "$claim"; done
for claim in "${CLAIMS[@]}"; do
  eventually 240 "$claim: the writer runs" pod_is_ready "$NS" "old-$claim"
  eventually 60 "$claim: it writes" has_written_past "$claim" 2
  check "$claim: its writes will stay queued while it is disconnected" keep_writes_queued "$claim"
done

check "$NODE loses its kubelet" service_stop $NODE kubelet
check "its node plugin is stopped, so that only the target fences" signal_plugin STOP
eventually 120 "the node is reported lost" node_is_lost $NODE
for claim in "${CLAIMS[@]}"; do
  eventually 60 "$claim: the pod still writes" has_written_past "$claim" "$(acknowledged "$claim")"
done
check "the volumes are force-detached" kubectl taint node $NODE $TAINT
check "the pod objects are removed" k delete pods --all --force --grace-period=0
for claim in "${CLAIMS[@]}"; do check "$claim: a pod on uml1" apply pod_on uml1 "new-$claim" "$claim"; done
for claim in "${CLAIMS[@]}"; do
  eventually 240 "$claim: it runs" pod_is_ready "$NS" "new-$claim"
  check "$claim: it sees every acknowledged write" has_every_acknowledged_write "$claim"
  last_write[$claim]=$(acknowledged "$claim")
  check "$claim: it overwrites the old pod's block" write_marker "new-$claim" fenced
  check_fence "$claim" "the target"
done

check "single: the target is killed" kill_process_of "$(target_of single)"
check "single: the new node writes through the restarted target" write_files new-single
check_fence single "the restarted target"

active=$(serving_target standby)
check "standby: the serving target is killed" kill_process_of "$active"
check "standby: its pod is deleted" kubectl -n "$SPACE" delete pod "$active"
eventually 90 "standby: another target serves" target_is_not standby "$active"
check "standby: the new node writes through it" write_files new-standby
check_fence standby "the standby"
for claim in "${CLAIMS[@]}"; do check "$claim: fsck is clean" fsck_is_clean uml1 "$claim"; done

check "the old node's plugin resumes" signal_plugin CONT
for claim in "${CLAIMS[@]}"; do
  eventually 120 "$claim: it sweeps the revoked session" has_no_login "$(volume_of "$claim")"
done

# The old pods and their dead mounts are still on the node when the volumes come back.
check "the pods on uml1 are deleted" k delete pods --all
for claim in "${CLAIMS[@]}"; do check "$claim: a new pod for $NODE" apply csi_pod "back-$claim" "$claim" "nodeName: $NODE" 'tolerations: [{operator: Exists}]'; done
check "the kubelet returns" restore_node
for claim in "${CLAIMS[@]}"; do
  eventually 300 "$claim: the pod runs on $NODE" pod_is_ready "$NS" "back-$claim"
  expect "$claim: no stale write was replayed" fenced counter_in "back-$claim"
  check "$claim: the other node's files are intact" in_pod "back-$claim" 'cd /data; md5sum -c sums; touch back'
  check "$claim: fsck is still clean" fsck_is_clean $NODE "$claim"
done
csi_end
