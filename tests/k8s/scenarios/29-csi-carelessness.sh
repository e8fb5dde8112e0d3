#!/usr/bin/env bash
# While a pod writes, the objects of each kind in the chart are deleted and then restored from older copies. Then the
# CStorVolume is deleted, and finally all CRDs, without their guard. No write may be lost, and `adopt` brings all back.
#
# cluster: nodes=3 uml=1 alone
# minutes: 25
# covers: crates/operator/ crates/kubectl/ crates/overview/ crates/csi/ charts/
source "$K8S_LIB/scenario.sh"
source "$K8S_LIB/ballast.sh"
source "$K8S_LIB/csi.sh"
source "$K8S_LIB/backup-objects.sh"

readonly CRDS=$K8S_DIR/../../charts/ballast/crds

class() { csi_class "$NS-kept" "keepDeleted: 1h" "rewindWindow: 10m"; }
writes_and_reads() {
  local writes
  echo >>"$SCRATCH/writes"
  writes=$(wc -l <"$SCRATCH/writes")
  in_pod app "echo $writes >>/data/lines; sync; seq $writes | cmp - /data/lines; md5sum -c /data/sum"
}
# The objects of the chart that have this kind, as they are now.
copies_of() {
  helm get manifest openebs --namespace "$SPACE" | kubectl -n "$SPACE" get -f - -o json |
    jq --arg kind "$1" '.items |= map(select(.kind == $kind) | del(.status, .metadata.uid, .metadata.resourceVersion))'
}
kinds() { helm get manifest openebs --namespace "$SPACE" | sed -n 's/^kind: //p' | sort -u | grep -vx CustomResourceDefinition; }
status_has() { { kubectl_ballast status 2>&1 || true; } | tee /dev/stderr | tr -s ' \n' ' ' | grep -F "$1"; }
settings() { kubectl -n "$SPACE" get cstorvolume "$volume" -o 'jsonpath={.metadata.annotations.cas\.openebs\.io/config}'; }
crds_are_gone() { prints '' kubectl get -f "$CRDS" --ignore-not-found -o name; }
is_refused() { ! "$@"; }
data_pods() { kubectl -n "$SPACE" get pods -l 'app in (cstor-pool, cstor-volume-manager)' -o name; }
is_adopted() {
  check "a dry run lists the volume" eval 'kubectl_ballast adopt --dry-run | grep "CStorVolume .*$volume"'
  check "everything is adopted" kubectl_ballast adopt
  eventually 120 "the volume is healthy" volume_is_healthy data
  expect "it has its settings" "$settings" settings
  check "the pod writes on" writes_and_reads
}

csi_begin csi-carelessness
check "a class that keeps volumes" apply class
CLASS=$NS-kept check "a claim" apply csi_claim data 1Gi
check "a pod" apply csi_pod app data
eventually 300 "it runs" pod_is_ready "$NS" app
check "it writes" in_pod app 'head -c 4194304 /dev/urandom >/data/file; md5sum /data/file >/data/sum; sync'
check "a snapshot" apply csi_snapshot early data
eventually 120 "it is ready" snapshot_is_ready early
volume=$(volume_of data)
settings=$(settings)

for kind in $(kinds); do
  copies_of "$kind" >"$SCRATCH/older"
  check "every $kind is deleted" kubectl delete -f "$SCRATCH/older" --timeout=120s
  sleep 3
  check "the pod writes on" writes_and_reads
  eventually 60 "older copies are restored" kubectl apply --server-side --force-conflicts --field-manager helm -f "$SCRATCH/older"
done
# The tokens of the former ServiceAccounts are invalid.
check "the chart's pods restart" kubectl -n "$SPACE" delete pods -l app.kubernetes.io/instance=openebs
check "the chart is whole again" install_ballast --reuse-values
eventually 300 "the cluster is healthy" status_has "Health: Healthy"

check "the CStorVolume is deleted" kubectl -n "$SPACE" delete cstorvolume "$volume" --timeout=120s
check "the pod writes on" writes_and_reads
eventually 60 "the status names the PVC" status_has "no pod can attach them: $NS/data"
check "the doctor finds the problem" is_refused kubectl_ballast doctor
check "a purge is refused" is_refused kubectl_ballast adopt "$volume" --purge --yes
is_adopted

check "the CRDs cannot be deleted" is_refused kubectl delete -f "$CRDS" --wait=false
check "their guard is deleted" kubectl delete validatingadmissionpolicybinding openebs-crds
pods=$(data_pods)
eventually 60 "the CRDs are deleted" kubectl delete -f "$CRDS" --wait=false --ignore-not-found
eventually 180 "they are gone" crds_are_gone
sleep 15
expect "the pools and the target keep running" "$pods" data_pods
check "the pod writes on" writes_and_reads
check "the CRDs are installed again" kubectl apply --server-side -f "$CRDS"
check "they are established" kubectl wait --for condition=Established -f "$CRDS"
is_adopted

check "the pod is deleted" k delete pod app
check "the snapshot is restored" apply csi_claim copy 1Gi "$(from_snapshot early)"
check "a new pod" apply csi_pod app data
eventually 300 "it runs" pod_is_ready "$NS" app
check "it finds every write" writes_and_reads
eventually 120 "the copy is healthy" volume_is_healthy copy
check "the pod and the claim are deleted" k delete pod/app pvc/data
eventually 120 "the kept volume is purged" kubectl_ballast undelete data -n "$NS" --purge --yes
csi_end
