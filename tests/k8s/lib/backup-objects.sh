# shellcheck shell=bash
# The objects of backups, restores and standbys, with any kind of location. Source this after csi.sh.

object() { # kind name spec [namespace]
  echo "{apiVersion: openebs.io/v1alpha1, kind: $1, metadata: {name: $2, namespace: ${4:-$NS}}, spec: {$3}}"
}
status_of() { k get "$1" -o "jsonpath={.status.$2}"; } # KIND/NAME field
has_phase() { k get "$1" -o json | jq -e --arg phase "$2" '.status | ., .phase == $phase'; }
is_gone() { prints '' k get "$1" --ignore-not-found -o name; }
message_has() { kubectl -n "$1" get "$2" -o 'jsonpath={.status.message}' | grep -F -- "$3"; } # namespace KIND/NAME text
has_no_target() { prints '' kubectl -n "$SPACE" get deployments -l "openebs.io/persistent-volume=$(volume_of "$1")" -o name; }
has_no_job() { prints '' kubectl -n "$SPACE" get jobs,pods -l app=ballast-backup -o name --ignore-not-found; }

kubectl_ballast() {
  ln -sf "$STATE/ballast-program" "$SCRATCH/kubectl-ballast" && PATH=$SCRATCH:$PATH timeout 240 kubectl ballast "$@"
}

show_details() {
  local kinds=volumebackuplocations,volumeschedules,volumebackups,volumerestores,volumestandbys,volumebackupsources pod
  kubectl get $kinds,cstorvolumes,pvc -A -o json | jq -c '.items[]
    | del(.metadata.annotations["kubectl.kubernetes.io/last-applied-configuration"])
    | {kind} + (.metadata | {namespace, name, deletionTimestamp, finalizers, labels, annotations}), {spec}, {status}'
  for pod in $(kubectl -n "$SPACE" get pods -o name | grep -vE 'ndm|snapshot-controller'); do
    echo "---- $pod"
    kubectl -n "$SPACE" logs "$pod" --all-containers --tail=25 --request-timeout=10s
    kubectl -n "$SPACE" logs "$pod" --previous --tail=10 --request-timeout=10s 2>/dev/null
  done
}
