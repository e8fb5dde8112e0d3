#!/usr/bin/env bash
# Every command of `kubectl ballast`, through kubectl, on a volume that a pod writes to and while a pool is stopped.
# PLUGIN_VOLUMES=100 also compares the time of `status` with `kubectl get cstorvolumes`.
# PLUGIN names the program to use as the plugin; the default is the one that runs in the cluster.
#
# cluster: nodes=3 uml=1
# minutes: 15
# covers: crates/dashboard/ crates/kubectl/ crates/overview/
source "$K8S_LIB/scenario.sh"
source "$K8S_LIB/ballast.sh"
source "$K8S_LIB/csi.sh"

if [ "$CSI_REPLICAS" != 3 ]; then
  skipped "the plugin" "needs three pool nodes"
  exit
fi
readonly PLUGINS=$SCRATCH/plugins DASHBOARD=127.0.0.1:8260 COPY=ballast.test/copy
PATH=$PLUGINS:$PATH

install_plugin() {
  mkdir "$PLUGINS" || return 1
  if [ -n "${PLUGIN:-}" ]; then
    cp "$PLUGIN" "$PLUGINS/kubectl-ballast"
  else
    # shellcheck disable=SC2016
    node_exec node1 sh -c 'cat "/proc/$(pgrep -o -x ballast)/exe"' >"$PLUGINS/kubectl-ballast"
  fi && chmod +x "$PLUGINS/kubectl-ballast" && ln -s kubectl-ballast "$PLUGINS/kubectl_complete-ballast"
}
# The command succeeds, fits 100 columns, and matches a pattern. The output is kept for the log.
shows() { # pattern argument...
  local output
  output=$(kubectl ballast "${@:2}" 2>&1) || { echo "$output"; return 1; }
  echo "$output"
  ! grep -E '^.{101}' <<<"$output" && tr '\n' ' ' <<<"$output" | grep -qE -- "$1" &&
    printf '$ kubectl ballast %s\n%s\n\n' "${*:2}" "$output" >>"$SCRATCH/shown"
}
reports() { kubectl ballast "${@:2}" -o json | jq -e "., ($1)"; } # jq-condition argument...
fails_with() { # text argument...
  local output
  if output=$(kubectl ballast "${@:2}" 2>&1); then return 1; fi
  echo "$output"
  grep -qF -- "$1" <<<"$output"
}
doctor_objects_to() {
  { kubectl ballast doctor -o json 2>/dev/null || true; } | jq -r '[.items[] | select(.result != "ok") | .name | ltrimstr("node ")] | join(" ")'
}
completes() { kubectl __complete ballast "$1" | grep -x "$2"; }
dashboard_reports() { node_exec control curl -fsS -m 20 "http://$DASHBOARD/api/state" | jq -e ".io.cause, ($1)"; }
bundle_is_clean() {
  local secret files=$SCRATCH/ballast-support
  secret=$(kubectl get volumeattachments -o json | jq -er '.items[0].status.attachmentMetadata.chapSecret') &&
    tar -xzf "$SCRATCH/bundle.tar.gz" -C "$SCRATCH" &&
    grep -q chapSecret "$files/objects/volumeattachments.json" &&
    grep -q "$(volume_of data)" "$files/objects/cstorvolumes.json" &&
    grep -q 'serving metrics' "$files/logs/$(target_of data)"/*.log &&
    ! grep -rlF -e "$secret" -e 'PRIVATE KEY' "$files"
}

# ---- the time of `status` ----

# Copies of the real volume's objects, with their statuses. Nothing serves them.
copies() { # volume-phase
  local volume
  volume=$(volume_of data)
  {
    kubectl -n "$SPACE" get cstorvolumes,cstorvolumereplicas -l "openebs.io/persistent-volume=$volume" -o json
    k get "pv/$volume" pvc/data -o json
  } | jq -s --arg volume "$volume" --arg mark $COPY --arg phase "$1" --argjson count "$PLUGIN_VOLUMES" '
    [.[].items[] | select(.metadata.labels[$mark] == null) | del(.spec.claimRef.uid, .spec.claimRef.resourceVersion)
      | .metadata |= {name, namespace, annotations, labels: (.labels + {($mark): "true"})}
      | if .kind == "CStorVolume" then .status.phase = $phase
        elif .kind == "PersistentVolume" then .spec.persistentVolumeReclaimPolicy = "Retain"
        elif .kind == "PersistentVolumeClaim" then del(.metadata.annotations) else . end] | tojson
    | {apiVersion: "v1", kind: "List", items: [range($count) as $n
      | gsub($volume; $volume[:-4] + "\(1000 + $n)") | gsub("\"data\""; "\"data-\($n)\"") | fromjson[]]}'
}
create_copies() { copies Healthy | kubectl create -f - >/dev/null; }
copies_are_bound() { k get pvc -o json | jq -e 'all(.items[]; .status.phase == "Bound")'; }
set_copies() { # phase
  copies "$1" | jq '.items |= map(select(.kind | startswith("CStor")))' |
    kubectl apply --server-side --force-conflicts --subresource=status -f - >/dev/null
}
microseconds() { # command...
  local begun=${EPOCHREALTIME/./}
  "$@" >/dev/null || return 1
  echo $((${EPOCHREALTIME/./} - begun))
}
# Alternates the two commands, so that both see the same load, and prints their medians.
compare() { # description
  local get=() status=() ratio
  for _ in {1..21}; do
    get+=("$(microseconds kubectl -n "$SPACE" get cstorvolumes)") status+=("$(microseconds kubectl ballast status)")
  done
  get=("$(printf '%s\n' "${get[@]}" | sort -n | sed -n 11p)") status=("$(printf '%s\n' "${status[@]}" | sort -n | sed -n 11p)")
  ratio=$((status[0] * 100 / get[0]))
  printf 'MEASURED %s: status %d ms, get cstorvolumes %d ms, ratio %d.%02d\n' \
    "$1" $((status[0] / 1000)) $((get[0] / 1000)) $((ratio / 100)) $((ratio % 100))
}
measure() {
  check "the operator is stopped" kubectl -n "$SPACE" scale deployment/openebs-operator --replicas=0
  eventually 60 "its pod is gone" pods_are_gone "$SPACE" app.kubernetes.io/component=operator
  eventually 60 "status does not trust the old states" shows 'Health: +Unknown' status
  check "$PLUGIN_VOLUMES copies of the volume's objects" create_copies
  eventually 120 "their claims are bound" copies_are_bound
  for phase in Healthy Degraded; do
    check "they are $phase" set_copies $phase
    check "status counts them" reports "(.volumes | add) == $PLUGIN_VOLUMES + 1" status
    compare "$PLUGIN_VOLUMES $phase volumes"
  done
  check "the copies are deleted" kubectl delete cstorvolumereplicas,cstorvolumes,pvc,pv -A -l $COPY --wait=false
  check "the operator is started" kubectl -n "$SPACE" scale deployment/openebs-operator --replicas=1
}

csi_begin csi-plugin
check "the plugin is on the PATH" install_plugin
check "a claim" apply csi_claim data 1Gi 'volumeMode: Block'
check "a pod" apply csi_block_pod writer data
eventually 240 "the pod runs" pod_is_ready "$NS" writer
check "it keeps writing" in_pod writer \
  '(while dd if=/dev/urandom of=/dev/data bs=4096 count=8 oflag=direct; do sleep 0.2; done) >/dev/null 2>&1 &'
check "a snapshot is requested" apply csi_snapshot nightly data
pool=$(csi_pools | jq -r '.items[] | select(.spec.hostName == "node3") | .metadata.name')

eventually 90 "status" shows 'Health: +Healthy .*Nodes: +4 Healthy .*Pools: +3 Healthy .*Volumes: +1 Healthy' status
check "volumes" shows 'data +Healthy +1Gi .* 3/3 +node1 node2 node3 +writer' volumes -n "$NS"
check "volumes of all namespaces" reports ".items[0] | .namespace == \"$NS\" and .name == \"$(volume_of data)\"" volumes -A
check "volumes of the context's namespace" shows 'No volumes found in namespace default' volumes
check "pools" shows "$pool +node3 +Healthy" pools
check "disks" shows "InUse .*in pool $pool" disks --node node3
eventually 90 "snapshots" shows 'nightly +data +yes +1Gi' snapshots -n "$NS"
check "backups" shows 'No backups found' backups -A
check "describe volume" shows 'Used by: +writer on .*State: +Healthy .* leader +Healthy .*nightly' describe volume data -n "$NS"
check "describe pool" shows "Node: +node3 .*$NS/data +Healthy" describe pool "$pool"
eventually 60 "top" shows 'W-IOPS .* data .* [1-9][0-9]* +[0-9.]+[KM]i +[0-9.]+(us|ms|s) $' top -n "$NS"
# The nodes in namespaces have no iscsid, and the guest has one.
check "doctor fails" fails_with '3 failed and 0 are unknown' doctor
expect "but only for the nodes without iscsid" "$NODES" doctor_objects_to
check "support-bundle" shows 'Wrote [0-9]+ objects and [1-9][0-9]* logs' support-bundle "$SCRATCH/bundle.tar.gz"
check "it has objects and logs, but not the CHAP secret" bundle_is_clean
check "completion" completes vol volumes
check "an unknown context is refused" fails_with 'cannot use the kubeconfig' status --context other

# kubectl replaces itself with the plugin, so this is the dashboard's process.
setpriv --pdeathsig KILL kubectl ballast dashboard --listen $DASHBOARD >"$SCRATCH/dashboard" 2>&1 &
dashboard=$!
eventually 60 "the dashboard has the volume, its snapshot and its writes" dashboard_reports \
  '(.overview.volumes[0] | .pvc == "data" and .snapshots[0].ready) and any(.io.points[]; .write.iops > 0)'
check "the dashboard has its pod" dashboard_reports ".users[\"$NS/data\"][0].name == \"writer\""

check "node3 is cordoned" kubectl cordon node3
check "its pool is stopped" kubectl -n "$SPACE" delete pods -l "openebs.io/cstor-pool=$pool"
eventually 90 "status names the pool and the volume" shows "Health: +Degraded .*pool $pool +Offline.*volume $NS/data +Degraded" status
check "status can select the events of failovers" reports '.failovers | type == "array"' status
eventually 30 "volumes gives the cause" shows 'data +Degraded .* 2/3 .*2 of 3 replicas' volumes -n "$NS"
eventually 30 "pools gives the cause" shows "$pool +node3 +Offline .*its pod cannot be scheduled" pools
check "describe volume gives the next step" shows "Next step: +Bring back pool $pool" describe volume "$NS/data"
check "describe pool gives the next step" shows "Next step: .*kubectl uncordon node3" describe pool "$pool"
eventually 60 "top still sees writes" reports '.items[0].write.iops > 0' top -A
eventually 30 "the dashboard shows it" dashboard_reports '.overview.health == "Degraded"'
kill $dashboard
wait $dashboard || true
check "node3 is uncordoned" kubectl uncordon node3
eventually 180 "status is healthy again" reports '.health == "Healthy"' status
check "the pod is deleted" k delete pod writer
kubectl ballast doctor >>"$SCRATCH/shown" 2>&1 || true
sed 's/^/    /' "$SCRATCH/shown"

if [ -n "${PLUGIN_VOLUMES:-}" ]; then measure; fi
csi_end
