#!/usr/bin/env bash
# MySQL is switched over to a second cluster and back, with one command at each site, and keeps every row. Only one
# cluster runs at a time, so the way back leads to a new one. A seed is therefore tested within the first cluster.
#
# cluster: nodes=3 uml=1 alone
# minutes: 30
# covers: crates/standby/ crates/backup/ crates/backup-k8s/ crates/backup-volume/ crates/kubectl/
# covers: tests/k8s/workloads/rows.py
source "$K8S_LIB/scenario.sh"
source "$K8S_LIB/ballast.sh"
source "$K8S_LIB/csi.sh"
source "$K8S_LIB/backup.sh"
source "$K8S_DIR/workloads/clients.sh"

conda_client >/dev/null || { skipped "switchovers" "no conda client (scripts/install-tools.sh)"; exit; }

readonly LEDGER=$SCRATCH/ledger

begin_site() {
  s3_start
  csi_begin csi-switchover
  check "a location is created" create_location
  eventually 90 "it is available" prints Available location .phase
}
next_site() {
  s3_stop
  check "the other cluster starts" cluster_replace
  check "the image is loaded" image_load mysql uml1
  begin_site
}
ship() { # claim
  check "$1 is labelled" k label pvc "$1" "ship=$1"
  check "a schedule ships it" apply object VolumeSchedule "$1" \
    "schedule: '@yearly', keep: 1, selector: {matchLabels: {ship: $1}}, backup: {location: s3}, continuous: {}"
  eventually 240 "it reports an upload" eval "status_of volumeschedule/$1 continuous.instant | grep ."
}
follow() { # claim source [more fields]
  check "$1 follows $2" apply object VolumeStandby "$1" "location: s3, claims: [{name: $1, sourceClaim: $2${3:+, $3}}]"
  eventually 300 "it has a whole state" has_phase "volumestandby/$1" Following
  check "its PVC gives up the label of the source's schedule" k label pvc "$1" ship-
}
promote() { kubectl_ballast standby promote "$1" -n "$NS" --planned --yes --timeout "${2:-300s}"; } # standby [timeout]
switch_over() { kubectl_ballast standby switchover "$1" -n "$NS" --timeout "${2:-300s}"; }           # schedule [timeout]
fails_with() { # text command...
  local output
  ! output=$("${@:2}" 2>&1) && grep -F -- "$1" <<<"$output"
}
start_database() { # claim
  check "a pod uses $1" apply database_pod "$1"
  check "the database starts" database_starts "$1"
}
# The database is stopped right after its last row.
write_and_switch_over() { # claim first-row
  start_writer "$1" "$2"
  writes_continue "into $1"
  check "a switchover waits for the pod" fails_with "stop the pods" switch_over "$1" 15s
  stop_writer "$1"
  check "the database is stopped" k delete pod "$1" --timeout=120s
  cat "$SCRATCH/$1" >>"$LEDGER"
  check "$1 is switched over" switch_over "$1"
}
take_over() { # claim source
  follow "$1" "$2"
  check "it is promoted" promote "$1"
  start_database "$1"
  check "$1 has every row, and no other" client "$1" verify "$LEDGER"
}

check "the client is installed" database_client_install
check "the image is built and loaded" database_image_load mysql uml1
begin_site
check "a claim" apply csi_claim first 1Gi
start_database first
ship first
follow near first
check "a planned promotion waits for the source" fails_with "was not promoted" promote near 10s
write_and_switch_over first 1

check "the standby in this cluster is promoted" promote near
ship near
follow seeded near "seedClaim: first"
downloaded=$(status_of volumestandby/seeded traffic.downloadedBytes)
uploaded=$(status_of volumeschedule/near 'continuous.uploads[0].traffic.uploadedBytes')
echo "of $uploaded bytes, the seeded standby has downloaded $downloaded"
check "the seed has saved the download" test "$((downloaded * 10))" -lt "$uploaded"

next_site
take_over second first
ship second
write_and_switch_over second 1000001

next_site
take_over back second

check "the standby is deleted" k delete volumestandbys --all --timeout=60s
check "the location is deleted" kubectl -n "$SPACE" delete volumebackuplocation/s3 secret/s3 --timeout=60s
eventually 60 "no worker is left" has_no_job
csi_end
