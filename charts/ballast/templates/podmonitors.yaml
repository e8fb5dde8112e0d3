{{- $values := include "ballast.metrics" . | fromYaml }}
{{- if $values.podMonitors.enabled }}
{{- $parts := list "pool" "target" "operator" }}
{{- if .Values.provisioner.enabled }}{{ $parts = append $parts "provisioner" }}{{ end }}
{{- if .Values.ndm.enabled }}{{ $parts = append $parts "ndm" }}{{ end }}
{{- if (include "ballast.csiValues" . | fromYaml).csi.enabled }}{{ $parts = concat $parts (list "csi-controller" "csi-node") }}{{ end }}
{{- $apps := dict "pool" "cstor-pool" "target" "cstor-volume-manager" }}
{{- $hostPorts := dict "csi-node" $values.hostPorts.csiNode "ndm" $values.hostPorts.ndm }}
{{- range $part := $parts }}
{{- $hostPort := get $hostPorts $part }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  {{- include "ballast.monitoringMetadata" (list $ $part $values.podMonitors.labels "") | nindent 2 }}
spec:
  selector:
    matchLabels:
      {{- if hasKey $apps $part }}
      app: {{ get $apps $part }}
      {{- else }}
      {{- include "ballast.selectorLabels" (list $ $part) | nindent 6 }}
      {{- end }}
  podMetricsEndpoints:
    - interval: {{ $values.podMonitors.interval }}
      {{- if not $hostPort }}
      port: exporter
      {{- end }}
      relabelings:
        # The alerts and the dashboard select by this name.
        - {action: replace, targetLabel: job, replacement: ballast-{{ $part }}}
        {{- if $hostPort }}
        # The pod does not declare its host port.
        - {action: keep, sourceLabels: [__meta_kubernetes_pod_container_name], regex: {{ $part }}}
        - {action: replace, sourceLabels: [__meta_kubernetes_pod_ip], regex: "([^:]+)", targetLabel: __address__, replacement: "${1}:{{ int $hostPort }}"}
        - {action: replace, sourceLabels: [__meta_kubernetes_pod_ip], regex: "(.*:.*)", targetLabel: __address__, replacement: "[${1}]:{{ int $hostPort }}"}
        {{- end }}
      {{- if has $part (list "pool" "target" "operator") }}
      # cStor's names for the labels of its series.
      metricRelabelings:
        - {action: replace, sourceLabels: [__name__, volume], regex: "openebs_.*;(.+)", targetLabel: openebs_pv}
        - {action: replace, sourceLabels: [__name__, pool], regex: "openebs_.*;(.+)", targetLabel: cstor_pool}
      {{- end }}
{{- end }}
{{- end }}
