#!/usr/bin/env bash
# Moves an in-tree iSCSI volume to the CSI driver by replacing its PersistentVolume. See docs/operate/csi-migration.md.
#
# The replacement is saved on the CStorVolume before anything else changes, and every run starts from
# the state of the cluster. An interrupted migration therefore resumes when it is run again.
# shellcheck disable=SC2016 # The variables in single quotes are jq's.
set -euo pipefail

readonly DRIVER=cstor.csi.openebs.io
readonly IQN_PREFIX=iqn.2016-09.com.openebs.cstor:
# On the CStorVolume: the replacement PersistentVolume. On the old PersistentVolume: the replacement is saved.
readonly MIGRATION=openebs.io/csi-migration
readonly PROVISIONED_BY=pv.kubernetes.io/provisioned-by
readonly KNOWN_FINALIZERS='["kubernetes.io/pv-protection", "persistentvolume.openebs.io/finalizer"]'

usage() {
  cat <<USAGE
Usage: ${0##*/} [OPTION...] NAMESPACE PVC

Moves the PVC's volume to the CSI driver without copying data. Stop the pods that use it first.

  --ballast-namespace NAME  Namespace where Ballast is installed (default: openebs)
  --timeout SECONDS         Limit for each wait, 1 to 99999 (default: 120)
  --dry-run                 Run the checks and print the new PersistentVolume; change nothing
USAGE
}
log() { printf '%s\n' "$*" >&2; }
die() { log "error: $*"; exit 1; }
usage_error() { log "error: $*"; usage >&2; exit 2; }
field() { jq -r --arg migration $MIGRATION "$2 // empty" <<<"$1"; } # object filter

parse_arguments() {
  local names=() name
  ballast_namespace=openebs timeout=120 dry_run=''
  while [ $# -gt 0 ]; do
    case $1 in
      --ballast-namespace | --timeout)
        [ $# -ge 2 ] || usage_error "$1 needs a value"
        if [ "$1" = --timeout ]; then timeout=$2; else ballast_namespace=$2; fi
        shift ;;
      --dry-run) dry_run=1 ;;
      -h | --help) usage; exit ;;
      -*) usage_error "unknown option $1" ;;
      *) names+=("$1") ;;
    esac
    shift
  done
  [ ${#names[@]} = 2 ] || usage_error "expected a namespace and a PVC name"
  [[ $timeout =~ ^[1-9][0-9]{0,4}$ ]] || usage_error "--timeout must be 1 to 99999 seconds"
  for name in "${names[@]}" "$ballast_namespace"; do
    [[ $name =~ ^[a-z0-9][a-z0-9.-]{0,252}$ ]] || usage_error "'$name' is not a Kubernetes name"
  done
  namespace=${names[0]} claim_name=${names[1]}
}

# Sets claim, name, volume, pv and replacement. The last two are empty if they do not exist.
load_objects() {
  claim=$(kubectl -n "$namespace" get pvc "$claim_name" -o json)
  [ -z "$(field "$claim" .metadata.deletionTimestamp)" ] || die "PVC $claim_name is being deleted"
  name=$(field "$claim" .spec.volumeName)
  [ -n "$name" ] || die "PVC $claim_name is not bound"
  volume=$(kubectl -n "$ballast_namespace" get cstorvolumes.openebs.io --ignore-not-found -o json -- "$name")
  [ -n "$volume" ] || die "no CStorVolume $name in namespace $ballast_namespace; if it is a Ballast volume, set --ballast-namespace"
  [ -z "$(field "$volume" .metadata.deletionTimestamp)" ] || die "CStorVolume $name is being deleted"
  pv=$(kubectl get pv "$name" --ignore-not-found -o json)
  replacement=$(field "$volume" '.metadata.annotations[$migration]')
  [ -n "$pv$replacement" ] || die "PersistentVolume $name does not exist, and no migration is in progress"
  [ "$(field "${pv:-$replacement}" .spec.claimRef.uid)" = "$(field "$claim" .metadata.uid)" ] ||
    die "PersistentVolume $name is not bound to PVC $claim_name"
}

check_migratable() {
  local driver fs_type finalizers
  driver=$(kubectl get csidriver $DRIVER --ignore-not-found -o name)
  [ -n "$driver" ] || die "the CSI driver is not installed; upgrade the chart with csi.enabled=true"
  [ "$(field "$pv" .spec.iscsi.iqn)" = "$IQN_PREFIX$name" ] || die "PersistentVolume $name is not an in-tree Ballast volume"
  [ -z "$(field "$pv" .metadata.deletionTimestamp)" ] || die "PersistentVolume $name is being deleted"
  fs_type=$(field "$pv" .spec.iscsi.fsType)
  case $fs_type in
    '' | ext4 | xfs) ;;
    *) die "the volume holds $fs_type; the CSI driver supports ext4, xfs and raw block" ;;
  esac
  finalizers=$(field "$pv" "(.metadata.finalizers // []) - $KNOWN_FINALIZERS | join(\", \")")
  [ -z "$finalizers" ] || die "PersistentVolume $name has another controller's finalizer: $finalizers"
}

