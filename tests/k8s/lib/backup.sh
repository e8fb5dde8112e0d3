# shellcheck shell=bash
# Backups and restores in a location named s3. Source this after csi.sh.

source "$K8S_LIB/s3.sh"

have weed || { skipped "backups" "SeaweedFS (weed) is not installed"; exit; }

object() { # kind name spec [namespace]
  echo "{apiVersion: openebs.io/v1alpha1, kind: $1, metadata: {name: $2, namespace: ${4:-$NS}}, spec: {$3}}"
}
status_of() { k get "$1" -o "jsonpath={.status.$2}"; } # KIND/NAME field
has_phase() { k get "$1" -o json | jq -e --arg phase "$2" '.status | ., .phase == $phase'; }
is_gone() { prints '' k get "$1" --ignore-not-found -o name; }

create_location() {
  kubectl -n "$SPACE" create secret generic s3 --from-literal "AWS_ACCESS_KEY_ID=$S3_ACCESS_KEY" \
    --from-literal "AWS_SECRET_ACCESS_KEY=$S3_SECRET_KEY" --from-literal "passphrase=correct horse" &&
    apply object VolumeBackupLocation s3 \
      "url: 's3://$S3_BUCKET/cluster', endpoint: '$S3_ENDPOINT', secretName: s3, namespaces: [$NS, default]" "$SPACE"
}
location() { kubectl -n "$SPACE" get volumebackuplocation s3 -o json | jq -r ".status | $1"; }
listed_backups() { location ".backups[]? | select(contains(\".$1.\"))"; } # claim

restore() { # claim stored-name [namespace [more fields]]
  apply object VolumeRestore "$1" "location: s3, storedName: $2, claimName: $1${4:+, $4}" "${3:-$NS}"
}
message_has() { kubectl -n "$1" get "$2" -o 'jsonpath={.status.message}' | grep -F -- "$3"; } # namespace KIND/NAME text
has_no_target() { prints '' kubectl -n "$SPACE" get deployments -l "openebs.io/persistent-volume=$(volume_of "$1")" -o name; }
has_no_job() { prints '' kubectl -n "$SPACE" get jobs,pods -l app=ballast-backup -o name --ignore-not-found; }
