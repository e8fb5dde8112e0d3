#!/usr/bin/env bash
# Follows the manual's pages on rewind, revert, undelete, adoption, node replacement and salvage. Each command must print
# what its page shows, and the application must keep its data.
#
# cluster: nodes=5 uml=1 alone
# minutes: 30
# covers: crates/kubectl/ crates/overview/ examples/
# covers: docs/operate/rewind.md docs/operate/revert.md docs/operate/going-back.md docs/operate/recovery.md
# covers: docs/operate/replace-node.md
source "$K8S_LIB/scenario.sh"
source "$K8S_LIB/ballast.sh"
source "$K8S_LIB/csi.sh"
source "$K8S_LIB/manual.sh"

[ -n "$UML_NODES" ] || { skipped "the manual" "no User-Mode Linux node"; exit; }

readonly CRDS=$ROOT/charts/ballast/crds

pools() { kubectl get cstorpools -o json | jq -r '.items[] | "\(.metadata.name) \(.spec.hostName)"'; }
# A mistake that shows in the history.
overwrite_rows() { in_pod deployment/mysql 'head -c 3000000 /dev/urandom >/data/rows; sync'; }
crds_are_gone() { prints '' kubectl get -f "$CRDS" --ignore-not-found -o name; }

check "the comparison of transcripts works" transcript --self-test
prepare_site "rewindWindow: 15m" "keepDeleted: 24h"
check "a claim" database_claim
check "an application" database_stand_in
eventually 300 "it runs" database_runs
check "it writes" write_row first

sleep 2
second=$(date -u +%FT%TZ)
sleep 1
check "its data is overwritten" overwrite_rows
follow operate/rewind.md "After a mistake" "2027-01-05T16:31:03Z=$second"
check "the data is back" has_rows first
check "the rewind's snapshot is deleted" k delete volumesnapshots --all --timeout=120s

check "a snapshot" k apply -f "$ROOT/examples/csi-snapshot.yaml"
eventually 120 "it is ready" snapshot_is_ready mysql-snapshot
check "a later write" write_row unwanted
follow operate/revert.md "With the plugin"
check "that write is undone" has_rows first

eventually 120 "the rewind's clone is purged" eval 'kubectl ballast undelete -o json |
  jq -r ".items[].pvc" | xargs -r -I {} kubectl ballast undelete {} --purge --yes; [ "$(kubectl get pv -o name | wc -l)" = 1 ]'
check "the application and its claim are deleted" k delete deployment/mysql pvc/mysql-data
follow operate/going-back.md Undelete
check "the application is created again" database_stand_in
check "it has its data" has_rows first

check "the guard of the CRDs is deleted" kubectl delete validatingadmissionpolicybinding openebs-crds
eventually 60 "the CRDs are deleted" kubectl delete -f "$CRDS" --wait=false --ignore-not-found
eventually 180 "they are gone" crds_are_gone
follow operate/recovery.md "Adopt pools and volumes" "upgrade ballast=upgrade openebs"
check "the application writes on" write_row second

read -r pool node < <(pools)
follow operate/replace-node.md "Replace a running node" 1 "node1=$node"
follow operate/replace-node.md "Replace a running node" 2 "node1=$node"
follow operate/replace-node.md "Replace a running node" 3
check "$node is powered off" node_stop "$node"
follow operate/replace-node.md "Replace a running node" 4 "node1=$node"
eventually 180 "its pool is deleted" pools_are_healthy 3

read -r pool node < <(pools)
check "$node loses power" node_stop "$node"
follow operate/replace-node.md "Replace a lost node" "cstor-pool-qzpt=$pool" "node2=$node"
check "the application has its data" has_rows first second

mapfile -t names < <(pools | cut -d ' ' -f 1)
check "the application is stopped" k scale deployment/mysql --replicas=0
eventually 120 "its volume is detached" prints '' kubectl get volumeattachments -o name
check "two pools stop" kubectl -n "$SPACE" scale deployment "${names[@]:1}" --replicas=0
eventually 120 "the volume is offline" prints Offline volume_status mysql-data phase
follow operate/recovery.md "Salvage a volume" 1 "cstor-pool-9zrn=${names[0]}"
check "the application is started" k scale deployment/mysql --replicas=1
check "it has its data" has_rows first second
check "the pools return" kubectl -n "$SPACE" scale deployment "${names[@]:1}" --replicas=1
eventually 180 "they are healthy" pools_are_healthy 3
for pool in "${names[@]:1}"; do follow operate/recovery.md "Salvage a volume" 2 "cstor-pool-ba60=$pool"; done
eventually 300 "the volume is healthy" volume_is_healthy mysql-data

check "every transcript of these pages has run" all_were_followed operate/{rewind,revert,going-back,recovery,replace-node}.md