wait_until_unused() {
  local deadline=$((SECONDS + timeout)) pods nodes
  while true; do
    pods=$(kubectl -n "$namespace" get pods -o json | jq -r --arg claim "$claim_name" '[
      .items[] | select(.spec.nodeName and .status.phase != "Succeeded" and .status.phase != "Failed")
      | .metadata.name as $pod
      | select(any(.spec.volumes[]?; .persistentVolumeClaim.claimName == $claim or (.ephemeral and "\($pod)-\(.name)" == $claim)))
      | .metadata | {name, stopping: has("deletionTimestamp")}]')
    [ -z "$(field "$pods" 'any(.stopping | not)')" ] ||
      die "PVC $claim_name is in use by pod $(field "$pods" 'map(.name) | join(", ")'); stop it and run this command again"
    nodes=$(kubectl get nodes -o json | jq -r --arg iqn ":$IQN_PREFIX$name:" '
      [.items[] | select(any(.status.volumesInUse[]?; contains($iqn))).metadata.name] | join(", ")')
    if [ "$pods" = '[]' ] && [ -z "$nodes" ]; then return; fi
    [ $SECONDS -lt $deadline ] || die "the volume is still in use${nodes:+ on $nodes} after $timeout s; run this command again later"
    sleep 2
  done
}

csi_persistent_volume() {
  jq -c --arg driver $DRIVER --arg by $PROVISIONED_BY '{
    apiVersion, kind,
    metadata: (.metadata | {name, labels, annotations: (.annotations + {($by): $driver}
      | del(.openEBSProvisionerIdentity, .["kubectl.kubernetes.io/last-applied-configuration"]))}),
    spec: (.spec + {csi: ({driver: $driver, volumeHandle: .metadata.name}
      + (.spec.iscsi | {fsType, readOnly} | with_entries(select(.value))))} | del(.iscsi, .claimRef.resourceVersion))
  }' <<<"$pv"
}

patch_volume() { # jq expression for the metadata
  kubectl -n "$ballast_namespace" patch cstorvolumes.openebs.io "$name" --type merge --patch "$(
    jq -c --arg migration $MIGRATION --arg by $PROVISIONED_BY --arg driver $DRIVER --arg replacement "$replacement" \
      "{metadata: ({uid: .metadata.uid} + $1)}" <<<"$volume"
  )" >/dev/null
}

# The in-tree provisioner deletes only objects whose provisioned-by annotation names it.
take_from_provisioner() {
  log "Saving the new PersistentVolume on CStorVolume $name"
  patch_volume '{annotations: {($migration): $replacement, ($by): $driver}}'
  log "Protecting the data from the in-tree provisioner"
  kubectl patch pv "$name" --type merge --patch "$(jq -c --arg migration $MIGRATION --arg by $PROVISIONED_BY '{
    metadata: {resourceVersion: .metadata.resourceVersion, annotations: {($migration): "saved", ($by): null}},
    spec: {persistentVolumeReclaimPolicy: "Retain"}}' <<<"$pv")" >/dev/null
}

# Both requests carry the old UID, so a concurrent run cannot delete the replacement.
delete_old_pv() {
  if [ -z "$(field "$pv" .metadata.deletionTimestamp)" ]; then
    log "Deleting the in-tree PersistentVolume"
    jq '{apiVersion: "v1", kind: "DeleteOptions", preconditions: {uid: .metadata.uid}}' <<<"$pv" |
      kubectl delete --raw "/api/v1/persistentvolumes/$name" -f - >/dev/null
  fi
  kubectl patch pv "$name" --type merge --patch "$(jq -c '{metadata: {uid: .metadata.uid, finalizers: null}}' <<<"$pv")" >/dev/null
}

replace_pv() {
  local started=''
  if [ -z "$pv" ] || [ -n "$(field "$pv" '.metadata.annotations[$migration]')" ]; then
    [ -n "$replacement" ] || die "CStorVolume $name has lost its $MIGRATION annotation"
    started=1
  else
    check_migratable
    replacement=$(csi_persistent_volume)
  fi
  wait_until_unused
  if [ -n "$dry_run" ]; then
    jq . <<<"$replacement"
    exit
  fi
  [ -n "$started" ] || take_from_provisioner
  if [ -n "$pv" ]; then
    delete_old_pv
    # A pod may have started since the last check. None can start while there is no PersistentVolume.
    wait_until_unused
  fi
  log "Creating the CSI PersistentVolume"
  kubectl create -f - <<<"$replacement" >/dev/null
}

finish() {
  kubectl -n "$namespace" wait "pv/$name" "pvc/$claim_name" --for 'jsonpath={.status.phase}=Bound' --timeout "${timeout}s" >/dev/null
  # From here on, the reclaim policy alone decides whether the volume is kept.
  patch_volume '{annotations: {($migration): null, "openebs.io/keep-volume": null}}'
}

parse_arguments "$@"
for program in kubectl jq; do command -v $program >/dev/null || die "$program is not installed"; done
load_objects
[ "$(field "$pv" .spec.csi.driver)" = $DRIVER ] || replace_pv
if [ -n "$replacement" ] && [ -z "$dry_run" ]; then finish; fi
log "PVC $namespace/$claim_name uses the CSI driver"
