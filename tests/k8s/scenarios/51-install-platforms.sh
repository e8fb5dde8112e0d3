#!/usr/bin/env bash
# Installs beside OpenEBS cStor, under Pod Security, and from the output of `helm template`.
# It deletes Ballast's CRDs.
#
# cluster: nodes=1 uml=0 alone
# minutes: 15
# covers: crates/ballast/ charts/
# shellcheck source=/dev/null
source "$K8S_LIB/scenario.sh"
source "$K8S_LIB/ballast.sh"

readonly CRDS=$K8S_DIR/../../charts/ballast/crds SOURCE=${CHART:-$K8S_DIR/../../charts/ballast}
readonly VALUES=(--namespace "$SPACE" --set 'csi.enabled=false,image.repository=ballast,image.tag=test')
readonly CSTOR=(cstorpoolclusters.cstor.openebs.io:CStorPoolCluster:v1 cstorpoolinstances.cstor.openebs.io:CStorPoolInstance:v1
  cstorvolumepolicies.cstor.openebs.io:CStorVolumePolicy:v1 blockdevices.openebs.io:BlockDevice:v1alpha1
  blockdeviceclaims.openebs.io:BlockDeviceClaim:v1alpha1 cstorvolumes.cstor.openebs.io:CStorVolume:v1)

says() { # text command...: whether the command succeeds or not
  local output
  output=$("${@:2}" 2>&1) || true
  grep -F -- "$1" <<<"$output" || { echo "$output"; return 1; }
}
install() { helm install openebs "$SOURCE" "${VALUES[@]}" --timeout 2m "$@"; }
apply_rendered() { helm template openebs "$SOURCE" "${VALUES[@]}" --include-crds "$@" | kubectl apply -f -; }
delete_crds() { kubectl delete --ignore-not-found --timeout=60s -f "$CRDS"; }
crds_are_current() { kubectl diff --server-side --field-manager=helm --force-conflicts -f "$CRDS"; }
release_has_no_crd() {
  local manifest
  manifest=$(helm get manifest openebs --namespace "$SPACE") && ! grep -F 'kind: CustomResourceDefinition' <<<"$manifest"
}

# Stand-ins for the CRDs of cStor 3, applied as Helm 4 would.
install_cstor() {
  local entry name kind version
  for entry in "${CSTOR[@]}"; do
    IFS=: read -r name kind version <<<"$entry"
    cat <<YAML
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: $name, labels: {ballast.test/owner: cstor}}
spec:
  group: ${name#*.}
  scope: Namespaced
  names: {plural: ${name%%.*}, kind: $kind}
  versions:
    - name: $version
      served: true
      storage: true
      schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}
YAML
  done | kubectl apply --server-side --field-manager=helm -f -
}
cstor_generations() { kubectl get crds -l ballast.test/owner=cstor -o 'jsonpath={.items[*].metadata.generation}'; }

enforce() { kubectl label --overwrite namespace "$SPACE" "pod-security.kubernetes.io/enforce=$1"; }
runtime_objects() { kubectl -n "$SPACE" get secret/ballast-ca -o 'jsonpath={.metadata.uid}' && devices_are_there 1; }
cleaner_log() { kubectl -n "$SPACE" logs -l app.kubernetes.io/component=uninstall --tail=-1; }

check "no CRD of Ballast exists" delete_crds
check "a namespace" fresh_namespace "$SPACE"

check "cStor is installed" install_cstor
check "installing beside it is refused" says "not created by Ballast" install
expect "its CRDs are unchanged" "1 1 1 1 1 1" cstor_generations
check "the failed release is removed" helm uninstall openebs --namespace "$SPACE" --no-hooks

check "the namespace enforces the baseline standard" enforce baseline
check "taking over warns of cStor's other CRDs" says "kubectl delete crd cstorvolumes.cstor.openebs.io" install --set crds.takeOver=true
check "the CRDs are Ballast's" crds_are_current
check "they are not part of the release" release_has_no_crd
report=$(helm test openebs --namespace "$SPACE" --timeout 2m 2>&1) || true
check "helm test names the leftover CRD" says "kubectl delete crd cstorvolumes.cstor.openebs.io" echo "$report"
check "helm test names the Pod Security label" says "pod-security.kubernetes.io/enforce=privileged" echo "$report"
check "the leftover CRD is deleted" kubectl delete crd cstorvolumes.cstor.openebs.io
check "the namespace gets the label" enforce privileged
eventually 180 "devices are discovered" devices_are_there 1
check "the chart uninstalls" uninstall_ballast
expect "that deletes the devices and the CA" "" kubectl -n "$SPACE" get blockdevices,secrets -o name

check "the CRDs are deleted" delete_crds
check "the chart installs without the CRD Job" install --set crds.apply=false
check "it has created the CRDs" kubectl wait --for=condition=Established -f "$CRDS"
check "they are not part of this release either" release_has_no_crd
check "it uninstalls" uninstall_ballast
check "the CRDs remain" kubectl get -f "$CRDS"

check "the CRDs are deleted again" delete_crds
check "the chart is rendered without hooks and applied" apply_rendered --no-hooks
check "that creates every CRD" kubectl wait --for=condition=Established -f "$CRDS"
eventually 120 "the CA and the devices appear" runtime_objects
before=$(runtime_objects)
check "it is applied with its hooks" apply_rendered
eventually 120 "the uninstaller does nothing" says "still installed" cleaner_log
expect "the CA and the devices remain" "$before" runtime_objects
check "another image is accepted" apply_rendered --set image.tag=next

remove_rendered() {
  helm template openebs "$SOURCE" "${VALUES[@]}" --include-crds | kubectl delete --ignore-not-found --timeout=120s -f - &&
    kubectl annotate namespace "$SPACE" openebs.io/force-delete=true && kubectl delete namespace "$SPACE" --timeout=120s
}
check "the rendered install is removed" remove_rendered
