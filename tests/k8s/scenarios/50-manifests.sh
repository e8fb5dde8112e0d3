#!/usr/bin/env bash
# A real API server accepts every manifest of the chart, rendered with all sets of values, and every example, as strictly as it
# can; helm finds nothing to object to. Nothing is installed but the definitions and the admission policies under test.
#
# cluster: nodes=1 uml=0 alone
# minutes: 15
# covers: charts/ examples/
source "$K8S_LIB/scenario.sh"

readonly CHART=$K8S_DIR/../../charts/ballast EXAMPLES=$K8S_DIR/../../examples
readonly RELEASE_SPACE=openebs

server_accepts() { kubectl -n "${IN:-$RELEASE_SPACE}" apply --dry-run=server --validate=strict -f "$1"; } # file or directory; IN overrides the namespace
render() { # values file, result
  helm template demo "$CHART" --namespace $RELEASE_SPACE --values "$1" >"$2"
}
# helm itself sends it to the server, hooks and all, and looks for objects that are another release's.
helm_would_install() { # values file
  helm install demo "$CHART" --namespace $RELEASE_SPACE --values "$1" --dry-run=server
}
server_refuses() { # words file
  local output
  if output=$(server_accepts "$2" 2>&1); then echo "accepted: $output"; return 1; fi
  grep -qF -- "$1" <<<"$output" || { echo "refused, but without '$1': $output"; return 1; }
}
definitions_are_established() {
  local file
  for file in "$CHART"/crds/*.yaml; do
    kubectl wait --for=condition=Established --timeout=10s -f "$file" || return 1
  done
}
# Stand-ins for the Prometheus Operator's CRDs, written for this scenario. They have only the fields that the chart uses,
# so they catch a misspelt or mistyped field, but do not prove that the real definitions accept the values.
monitoring_stand_ins() { # kubectl argument...
  kubectl "$@" -f - <<'YAML'
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: podmonitors.monitoring.coreos.com}
spec:
  group: monitoring.coreos.com
  scope: Namespaced
  names: {kind: PodMonitor, plural: podmonitors}
  versions:
  - name: v1
    served: true
    storage: true
    schema:
      openAPIV3Schema:
        type: object
        properties:
          spec:
            type: object
            required: [selector]
            properties:
              selector:
                type: object
                properties:
                  matchLabels: {type: object, additionalProperties: {type: string}}
              podMetricsEndpoints:
                type: array
                items:
                  type: object
                  properties:
                    interval: {type: string}
                    port: {type: string}
                    relabelings: &relabelings
                      type: array
                      items:
                        type: object
                        properties:
                          action: {type: string, enum: [keep, replace]}
                          regex: {type: string}
                          replacement: {type: string}
                          sourceLabels: {type: array, items: {type: string}}
                          targetLabel: {type: string}
                    metricRelabelings: *relabelings
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: prometheusrules.monitoring.coreos.com}
spec:
  group: monitoring.coreos.com
  scope: Namespaced
  names: {kind: PrometheusRule, plural: prometheusrules}
  versions:
  - name: v1
    served: true
    storage: true
    schema:
      openAPIV3Schema:
        type: object
        properties:
          spec:
            type: object
            properties:
              groups:
                type: array
                items:
                  type: object
                  required: [name]
                  properties:
                    name: {type: string}
                    rules:
                      type: array
                      items:
                        type: object
                        required: [expr]
                        properties:
                          alert: {type: string}
                          record: {type: string}
                          expr: {x-kubernetes-int-or-string: true}
                          for: {type: string}
                          labels: {type: object, additionalProperties: {type: string}}
                          annotations: {type: object, additionalProperties: {type: string}}
YAML
}
policies() { # apply|delete
  helm template demo "$CHART" --namespace $RELEASE_SPACE --show-only templates/rbac-csi-node.yaml \
    --set sharedVolumes.restrictEndpoints=true --show-only templates/restrict-nfs-endpoints.yaml \
    --show-only templates/protect-crds.yaml \
    --show-only templates/restrict-csi-node.yaml --show-only templates/pool-cluster-namespace.yaml | kubectl "$1" -f -
}
volume_with() { # annotations
  kubectl -n $RELEASE_SPACE replace --force -f - >/dev/null <<YAML
apiVersion: openebs.io/v1alpha1
kind: CStorVolume
metadata: {name: guarded, labels: {a: b}, annotations: {$1}}
spec: {capacity: 1Gi, replicationFactor: 1}
YAML
}
node_may() { # patch [kubectl option...]
  kubectl -n $RELEASE_SPACE --as "system:serviceaccount:$RELEASE_SPACE:demo-csi-node" \
    patch cstorvolume guarded --type merge --patch "$@"
}
node_may_not() { # words patch
  local output
  output=$(node_may "$2" --dry-run=server 2>&1) && return 1
  grep -F -- "$1" <<<"$output" || { echo "$output"; return 1; }
}
# Prints how many of Ballast's definitions the API server refuses to delete.
protected_definitions() { kubectl delete --dry-run=server -f "$CHART/crds" 2>&1 | grep -c 'would orphan its volumes' || true; }
add_pool() {
  echo '{apiVersion: openebs.io/v1alpha1, kind: CStorPool, metadata: {name: guarded}, spec: {}}' | kubectl create -f -
}
content() { echo "{\"metadata\": {\"annotations\": {\"openebs.io/content\": $1}}}"; } # JSON value

check "the definitions are accepted" kubectl apply --server-side --validate=strict -f "$CHART/crds"
check "they are established" definitions_are_established
if [ -e "$BIN/snapshot-crds.yaml" ]; then
  check "the snapshot definitions are accepted" kubectl apply --server-side -f "$BIN/snapshot-crds.yaml"
  check "they are established too" kubectl wait --for=condition=Established -f "$BIN/snapshot-crds.yaml"
fi
check "stand-ins for the Prometheus Operator's definitions are accepted" monitoring_stand_ins apply --validate=strict
check "the stand-ins are established" monitoring_stand_ins wait --for=condition=Established
kubectl create namespace $RELEASE_SPACE >/dev/null 2>&1 || true

for values in "$CHART"/ci/*-values.yaml; do
  name=$(basename "$values" -values.yaml)
  check "helm lint, $name" helm lint --strict "$CHART" --namespace $RELEASE_SPACE --values "$values"
  check "helm template, $name" render "$values" "$SCRATCH/$name.yaml"
  check "the API server accepts the chart, $name" server_accepts "$SCRATCH/$name.yaml"
  check "helm would install it, $name" helm_would_install "$values"
done
for example in "$EXAMPLES"/*.yaml; do
  if [ ! -e "$BIN/snapshot-crds.yaml" ] && grep -q '^kind: VolumeSnapshot' "$example"; then
    skipped "$(basename "$example")" "the snapshot definitions have not been built"
    continue
  fi
  # kubectl refuses objects of another namespace than the one that it is given.
  sed "s/namespace: default/namespace: $RELEASE_SPACE/" "$example" >"$SCRATCH/example.yaml"
  check "the API server accepts $(basename "$example")" server_accepts "$SCRATCH/example.yaml"
done

# The checks above can fail.
sed 's/maxPools:/maxPool:/' "$EXAMPLES/storagepoolclaim-sparse.yaml" >"$SCRATCH/wrong.yaml"
check "a misspelt field of a claim is refused" server_refuses 'unknown field "spec.maxPool"' "$SCRATCH/wrong.yaml"
sed 's/serviceAccountName:/serviceAccount_Name:/' "$SCRATCH/default.yaml" >"$SCRATCH/wrong.yaml"
check "a misspelt field of the chart is refused" server_refuses 'unknown field "spec.template.spec.serviceAccount_Name"' "$SCRATCH/wrong.yaml"
sed 's/podMetricsEndpoints:/podMetricEndpoints:/' "$SCRATCH/monitoring.yaml" >"$SCRATCH/wrong.yaml"
check "a misspelt field of a PodMonitor is refused" server_refuses 'unknown field "spec.podMetricEndpoints"' "$SCRATCH/wrong.yaml"
sed 's/Type: mirror/Type: raidz/' "$EXAMPLES/cstorpoolcluster-mirror.yaml" >"$SCRATCH/wrong.yaml"
check "raidz is refused" server_refuses 'supported values: "stripe", "mirror"' "$SCRATCH/wrong.yaml"

check "the admission policies are installed" policies apply
sed 's/namespace: openebs/namespace: default/' "$EXAMPLES/cstorpoolcluster-mirror.yaml" >"$SCRATCH/wrong.yaml"
IN=default eventually 30 "a pool cluster in another namespace is refused" server_refuses "must be in the namespace openebs" "$SCRATCH/wrong.yaml"
check "a pool cluster in the release's namespace is accepted" server_accepts "$EXAMPLES/cstorpoolcluster-mirror.yaml"
for head in 'apiVersion: v1, kind: Endpoints, subsets: [{addresses: [{ip: 10.88.11.9}], ports: [{port: 2049}]}]' \
  'apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, addressType: IPv4, endpoints: [], ports: [{port: 2049}]'; do
  printf -- '---\n{%s, metadata: {name: nfs}}\n' "$head" >"$SCRATCH/nfs.yaml"
  IN=default eventually 30 "a user's endpoints with the NFS port are refused" server_refuses "port 2049" "$SCRATCH/nfs.yaml"
  sed -i s/2049/80/ "$SCRATCH/nfs.yaml"
  IN=default check "those with another port are accepted" server_accepts "$SCRATCH/nfs.yaml"
done
volume_with ''
eventually 30 "the node plugin cannot mark an old volume blank" node_may_not "only move forwards" "$(content '"blank"')"
check "it can mark it used" node_may "$(content '"used"')"
volume_with 'openebs.io/content: blank, other: kept'
for patch in '{"spec": {"capacity": "2Gi"}}' '{"metadata": {"labels": null}}' '{"metadata": {"finalizers": ["a.io/b"]}}' \
  '{"metadata": {"ownerReferences": [{"apiVersion": "v1", "kind": "Pod", "name": "a", "uid": "1"}]}}' \
  '{"metadata": {"annotations": '{'{"other": null}','{"other": "changed"}','{"new": "x"}'}'}}'; do
  check "it cannot patch $patch" node_may_not "only the annotation" "$patch"
done
check "it can record a trim" node_may '{"metadata": {"annotations": {"openebs.io/trimmed": "{}"}}}'
check "but not at length" node_may_not "at most 128" "{\"metadata\": {\"annotations\": {\"openebs.io/trimmed\": \"$(printf %0129d 0)\"}}}"
check "it can go from blank to formatting" node_may "$(content '"formatting"')"
check "it cannot go back to blank" node_may_not "only move forwards" "$(content '"blank"')"
check "it can go on to used" node_may "$(content '"used"')"
check "it cannot go back to formatting" node_may_not "only move forwards" "$(content '"formatting"')"
check "other accounts are not restricted" kubectl -n $RELEASE_SPACE label cstorvolume guarded c=d
check "a pool exists" add_pool
eventually 60 "no definition can be deleted" prints "$(find "$CHART/crds" -name '*.yaml' | wc -l)" protected_definitions
check "those of others can" monitoring_stand_ins delete --dry-run=server
check "the pool is deleted" kubectl delete cstorpool guarded
eventually 30 "the definitions can be deleted again" prints 0 protected_definitions
check "the policies are deleted" policies delete

check "the stand-ins are deleted" monitoring_stand_ins delete --timeout=60s
check "the definitions go" kubectl delete -f "$CHART/crds" --timeout=60s
kubectl delete namespace $RELEASE_SPACE --wait=false >/dev/null
eventually 60 "the namespace goes away" namespace_is_gone $RELEASE_SPACE
