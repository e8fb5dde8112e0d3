#!/usr/bin/env bash
# A rolling upgrade from an earlier release, under a writing MySQL on two replicas and beside a volume of three.
# Build the release first: scripts/build-release.sh a9019dc. RELEASE selects another commit.
source "$K8S_LIB/scenario.sh"
source "$K8S_LIB/ballast.sh"
source "$K8S_LIB/csi.sh"
source "$K8S_DIR/workloads/clients.sh"

readonly NS=release-upgrade RELEASE=${RELEASE:-a9019dc}
readonly OLD=$K8S_DIR/../../target/releases/$RELEASE
[ -n "$UML_NODES" ] && conda_client >/dev/null || { skipped "an upgrade" "needs a User-Mode Linux node and a conda client"; exit; }
[ -x "$OLD/ballast" ] || { skipped "an upgrade" "run scripts/build-release.sh $RELEASE first"; exit; }

load_release() { image_provide_ballast "$OLD/ballast" docker.io/library/ballast:release release && image_load release; }
all_pods_run() { # tag
  kubectl -n "$SPACE" get pods -o json | jq -e --arg tag "$1" '
    [.items[] | select(.status.phase != "Succeeded") | .status.containerStatuses[]? | select(.image | contains("ballast:"))
      | {name, image, ready}] | ., all(.ready and (.image | endswith(":" + $tag)))'
}
three_replicas() {
  pools_and_class cstor-pool 3 3 | sed '1,/^---/d'
  CLASS=cstor-pool csi_claim files 256Mi
  csi_pod files files
}
# Appends synced lines until /tmp/enough exists, and prints how many.
# shellcheck disable=SC2016 # the pod's shell expands it
write_lines() { in_pod files 'n=0; until [ -e /tmp/enough ]; do n=$((n + 1)); echo $n >>/data/lines; sync /data/lines; sleep 0.3; done; echo $n'; }

check "the release's image is loaded" load_release
CHART=$OLD/charts/ballast check "the release installs" install_ballast --set image.tag=release
eventually 60 "a device on each node" devices_are_there 3
check "the walkthrough's pools and class" walkthrough_pools
eventually 120 "three pools are healthy" pools_are_healthy 3
kernel_log=$(($(node_exec uml1 dmesg | wc -l) + 1))
start_mysql openebs-sparse-sc
check "a volume with three replicas" apply three_replicas
eventually 180 "its pod runs" pod_is_ready $NS files
write_lines >"$SCRATCH/lines" &
lines=$!
eventually 60 "everything runs the release" all_pods_run release

first=$(rows mysql)
check "the chart is upgraded" install_ballast
eventually 600 "everything runs this version" all_pods_run test
writes_continue "after the upgrade"
eventually 120 "the two-replica volume has gained a witness" tolerates_a_loss "$(volume_of mysql)"
eventually 120 "the three-replica volume is healthy" tolerates_a_loss "$(volume_of files)"
echo "MySQL's longest pause during the upgrade was $(longest_pause "$first")"

check "the second writer stops" in_pod files 'touch /tmp/enough'
wait $lines
check "all its $(cat "$SCRATCH/lines") lines are on the volume" \
  in_pod files "seq $(cat "$SCRATCH/lines") >/tmp/lines; dd if=/data/lines iflag=direct bs=1M | cmp - /tmp/lines"
check "its pod is deleted" k delete pod files
verify_mysql "$kernel_log"
check "its class is deleted" kubectl delete storageclass cstor-pool
remove_walkthrough $NS
