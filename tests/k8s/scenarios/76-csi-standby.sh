#!/usr/bin/env bash
# One client writes to MySQL and to a second claim in turn, and both are shipped as a group, with mutual TLS. A standby
# in another namespace follows them through an expansion. Then the cluster is destroyed. On a new one, a drill and two
# promotions, one without the bucket, each hold every write acknowledged before their instant and none begun after it.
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

conda_client >/dev/null || { skipped "standbys" "no conda client (scripts/install-tools.sh)"; exit; }

readonly LINE_PORT=7000 TIMELINE=$SCRATCH/timeline

# The sleep limits the rate. It precedes the response, so that the timeline has no gaps.
serve_lines() {
  local store='while read -r n; do sleep 0.1; echo $n >>/data/lines; sync /data/lines /data; echo $n; done'
  in_pod lines "setsid nc -l -p $LINE_PORT -e sh -ec '$store' </dev/null >/dev/null 2>&1 &" &&
    keep_trying 20 in_pod lines "netstat -ltn | grep :$LINE_PORT"
}
both_are_written() { eventually 90 "both claims are written $1" has_rows timeline $(($(rows timeline) + 40)); } # when

standby() { # name namespace: follows into mysql-NAME and lines-NAME
  object VolumeStandby "$1" "location: s3, claims: [{name: mysql-$1, sourceClaim: mysql, sourceNamespace: $NS},
    {name: lines-$1, sourceClaim: lines, sourceNamespace: $NS}]" "$2"
}
now_ms() { date +%s%3N; }
instant_ms() { # standby [field]
  local instant
  instant=$(status_of "volumestandby/$1" "${2:-instant}") && [ -n "$instant" ] && date --date "$instant" +%s%3N
}
has_reached() { has_phase "volumestandby/$1" Following && [ "$(instant_ms "$1")" -ge "$2" ]; } # standby ms
plugin_prints() { { kubectl_ballast "${@:2}" || true; } | xargs -d '\n' | tr -s ' ' | grep -F "$1"; } # text argument...
orphan_count() { kubectl_ballast adopt --dry-run | grep -c '^CStorVolume '; }
volume_has_size() { prints "$2" kubectl get pv "$(volume_of "$1")" -o 'jsonpath={.spec.capacity.storage}'; } # claim size

