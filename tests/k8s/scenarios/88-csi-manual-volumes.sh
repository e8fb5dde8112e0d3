#!/usr/bin/env bash
# Follows the manual's pages on everyday tasks. Each command must print what its page shows, and the application must keep
# its data. The upgrade is to the same version; scenario 61 changes it.
#
# cluster: nodes=3 uml=1 alone
# minutes: 30
# covers: crates/kubectl/ examples/ scripts/migrate-to-csi.sh
# covers: docs/operate/csi.md docs/operate/import.md docs/operate/csi-migration.md docs/operate/group-snapshots.md
# covers: docs/operate/maintenance.md docs/operate/upgrades.md docs/start/self-test.md
source "$K8S_LIB/scenario.sh"
source "$K8S_LIB/ballast.sh"
source "$K8S_LIB/csi.sh"
source "$K8S_LIB/foreign.sh"
source "$K8S_LIB/manual.sh"

[ -n "$UML_NODES" ] || { skipped "the manual" "no User-Mode Linux node"; exit; }

start_and_write() { # row
  check "an application" database_stand_in
  eventually 300 "it runs" database_runs
  check "it writes" write_row "$1"
}
in_tree_claim() { CLASS=openebs-sparse-sc csi_claim mysql-data 1Gi; }
log_claim() { CLASS=cstor-csi csi_claim mysql-log 1Gi; }
enable_groups() {
  kubectl apply --server-side -f "$BIN/group-snapshot-crds.yaml" &&
    kubectl wait --for condition=Established -f "$BIN/group-snapshot-crds.yaml" &&
    helm upgrade openebs "$ROOT/charts/ballast" --namespace "$SPACE" --reuse-values --set csi.groupSnapshots=true --wait
}

prepare_site
check "an in-tree class" kubectl apply -f "$ROOT/examples/storageclass.yaml"
check "an in-tree claim" apply in_tree_claim
start_and_write migrated
follow operate/csi-migration.md Procedure
check "the migrated volume has its data" has_rows migrated
check "it is deleted" k delete deployment/mysql pvc/mysql-data --timeout=180s

check "a claim of another driver" foreign_local mysql-data 1Gi
start_and_write imported
for step in 1 2 3 4; do follow operate/import.md Import $step; done
check "the imported volume has its data" has_rows imported
follow operate/import.md Import 5

follow operate/csi.md "Snapshots and clones"
check "the clone is deleted" k delete pvc mysql-restored --timeout=180s
follow operate/csi.md Expansion
follow operate/csi.md "Changing a volume"
follow operate/maintenance.md "Draining a node"
follow operate/upgrades.md Kubernetes "upgrade ballast=upgrade openebs" '"ballast"="openebs"'

check "group snapshots are enabled" enable_groups
check "a second claim" apply log_claim
check "it is bound" k wait pvc/mysql-log --for='jsonpath={.status.phase}=Bound' --timeout=3m
follow operate/group-snapshots.md "Take and restore a group"

follow start/self-test.md "Run the test" "ballast self-test=ballast self-test --node uml1"
check "the application has kept its data" has_rows imported
check "every transcript of these pages has run" \
  all_were_followed operate/{csi,import,csi-migration,group-snapshots,maintenance,upgrades}.md start/self-test.md
