#!/usr/bin/env bash
# `kubectl ballast self-test` passes, leaves nothing behind after a failure or a kill, and disturbs no other volume.
#
# cluster: nodes=3 uml=1
# minutes: 15
# covers: crates/kubectl/src/self_test/ crates/mover/src/probe.rs crates/operator/src/volumes/locality.rs
source "$K8S_LIB/scenario.sh"
source "$K8S_LIB/ballast.sh"
source "$K8S_LIB/csi.sh"

if [ "$CSI_REPLICAS" != 3 ]; then
  skipped "the self-test" "needs three pool nodes"
  exit
fi
readonly PLUGINS=$SCRATCH/plugins REPORT=$SCRATCH/report
PATH=$PLUGINS:$PATH

install_plugin() { mkdir "$PLUGINS" && cp "$STATE/ballast-program" "$PLUGINS/kubectl-ballast"; }
self_test() { kubectl ballast self-test --class "$NS" "$@" >"$REPORT"; }
passes() {
  self_test --node uml1 || { cat "$REPORT"; return 1; }
  [ "$(grep -cE ' ok +[0-9]+[sm] ' "$REPORT")" = 6 ] && grep -E '^All [0-9]{4,} writes were read back intact' "$REPORT"
}
fails_and_says_why() {
  ! self_test --node nowhere --timeout 40s -o json &&
    jq -e '., ([.steps[].result] == ["failed", "ok"] and (.steps[0].detail | contains("Unschedulable")))' "$REPORT"
}
is_not_placed() {
  ! self_test --node uml1 --timeout 30s -o json && jq -e '., [.steps[].result] == ["failed", "ok"]' "$REPORT"
}
leftovers() { kubectl get namespaces,storageclasses,volumesnapshotclasses -l openebs.io/self-test -o name; }
only_the_bystander_is_left() {
  prints "" leftovers && prints "persistentvolume/$(volume_of bystander)" kubectl get pv -o name &&
    prints "$(volume_of bystander)" kubectl -n "$SPACE" get cstorvolumes -o 'jsonpath={.items[*].metadata.name}'
}
is_killed() {
  timeout --signal KILL 10 kubectl ballast self-test --class "$NS" --node nowhere
  [ -n "$(leftovers)" ]
}
# The containers of its target and of the pools.
bystander_processes() {
  local selector
  for selector in "openebs.io/persistent-volume=$(volume_of bystander)" app=cstor-pool; do
    kubectl -n "$SPACE" get pods -l "$selector" -o json | jq -er '.items[].status.containerStatuses[].containerID' || return 1
  done
}

csi_begin csi-self-test
check "the plugin is installed" install_plugin
check "another claim is created" apply csi_claim bystander 1Gi
check "a pod uses it" apply csi_pod bystander bystander
eventually 180 "that pod runs" pod_is_ready "$NS" bystander
eventually 60 "its volume is healthy" volume_is_healthy bystander
before=$(bystander_processes)

check "the self-test passes every step" passes
cat "$REPORT"
check "it has left nothing" only_the_bystander_is_left
expect "no process of the other volume has restarted" "$before" bystander_processes

check "a pod that cannot run fails the test, with the reason" fails_and_says_why
eventually 30 "the failed test has left nothing" only_the_bystander_is_left

pool=$(kubectl get cstorpools -o name | head -n 1)
check "a pool is cordoned" kubectl annotate "$pool" openebs.io/cordon=true
eventually 30 "it takes no replicas" kubectl wait "$pool" --for condition=Schedulable=False --timeout=5s
check "a volume that cannot be placed fails the test" is_not_placed
check "the pool is uncordoned" kubectl annotate "$pool" openebs.io/cordon-
check "that volume is gone" only_the_bystander_is_left

check "a killed test leaves its namespace" is_killed
check "the manual's command deletes that" kubectl delete namespace -l openebs.io/self-test --timeout=120s
eventually 120 "the killed test has left nothing" only_the_bystander_is_left
csi_end