# Write 2N-1 is row N, and write 2N is line N. The claims together must hold a prefix of that sequence.
shows_instant() { # ms pod-with-lines [database]
  local acknowledged begun lines least most
  read -r acknowledged begun < <(awk -v ms="${1:?no instant}" '{before += $1 < ms; by += $1 <= ms} END {print before - 1, by}' "$TIMELINE")
  lines=$(in_pod "$2" 'n=$(wc -l </data/lines); seq $n | cmp - /data/lines >&2; echo $n') || return 1
  echo "at $1, $acknowledged writes were acknowledged and $begun begun; the claim has $lines lines"
  least=$((acknowledged > 2 * lines ? acknowledged : 2 * lines)) most=$((begun < 2 * lines + 1 ? begun : 2 * lines + 1))
  ((lines > 0 && least <= most)) || return 1
  [ $# = 3 ] || return 0
  seq $(((least + 1) / 2)) >"$SCRATCH/required"
  seq $(((most + 1) / 2)) >"$SCRATCH/optional"
  client "$3" verify "$SCRATCH/required" --optional "$SCRATCH/optional"
}
pods() { database_pod "mysql$1" && csi_pod "lines$1" "lines$1"; } # suffix
wait_for_pods() { # suffix
  eventually 180 "lines$1 runs" pod_is_ready "$NS" "lines$1"
  eventually 300 "mysql$1 runs" pod_is_ready "$NS" "mysql$1" || { k logs "mysql$1" --tail=20; return 1; }
}
promote() { # standby suffix
  check "$1 is promoted" kubectl_ballast standby promote "$1" -n "$NS" --yes
  eventually 30 "its phase is Promoted" has_phase "volumestandby/$1" Promoted
  check "pods use its claims" apply pods "$2"
}
verify() { # standby suffix
  local instant
  instant=$(instant_ms "$1")
  echo "$1 shows the instant $((destroyed - instant)) ms before the destruction"
  check "$1 is no older than the live standby was" test "$instant" -ge "$shipped"
  wait_for_pods "$2"
  check "$1: the rows and lines are those of its instant" shows_instant "$instant" "lines$2" "mysql$2"
}

# ---- the first cluster ----

check "the client is installed" database_client_install
check "the image is built and loaded" database_image_load mysql uml1
s3_start
csi_begin csi-standby
check "a location is created" create_location
for name in mysql lines; do check "a claim for $name" apply csi_claim $name 1Gi; done
check "they are labelled" k label pvc mysql lines app=shop
check "pods use them" apply pods ''
eventually 90 "the location is available" prints Available location .phase
wait_for_pods ''
check "a schedule ships them as a group" apply object VolumeSchedule shop \
  "schedule: '@yearly', keep: 1, selector: {matchLabels: {app: shop}}, backup: {location: s3}, group: {}, continuous: {}"
check "the second pod accepts lines" serve_lines
: >"$TIMELINE"
exec_client mysql alternate "$TIMELINE" "$(k get pod lines -o 'jsonpath={.status.podIP}')" $LINE_PORT &
writer=$!
both_are_written "at first"
eventually 180 "the schedule reports an upload" eval 'status_of volumeschedule/shop continuous.instant | grep .'

check "another namespace requests a standby" apply standby refused default
eventually 45 "it is refused" message_has default volumestandby/refused sharedRestores
expect "it has no claim" '' kubectl -n default get pvc -o name
check "it is deleted" kubectl -n default delete volumestandby refused --timeout=45s
check "the location shares the backups" kubectl -n "$SPACE" patch volumebackuplocation s3 --type merge \
  --patch "{\"spec\": {\"sharedRestores\": [{\"from\": \"$NS\", \"to\": \"default\"}]}}"
check "the other namespace requests a standby again" apply standby live default
NS=default eventually 180 "it follows" has_reached live "$(now_ms)"
check "its VolumeStandby is deleted" kubectl -n default delete volumestandby live --timeout=45s
eventually 30 "the status says so" plugin_prints 'VolumeStandby live was deleted' status
check "so are its CStorVolumes" kubectl -n "$SPACE" delete cstorvolumes --selector openebs.io/standby=live --timeout=90s
eventually 90 "both are orphans" prints 2 orphan_count
check "they are adopted" kubectl_ballast adopt
NS=default eventually 180 "the standby follows again" has_reached live "$(now_ms)"
check "a source is expanded" expand_claim lines 2Gi
NS=default eventually 150 "its standby grows" volume_has_size lines-live 2Gi
NS=default eventually 90 "it still follows" has_reached live "$(now_ms)"
kubectl_ballast standby list -A
shipped=$(NS=default instant_ms live)
both_are_written "until the end"

destroyed=$(now_ms)
for node in $ALL_NODES; do node_stop "$node"; done
kill $writer 2>/dev/null || true
wait $writer || true

# ---- the second cluster ----

s3_stop
check "the cluster is destroyed, and a new one starts" cluster_replace
s3_start
check "the image is loaded" image_load mysql uml1
csi_begin csi-standby
check "the location is created" create_location
eventually 90 "it is available" prints Available location .phase
check "one command follows the namespace" kubectl_ballast restore-namespace "$NS" --location s3 --follow --timeout 200s
expect "one standby has both claims" '[["lines","mysql"]]' \
  eval 'k get volumestandbys -o json | jq -c "[.items[].spec.claims | map(.name) | sort]"'
first=$(k get volumestandbys -o 'jsonpath={.items[0].metadata.name}')
check "a second standby follows the same backups" apply standby second "$NS"
eventually 150 "the first catches up" has_reached "$first" "$shipped"
check "its volume has no target" has_no_target mysql

check "a drill" kubectl_ballast standby drill "$first" -n "$NS" --suffix drill
eventually 60 "it completes" prints Completed status_of "volumestandby/$first" drill.phase
check "a pod uses a clone" apply csi_pod lines-drill lines-drill
eventually 150 "it runs" pod_is_ready "$NS" lines-drill
check "the clone has the lines of the drill's instant" shows_instant "$(instant_ms "$first" drill.instant)" lines-drill
check "a write to the clone, which must not reach the standby" in_pod lines-drill 'echo drill >/data/lines; sync'
check "the standby still follows" has_phase "volumestandby/$first" Following

eventually 120 "the second catches up" has_reached second "$shipped"
promote "$first" ''
s3_stop
promote second -second
verify "$first" ''
verify second -second

check "the standbys are deleted" k delete volumestandbys --all --timeout=60s
expect "the promoted claims stay" '' k get pvc mysql lines -o 'jsonpath={.items[*].metadata.deletionTimestamp}'
check "the location is deleted" kubectl -n "$SPACE" delete volumebackuplocation/s3 secret/s3 --timeout=60s
eventually 60 "no worker is left" has_no_job
csi_end
