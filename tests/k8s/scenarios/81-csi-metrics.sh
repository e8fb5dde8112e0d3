#!/usr/bin/env bash
# A real Prometheus discovers and scrapes every component, and evaluates the chart's alerts and dashboard queries.
# The Prometheus Operator is not installed: `prometheus_config` translates the PodMonitors in its place.
#
# cluster: nodes=3 uml=1
# minutes: 15
# covers: crates/metrics/ charts/ballast/files/ charts/ballast/templates/_metrics.tpl
# covers: charts/ballast/templates/podmonitors.yaml charts/ballast/templates/prometheusrule.yaml
source "$K8S_LIB/scenario.sh"
source "$K8S_LIB/ballast.sh"
source "$K8S_LIB/csi.sh"

readonly CHART_DIR=$K8S_DIR/../../charts/ballast
readonly PROMETHEUS=127.0.0.1:9090 DATA='pvc="data", pvc_namespace="csi-metrics"'
# Not the system's: Debian builds it without Kubernetes discovery.
readonly PROGRAM=$K8S_DIR/../../target/tools/prometheus
[ -x "$PROGRAM" ] || { skipped "metrics" "prometheus is not installed (scripts/install-tools.sh)"; exit; }

rendered() { # template
  helm template openebs "$CHART_DIR" --namespace "$SPACE" --values "$CHART_DIR/ci/monitoring-values.yaml" \
    --show-only "templates/$1.yaml" | kubectl patch --local -f - --type merge --patch '{}' -o json
}
prometheus_config() {
  rendered prometheusrule | jq .spec >"$SCRATCH/rules.yaml" &&
    rendered podmonitors | jq --slurp --arg kubeconfig "$STATE/admin.kubeconfig" '
      def relabelings: map(with_entries(.key |= ({sourceLabels: "source_labels", targetLabel: "target_label"}[.] // .)));
      def keep($name; $regex): {action: "keep", source_labels: ["__meta_kubernetes_pod_" + $name], $regex};
      {
        global: {scrape_interval: "3s", evaluation_interval: "3s"},
        rule_files: ["rules.yaml"],
        scrape_configs: map(.spec.podMetricsEndpoints[] as $endpoint | {
          job_name: .metadata.name,
          kubernetes_sd_configs: [{role: "pod", kubeconfig_file: $kubeconfig, namespaces: {names: [.metadata.namespace]}}],
          relabel_configs: ([
            (.spec.selector.matchLabels | to_entries[] | keep("label_" + (.key | gsub("\\W"; "_")); .value)),
            ($endpoint.port // empty | keep("container_port_name"; .)),
            {source_labels: ["__meta_kubernetes_namespace"], target_label: "namespace"},
            {source_labels: ["__meta_kubernetes_pod_name"], target_label: "pod"}
          ] + ($endpoint.relabelings | relabelings)),
          metric_relabel_configs: ($endpoint.metricRelabelings // [] | relabelings)
        })
      }' >"$SCRATCH/prometheus.yaml"
}
api() { inside_network control curl --silent --show-error --noproxy '*' --max-time 20 "http://$PROMETHEUS/api/v1/$1" "${@:2}"; }
holds() { api query --data-urlencode "query=$1" | jq -ec '., (.data.result | length > 0)'; } # query
every_pod_is_scraped() {
  local pods
  pods=$(kubectl -n "$SPACE" get pods -o name | sed 's|^pod/||' | grep -v snapshot-controller | sort)
  [ "$(api query --data-urlencode 'query=up == 1' | jq -r '.data.result[].metric.pod' | sort)" = "$pods" ] ||
    { api targets | jq -c '.data.activeTargets[] | [.labels.pod, .scrapeUrl, .health, .lastError]'; return 1; }
}
rules_are_healthy() { api rules | jq -ec '[.data.groups[].rules[] | .lastError // .health] | unique | ., . == ["ok"]'; }
# No rebuild runs here; tests/system/metrics covers those series.
dashboard_has_data() {
  local query
  rendered grafana-dashboard | jq -r '.data["ballast.json"] | fromjson | .panels[].targets[]?.expr
    | select(contains("ballast_rebuild_") | not) | gsub("\\$__rate_interval"; "5m") | gsub("\\$(namespace|pvc)"; ".*")' >"$SCRATCH/queries"
  [ -s "$SCRATCH/queries" ] || return 1
  while read -r query; do holds "$query" >/dev/null || { echo "no data: $query"; return 1; }; done <"$SCRATCH/queries"
}
workload() {
  csi_claim data 1Gi
  csi_pod writer data
}
# Only the object, with a status set by hand; 80-csi-backup takes real backups.
record_backup() { # name phase
  k apply -f - <<<"{apiVersion: openebs.io/v1alpha1, kind: VolumeBackup, metadata: {name: $1}, spec: {claimName: data, location: none}}" &&
    k patch volumebackup "$1" --subresource status --type merge \
      --patch "{\"status\": {\"phase\": \"$2\", \"snapshotTime\": \"$(date -u -d '2 hours ago' +%FT%TZ)\"}}" &&
    sleep 2 && prints "$2" k get volumebackup "$1" -o 'jsonpath={.status.phase}'
}
signal_pool() { # signal
  local at
  at=$(kubectl -n "$SPACE" get pod "$pool_pod" -o 'jsonpath={.spec.nodeName} {.status.containerStatuses[0].containerID}')
  node_exec "${at% *}" ctr --address /run/containerd/containerd.sock --namespace k8s.io tasks kill --signal "$1" "${at#* containerd://}"
}

only_the_backup_alerts() { holds ALERTS && holds 'count(ALERTS) == 1 and on () ALERTS{alertname="BallastBackupFailed"}'; }
no_watch_has_failed() {
  kubectl -n "$SPACE" logs -l app.kubernetes.io/component=operator --tail=-1 | grep -F 'watch for metrics failed' || true
  holds 'sum(ballast_watch_errors_total) == 0'
}

csi_begin csi-metrics --set metrics.enabled=true --set operator.replicas=2
check "a claim and a pod are created" apply workload
check "the chart's monitors and rules are rendered" prometheus_config
setpriv --pdeathsig KILL nsenter --net="/run/netns/$(namespace_of control)" "$PROGRAM" \
  --config.file="$SCRATCH/prometheus.yaml" --storage.tsdb.path="$SCRATCH/tsdb" --web.listen-address=$PROMETHEUS --log.level=error &
prometheus_pid=$!
eventually 240 "the pod runs" pod_is_ready "$NS" writer
check "it writes" in_pod writer 'dd if=/dev/zero of=/data/file bs=1M count=4 conv=fsync'
# The kubelet mounts the operator's certificate a minute or two after a new install.
eventually 180 "a pool is scrubbed" kubectl -n "$SPACE" exec deployment/openebs-operator -- \
  ballast pool scrub start --at "$(csi_pools | jq -r '.items[0].status.endpoint')"
eventually 30 "a complete backup is recorded" record_backup first Completed
eventually 30 "so is a failed one" record_backup second Failed

eventually 90 "every pod of Ballast is scraped once" every_pod_is_scraped
eventually 30 "there are seven components" holds 'count(count by (job) (up)) == 7'
eventually 30 "one of two operators leads" holds 'avg(ballast_leader{job="ballast-operator"}) == 0.5'
eventually 30 "only the leader reports the volume, with its PVC" holds "count(ballast_volume_phase{$DATA, phase=\"Healthy\"} == 1) == 1"
eventually 30 "the target's and the pools' series join with the PVC" \
  holds "ballast_volume_written_bytes_total * on (volume) ballast_volume_info{$DATA} > 2^22 and on (volume) ballast_volume_used_bytes > 2^22"
eventually 30 "cStor's series have cStor's labels" holds 'openebs_volume_status{openebs_pv=~"pvc-.+"} == 3 and on () openebs_pool_size{cstor_pool!=""}'
eventually 30 "both halves of the CSI driver count calls" holds 'count(ballast_csi_calls_total{method=~"CreateVolume|NodeStageVolume", code="Ok"}) == 2'
eventually 30 "the backup is two hours old" holds "ballast_backup_age_seconds{$DATA} >= 7200 < 7800"
eventually 30 "the operator may watch every kind" no_watch_has_failed
eventually 60 "the dashboard's queries return data" dashboard_has_data
eventually 30 "the failed backup raises its alert" holds "ALERTS{alertname=\"BallastBackupFailed\", $DATA}"

pool_pod=$(pod_of app=cstor-pool)
check "a pool hangs" signal_pool STOP
eventually 60 "the volume's alert names its PVC" holds "ALERTS{alertname=\"BallastVolumeDegraded\", $DATA}"
eventually 60 "the pool raises its alert" holds 'ALERTS{alertname="BallastPoolOffline"}'
check "the pool is killed" signal_pool KILL
eventually 120 "only the backup's alert remains" only_the_backup_alerts
check "every rule evaluates" rules_are_healthy

kill $prometheus_pid
wait $prometheus_pid || true
check "the backup records are deleted" k delete volumebackups --all --timeout=60s
csi_end
