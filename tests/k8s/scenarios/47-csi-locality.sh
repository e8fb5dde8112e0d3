#!/usr/bin/env bash
# A pod moves to a node without its data. The counters of that node's interface show its reads crossing the
# network, and no longer once its volumes have followed it.
#
# cluster: nodes=2 uml=2 alone
# minutes: 25
# covers: crates/operator/ crates/planner/
source "$K8S_LIB/scenario.sh"
source "$K8S_LIB/ballast.sh"
# The guests get pools too.
NODES=$ALL_NODES
export POOLS_ON_UML=1
source "$K8S_LIB/csi.sh"
source "$K8S_DIR/workloads/lines.sh"

[ "$(wc -w <<<"$UML_NODES")" = 2 ] || { skipped "locality" "needs two User-Mode Linux nodes"; exit; }
readonly MODES=(follow strict)
readonly FILE_MIB=16 PASSES=4
readonly PAYLOAD=$((FILE_MIB * PASSES << 20))

# The long delay holds the data in place for the control measurement, and the attributes class ends it.
classes() {
  local common=("cstorVolumePolicy: $NS" 'dataLocalityDelay: 24h')
  csi_class "$NS-follow" "${common[@]}"
  echo 'volumeBindingMode: WaitForFirstConsumer'
  REPLICAS=1 csi_class "$NS-strict" "${common[@]}" 'dataLocality: strict-local'
  cat <<YAML
volumeBindingMode: WaitForFirstConsumer
---
apiVersion: cstor.openebs.io/v1
kind: CStorVolumePolicy
metadata: {name: $NS, namespace: $SPACE}
spec: {target: {tolerations: [{key: ballast.test/kind, operator: Exists}]}}
---
apiVersion: storage.k8s.io/v1
kind: VolumeAttributesClass
metadata: {name: $NS}
driverName: $CSI_DRIVER
parameters: {dataLocalityDelay: 5s}
YAML
}
claims() { for mode in "${MODES[@]}"; do CLASS=$NS-$mode csi_claim "$mode" 256Mi; done; }
pods_on() { for mode in "${MODES[@]}"; do NODE=$1 csi_pod "$mode" "$mode"; done; }
locality_is() { prints "$2" volume_status "$1" 'conditions[?(@.type=="Local")].reason'; } # claim reason
# Both directions, at the bridge's end of the node's cable.
traffic() { node_exec control ip -json -stats link show dev uml2 | jq -e '.[0].stats64 | .rx.bytes + .tx.bytes'; }

# Reads the file without the page cache, and sets `crossed` to the bytes that entered or left uml2 meanwhile.
measure() { # pod
  local before
  before=$(traffic)
  check "$1 reads its data intact" in_pod "$1" \
    "for pass in \$(seq $PASSES); do dd if=/data/file bs=1M iflag=direct | md5sum | cmp - /data/sum; done"
  crossed=$(($(traffic) - before))
  echo "$1 read $((PAYLOAD >> 10)) KiB, and $((crossed >> 10)) KiB crossed the node's interface"
}

csi_begin csi-locality --set ndm.sparse.size=$((1 << 30))
check "the pool on uml2 is closed" kubectl annotate csp -l kubernetes.io/hostname=uml2 openebs.io/cordon=true
check "classes" apply classes
check "claims" apply claims
check "pods on uml1" apply pods_on uml1
for mode in "${MODES[@]}"; do
  eventually 300 "$mode runs" pod_is_ready "$NS" "$mode"
  check "it writes a file" in_pod "$mode" \
    "head -c $((FILE_MIB << 20)) /dev/urandom >/data/file; md5sum </data/file >/data/sum; sync"
  expect "its PersistentVolume is tied to no node" '' kubectl get pv "$(volume_of "$mode")" -o 'jsonpath={.spec.nodeAffinity}'
done
check "the pool on uml2 is opened" kubectl annotate csp -l kubernetes.io/hostname=uml2 openebs.io/cordon-

check "the pods are deleted" k delete pods --all --timeout=120s
check "pods on uml2" apply pods_on uml2
for mode in "${MODES[@]}"; do
  eventually 300 "$mode runs, away from its data" pod_is_ready "$NS" "$mode"
  eventually 30 "its volume says so" locality_is "$mode" RecentlyAttached
  measure "$mode"
  check "its reads cross the network" test "$crossed" -ge $PAYLOAD
done

for mode in "${MODES[@]}"; do
  start_lines "$mode"
  check "the delay is shortened" k patch pvc "$mode" --patch "{\"spec\": {\"volumeAttributesClassName\": \"$NS\"}}"
done
for mode in "${MODES[@]}"; do
  eventually 600 "$mode becomes local" locality_is "$mode" Local
  lines_continue "$mode" locally
  verify_lines "$mode"
  echo "its longest pause was $(longest_line_pause "$mode")"
done
for mode in "${MODES[@]}"; do
  measure "$mode"
  # Heartbeats, the kubelet and the operator's polls use the same interface.
  check "the traffic is under a twentieth of its reads" test "$crossed" -lt $((PAYLOAD / 20))
done
expect "one of three replicas has moved" 4 volume_status follow lastReplicaID
expect "the only replica has moved once" 2 volume_status strict lastReplicaID

check "the policy and the attributes class are deleted" \
  kubectl -n "$SPACE" delete "cstorvolumepolicy/$NS" "volumeattributesclass/$NS" --wait=false
csi_end
