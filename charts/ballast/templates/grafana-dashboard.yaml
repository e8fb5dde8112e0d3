{{- $values := (include "ballast.metrics" . | fromYaml).dashboard }}
{{- if $values.enabled }}
{{- $labels := $values.labels | default (dict "grafana_dashboard" "1") }}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "ballast.monitoringMetadata" (list . "grafana-dashboard" $labels $values.namespace) | nindent 2 }}
data:
  ballast.json: |
    {{- .Files.Get "files/dashboard.json" | trim | nindent 4 }}
{{- end }}
