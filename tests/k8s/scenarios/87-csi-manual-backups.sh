#!/usr/bin/env bash
# Follows the manual's pages on backups and standby sites. Each command must print what its page shows, and the
# application must keep its data. Only one cluster runs at a time, so the second site is a new one.
#
# cluster: nodes=3 uml=1 alone
# minutes: 30
# covers: crates/kubectl/ crates/backup-k8s/ examples/ docs/operate/kubernetes-backups.md docs/operate/standby.md
source "$K8S_LIB/scenario.sh"
source "$K8S_LIB/ballast.sh"
source "$K8S_LIB/csi.sh"
source "$K8S_LIB/backup.sh"
source "$K8S_LIB/manual.sh"

[ -n "$UML_NODES" ] || { skipped "the manual" "no User-Mode Linux node"; exit; }

readonly BACKUPS=operate/kubernetes-backups.md STANDBY=operate/standby.md SWITCH="Switch over without losing a write"

connect_to_bucket() {
  follow $BACKUPS "Create a location" 2 "YOUR_ID=$S3_ACCESS_KEY" "YOUR_SECRET=$S3_SECRET_KEY"
  follow $BACKUPS "Create a location" 3 "https://s3.example.com=$S3_ENDPOINT"
}
check_and_delete_data() { # row...
  check "the application starts" database_stand_in
  check "it has the rows $*" has_rows "$@"
  check "it is deleted with its volumes" k delete deployments,volumestandbys,volumerestores,pvc --all --timeout=180s
}

s3_start
prepare_site
check "a claim" database_claim
check "an application" database_stand_in
eventually 300 "it runs" database_runs
check "it writes" write_row first
follow $BACKUPS "Create a location" 1
connect_to_bucket
follow $BACKUPS "Back up a PVC"
follow $BACKUPS "Verify a backup"
follow $BACKUPS Restore "k8s.default.mysql-data.20270105-163646.2282bdd9=$(status_of volumebackup/mysql-before-upgrade storedName)"
follow $STANDBY "At the source"
check "the application writes more" write_row second
follow $STANDBY "$SWITCH" 1
follow $STANDBY "$SWITCH" 2

s3_stop
check "the other cluster starts" cluster_replace
s3_start
prepare_site
connect_to_bucket
follow $STANDBY "At the standby"
follow $STANDBY "$SWITCH" 3
check_and_delete_data first second

follow $STANDBY "At the standby" 1
follow $STANDBY "Take over after losing the source"
check_and_delete_data first second

follow $BACKUPS "Restore on a new cluster"
check "the application starts" database_stand_in
eventually 300 "it runs" database_runs
expect "it has the row that every backup has" first in_pod deployment/mysql 'head -n 1 /data/rows'

check "every transcript of these pages has run" all_were_followed $BACKUPS $STANDBY
