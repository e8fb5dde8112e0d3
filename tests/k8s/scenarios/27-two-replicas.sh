#!/usr/bin/env bash
# The walkthrough's two-replica class under a writing MySQL. The leader's node loses power, and later the
# follower's. No I/O fails, no acknowledged row is lost, and the volume gets its second copy back by itself.
#
# cluster: nodes=3 uml=1
# minutes: 15
# covers: crates/client/ crates/operator/ crates/planner/ crates/replica/ examples/storagepoolclaim-sparse.yaml
# covers: examples/storageclass.yaml tests/k8s/workloads/mysql.sh
source "$K8S_LIB/scenario.sh"
source "$K8S_LIB/ballast.sh"
source "$K8S_LIB/csi.sh"
source "$K8S_DIR/workloads/clients.sh"

if [ -z "$UML_NODES" ] || ! conda_client >/dev/null; then
  skipped "two replicas" "needs a User-Mode Linux node and a conda client"
  exit
fi
readonly NS=two-replicas

node_of() { # leader|follower
  local leader
  leader=$(kubectl get cstorpool "$(volume_status mysql leader)" -o 'jsonpath={.spec.hostName}')
  if [ "$1" = leader ]; then echo "$leader"; else nodes_with "$volume" replica | tr ' ' '\n' | grep -vx "$leader"; fi
}
other_nodes() { tr ' ' '\n' <<<"$NODES" | grep -vx "$1" | xargs; }

check "the chart installs" install_ballast --set operator.replicaGracePeriod=30 --set csi.enabled=false
eventually 60 "a device on each node" devices_are_there 3
check "the walkthrough's pools and class" walkthrough_pools
eventually 120 "three pools are healthy" pools_are_healthy 3
kernel_log=$(($(node_exec uml1 dmesg | wc -l) + 1))
start_mysql openebs-sparse-sc
volume=$(volume_of mysql)

for role in leader follower; do
  eventually 120 "the volume tolerates a loss" tolerates_a_loss "$volume"
  node=$(node_of $role) first=$(rows mysql)
  target=$(kubectl -n "$SPACE" get pod "$(target_of mysql)" -o 'jsonpath={.spec.nodeName}')
  check "$node, with the $role, loses power" node_stop "$node"
  writes_continue "without the $role"
  eventually 300 "the other two nodes have a copy each" prints "$(other_nodes "$node")" nodes_with "$volume" replica
  echo "loss of the $role on $node, with the target on $target: the longest pause was $(longest_pause "$first")"
  check "$node boots" node_start "$node"
  eventually 240 "its pool holds the witness now" prints "$node" nodes_with "$volume" witness
  writes_continue "after its return"
done

verify_mysql "$kernel_log"
remove_walkthrough $NS
