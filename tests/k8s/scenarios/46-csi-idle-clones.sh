#!/usr/bin/env bash
# A detached volume loses its target. Without one it is cloned and expanded, and its clones spread over the pools.
# Each volume has its data when it is attached again.
#
# cluster: nodes=3 uml=1
# minutes: 15
# covers: crates/csi/src/controller/ crates/operator/src/volumes/ crates/operator/src/layout.rs
source "$K8S_LIB/scenario.sh"
source "$K8S_LIB/ballast.sh"
source "$K8S_LIB/csi.sh"

PATH=$SCRATCH:$PATH
export REPLICAS=1
readonly CLONES=(one two three)

no_target_runs() { pods_are_gone "$SPACE" openebs.io/target=cstor-target; }
pools_of_clones() {
  local claim
  for claim in "${CLONES[@]}"; do
    kubectl -n "$SPACE" get cstorvolumereplicas -l "cstorvolume.openebs.io/name=$(volume_of "$claim")" -o json
  done | jq -sc '[.[].items[].spec.poolID] | group_by(.) | map(length)'
}

ln -s "$STATE/ballast-program" "$SCRATCH/kubectl-ballast"
csi_begin csi-idle --set operator.idleTargetTimeout=15
check "a class that spreads clones" apply csi_class "$NS-spread" 'spreadClones: "true"'
CLASS=$NS-spread
check "a claim and a pod" eval 'apply csi_claim image 1Gi && apply csi_pod image image'
eventually 180 "the pod runs" pod_is_ready "$NS" image
check "it writes" in_pod image 'cd /data; head -c 8388608 /dev/urandom >file; md5sum file >sum; sync'
check "it is deleted" k delete pod image
eventually 120 "the target stops" no_target_runs
check "the volume stays healthy" volume_is_healthy image
check "the plugin reports no fault" kubectl ballast status

for claim in "${CLONES[@]}"; do check "clone $claim" apply csi_claim "$claim" 1Gi "$(from_claim image)"; done
for claim in "${CLONES[@]}"; do eventually 120 "$claim is bound" claim_is_bound "$claim"; done
check "the origin is expanded" expand_claim image 2Gi
eventually 120 "its volume has the new size" prints 2Gi volume_status image capacity
eventually 300 "each pool has one clone" prints '[1,1,1]' pools_of_clones
eventually 120 "no target runs" no_target_runs

for claim in image "${CLONES[@]}"; do
  check "a pod for $claim" apply csi_pod "$claim" "$claim"
  eventually 180 "it runs" pod_is_ready "$NS" "$claim"
  check "it has the data" in_pod "$claim" 'cd /data; md5sum -c sum'
done
check "the origin's file system has grown" file_system_exceeds image 1800
csi_end
