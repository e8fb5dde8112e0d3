#!/usr/bin/env bash
# A rolling upgrade from an earlier release, under a writing MySQL on two replicas and beside a volume of three.
# The upgraded install then moves to TLS under the same load.
# Build the release first: scripts/build-release.sh a9019dc. RELEASE selects another commit.
source "$K8S_LIB/scenario.sh"
source "$K8S_LIB/ballast.sh"
source "$K8S_LIB/csi.sh"
source "$K8S_DIR/workloads/clients.sh"
source "$K8S_DIR/workloads/lines.sh"

readonly NS=release-upgrade RELEASE=${RELEASE:-a9019dc}
readonly OLD=$K8S_DIR/../../target/releases/$RELEASE
if [ -z "$UML_NODES" ] || ! conda_client >/dev/null; then
  skipped "an upgrade" "needs a User-Mode Linux node and a conda client"
  exit
fi
[ -x "$OLD/ballast" ] || { skipped "an upgrade" "run scripts/build-release.sh $RELEASE first"; exit; }

load_release() { image_provide_ballast "$OLD/ballast" docker.io/library/ballast:release release && image_load release; }
all_pods_run() { # tag
  kubectl -n "$SPACE" get pods -o json | jq -e --arg tag "$1" '
    [.items[] | select(.status.phase != "Succeeded") | .status.containerStatuses[]? | select(.image | contains("ballast:"))
      | {name, image, ready}] | ., all(.ready and (.image | endswith(":" + $tag)))'
}
tls_mode() { kubectl -n "$SPACE" get secret ballast-tls-control -o json | jq -r '.data.mode | @base64d'; }
pools_refuse_plaintext() {
  local endpoint
  for endpoint in $(kubectl get cstorpools -o 'jsonpath={.items[*].status.endpoint}'); do
    { kubectl -n "$SPACE" exec deployment/openebs-provisioner -- ballast pool list --at "$endpoint" 2>&1 || true; } |
      grep 'client certificate is required' || return 1
  done
}
three_replicas() {
  pools_and_class cstor-pool 3 3 | sed '1,/^---/d'
  CLASS=cstor-pool csi_claim files 256Mi
  csi_pod files files
}

check "the release's image is loaded" load_release
CHART=$OLD/charts/ballast check "the release installs" install_ballast --set image.tag=release
eventually 60 "a device on each node" devices_are_there 3
check "the walkthrough's pools and class" walkthrough_pools
eventually 120 "three pools are healthy" pools_are_healthy 3
kernel_log=$(($(node_exec uml1 dmesg | wc -l) + 1))
start_mysql openebs-sparse-sc
check "a volume with three replicas" apply three_replicas
eventually 180 "its pod runs" pod_is_ready $NS files
start_lines files
eventually 60 "everything runs the release" all_pods_run release

first=$(rows mysql)
check "the chart is upgraded" install_ballast
eventually 600 "everything runs this version" all_pods_run test
writes_continue "after the upgrade"
eventually 120 "the two-replica volume has gained a witness" tolerates_a_loss "$(volume_of mysql)"
eventually 120 "the three-replica volume is healthy" tolerates_a_loss "$(volume_of files)"
echo "MySQL's longest pause during the upgrade was $(longest_pause "$first")"

expect "TLS stays off" off tls_mode
first=$(rows mysql)
check "TLS is enabled" helm upgrade openebs "$K8S_DIR/../../charts/ballast" --namespace "$SPACE" --reuse-values \
  --set tls.enabled=true --set tls.propagationSeconds=100
eventually 600 "it becomes required" prints required tls_mode
eventually 150 "every pool refuses plaintext" pools_refuse_plaintext
writes_continue "over TLS"
eventually 120 "the two-replica volume is healthy" tolerates_a_loss "$(volume_of mysql)"
echo "MySQL's longest pause during the move to TLS was $(longest_pause "$first")"

verify_lines files
check "its pod is deleted" k delete pod files
verify_mysql "$kernel_log"
check "its class is deleted" kubectl delete storageclass cstor-pool
remove_walkthrough $NS
