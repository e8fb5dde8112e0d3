#!/usr/bin/env bash
# Statuses name what keeps the pod of a pool, target or standby from running, and the suggested commands work.
#
# cluster: nodes=3 uml=1
# minutes: 15
# covers: crates/operator/
source "$K8S_LIB/scenario.sh"
source "$K8S_LIB/ballast.sh"

k() { kubectl -n "$SPACE" "$@"; }
create() { "$@" | kubectl apply -f -; }
pool_status() { kubectl get csp "$pool" -o 'jsonpath={.status.conditions[?(@.type=="Impaired")].reason}: {.status.message}'; }
volume_status() { k get cstorvolumes.openebs.io "$volume" -o 'jsonpath={.status.phase}: {.status.message}'; }
says() { # pattern command...
  local text
  text=$("${@:2}") && echo "$text" && grep -qE -- "$1" <<<"$text"
}
# shellcheck disable=SC2016
paste_command() { bash -c "$("$@" | grep -o '`[^`]*`' | head -n 1 | tr -d '`')"; }
restart() { k rollout restart "deployment/$pool" "deployment/$volume-target"; }
limit_range() {
  cat <<YAML
apiVersion: v1
kind: LimitRange
metadata: {name: small, namespace: $SPACE}
spec: {limits: [{type: Pod, max: {ephemeral-storage: 1Mi}}]}
YAML
}
set_image() { k set image "deployment/$pool" "*=$1"; }
standby_node() { k get pods -l "openebs.io/persistent-volume=$volume" -o json | jq -er '.items[0].spec.nodeName'; }

check "the chart installs" install_ballast
check "a pool, and a class with a standby" create pools_and_class blocked 1 1 '{name: TargetReplicas, value: "2"}'
eventually 180 "the pool is healthy" pools_are_healthy 1
check "a claim" create claim blocked blocked 1Gi
check "it is bound" kubectl wait --for='jsonpath={.status.phase}=Bound' pvc/blocked --timeout=120s
pool=$(kubectl get csp -o 'jsonpath={.items[0].metadata.name}')
node=$(kubectl get csp "$pool" -o 'jsonpath={.spec.hostName}')
volume=$(kubectl get pvc blocked -o 'jsonpath={.spec.volumeName}')
eventually 120 "both targets run" pods_are_ready "$SPACE" "openebs.io/persistent-volume=$volume" 2

check "a quota without free pods" k create quota full --hard=pods=1
eventually 60 "it is in force" prints 1 k get quota full -o 'jsonpath={.status.hard.pods}'
check "one target is deleted" k delete pods -l "openebs.io/persistent-volume=$volume" --field-selector "spec.nodeName=$(standby_node)"
eventually 60 "the volume names the standby's quota" says '^Healthy: the standby target is not running: .*exceeded quota' volume_status
check "the other is deleted" k delete pods -l "openebs.io/persistent-volume=$volume"
eventually 60 "the volume names the target's quota" says '^Offline: the target is not serving: .*exceeded quota' volume_status
check "its command shows the refusal" says 'FailedCreate.*exceeded quota' paste_command volume_status
check "the quota is deleted" k delete quota full

check "a LimitRange" create limit_range
check "the pods restart" restart
eventually 90 "the pool names the LimitRange" says '^PodRefused: .*ephemeral-storage' pool_status
check "the LimitRange is deleted" k delete limitrange small

check "Pod Security forbids host paths" kubectl label --overwrite namespace "$SPACE" pod-security.kubernetes.io/enforce=baseline
check "the pods restart" restart
eventually 90 "the pool names Pod Security" says '^PodRefused: .*PodSecurity' pool_status
check "Pod Security allows them" kubectl label --overwrite namespace "$SPACE" pod-security.kubernetes.io/enforce=privileged

check "the pool's node is cordoned" kubectl cordon "$node"
check "the pods restart" restart
eventually 90 "the pool names the scheduler's reason" says '^PodUnschedulable: .*unschedulable' pool_status
check "an image that does not exist" set_image 127.0.0.1:1/missing:test
check "the node is uncordoned" kubectl uncordon "$node"
eventually 90 "the pool names the image" says '^ImageUnavailable: .*missing:test' pool_status
check "the image is restored" set_image ballast:test
eventually 120 "the pool recovers" says '^: $' pool_status
eventually 120 "the volume recovers" says '^Healthy: tolerates no loss' volume_status

check "the claim is deleted" kubectl delete pvc blocked
eventually 120 "nothing is left of it" nothing_is_left_of_volumes
check "the pool is deleted" kubectl delete spc/blocked storageclass/blocked --timeout=120s
eventually 120 "its device is wiped" devices_are_free
check "the chart uninstalls" uninstall_ballast
