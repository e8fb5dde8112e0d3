#!/usr/bin/env bash
# Runs csi-sanity on uml1 against the deployed controller and node plugin, with the kernel's initiator.
# SANITY_ACCESS=block tests raw block volumes. SANITY_FOCUS selects specs by regular expression.
#
# cluster: nodes=3 uml=1
# minutes: 15
# covers: crates/csi/ charts/ballast/templates/csi-controller.yaml charts/ballast/templates/csi-node.yaml
# covers: tests/k8s/tools/csi/
source "$K8S_LIB/scenario.sh"
source "$K8S_LIB/ballast.sh"
source "$K8S_LIB/csi.sh"

readonly WORK=/var/lib/kubelet/csi-sanity CONTROLLER_PORT=9901 NODE_PORT=9902

# Forwards one TCP connection to a CSI socket, then exits. csi-sanity waits for its connection's
# state to change and times out if it is ready too early, hence the delay.
relay() { # node port socket
  node_exec "$1" socat "TCP-LISTEN:$2,bind=$(node_address "$1"),reuseaddr,nodelay,accept-timeout=120" \
    "SYSTEM:sleep 1; cd ${3%/*} && exec socat - ./${3##*/}" >>"$SCRATCH/relays.log" 2>&1 &
}

run_sanity() {
  local node uid status=0
  read -r node uid < <(kubectl -n "$SPACE" get pod "$(pod_of app=ballast-csi-controller)" \
    -o 'jsonpath={.spec.nodeName} {.metadata.uid}{"\n"}')
  relay "$node" $CONTROLLER_PORT "/var/lib/kubelet/pods/$uid/volumes/kubernetes.io~empty-dir/socket/csi.sock"
  relay uml1 $NODE_PORT "/var/lib/kubelet/plugins/$CSI_DRIVER/csi.sock"
  node_exec uml1 /run/ballast-k8s/bin/csi-sanity --ginkgo.no-color --ginkgo.v --ginkgo.seed=1 --ginkgo.timeout=13m \
    --ginkgo.focus="${SANITY_FOCUS:-.}" \
    --csi.endpoint="$(node_address uml1):$NODE_PORT" \
    --csi.controllerendpoint="$(node_address "$node"):$CONTROLLER_PORT" \
    --csi.mountdir=$WORK/mount --csi.stagingdir=$WORK/staging \
    --csi.testvolumeparameters=$WORK/parameters.yaml --csi.testvolumeaccesstype="${SANITY_ACCESS:-mount}" \
    --csi.testvolumemutableparameters=$WORK/attributes.yaml \
    --csi.testvolumesize=$((1 << 30)) --csi.testvolumeexpandsize=$((2 << 30)) >"$LOG" || status=$?
  wait
  cat "$SCRATCH/relays.log"
  [ $status = 0 ] && grep -E '^SUCCESS! -- [1-9][0-9]* Passed \| 0 Failed' "$LOG"
}

# csi-sanity skips them if the plugin or the GroupController lacks its capability.
group_specs_ran() {
  grep -F 'GroupController VolumeGroupSnapshots' "$LOG" && ! grep -E '(GroupControllerService|VolumeGroupSnapshots) not supported' "$LOG"
}

# These volumes have no claim, so csi_end has to be told their names.
record_volumes() {
  {
    kubectl -n "$SPACE" get cstorvolumes,cstorvolumereplicas,deployments,services -o name
    kubectl -n "$SPACE" logs "$(node_plugin_on uml1)"
  } | grep -Eo 'csi-[0-9a-f]{32}|sanity-' | sort -u >>"$SCRATCH/volumes"
}

csi_begin csi-conformance
readonly LOG=$STATE/uml1/log/csi-sanity.log
eventually 120 "the controller is ready" pods_are_ready "$SPACE" app=ballast-csi-controller 1
check "the class parameters are written" node_exec uml1 sh -ec \
  "mkdir -p $WORK; echo '{cas-type: cstor, cstorPoolCluster: $CSI_POOLS, replicaCount: \"1\"}' >$WORK/parameters.yaml
  echo '{maxIOPS: \"100000\"}' >$WORK/attributes.yaml"
check "csi-sanity reports no failure" run_sanity || { grep -A12 -F '[FAILED]' "$LOG" || true; tail -n 30 "$LOG"; exit 1; }
grep -E '^(Ran [0-9]+ of|SUCCESS)' "$LOG"
[ -n "${SANITY_FOCUS:-}" ] || check "the group specs ran" group_specs_ran
check "no mount point is left" node_exec uml1 sh -ec "rm $WORK/*.yaml; rmdir $WORK"
record_volumes
csi_end
