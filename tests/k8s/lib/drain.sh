# shellcheck shell=bash
# Replaces nodes as a managed cluster does. Source this after ballast.sh.

label_as_managed() { kubectl label nodes -l ballast.test/kind=machine --overwrite karpenter.sh/nodepool=storage; }
by_drain() { kubectl drain "$1" --ignore-daemonsets --delete-emptydir-data --timeout="${2:-400}s"; } # node [seconds]
by_taint() { kubectl taint node "$1" karpenter.sh/disrupted:NoSchedule && retry 400 evict_pods "$1"; }
# Succeeds once only the pods of DaemonSets are left.
evict_pods() { # node
  local pods pod
  pods=$(kubectl -n "$SPACE" get pods --field-selector "spec.nodeName=$1" -o json |
    jq -r '.items[].metadata | select(.ownerReferences[0].kind != "DaemonSet") | .name') || return 1
  [ -n "$pods" ] || return 0
  for pod in $pods; do
    jq -n --arg name "$pod" '{apiVersion: "policy/v1", kind: "Eviction", metadata: {$name}}' |
      kubectl create --raw "/api/v1/namespaces/$SPACE/pods/$pod/eviction" -f - || true
  done
  sleep 2
  return 1
}
destroy() { node_stop "$1" && rm -rf "${STATE:?}/$1/disk" && kubectl delete node "$1"; }
