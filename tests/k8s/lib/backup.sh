# shellcheck shell=bash
# Backups and restores in a location named s3. Source this after csi.sh.

source "$K8S_LIB/backup-objects.sh"
source "$K8S_LIB/s3.sh"

have weed || { skipped "backups" "SeaweedFS (weed) is not installed"; exit; }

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
