{{/* A release that is upgraded with --reuse-values may have none of these keys; see _csi.tpl. */}}
{{- define "ballast.metricsDefaults" -}}
enabled: false
hostPorts: {csiNode: 9501, ndm: 9502}
podMonitors: {enabled: false, interval: 30s}
rules: {enabled: false, runbookUrl: docs/runbook.md, backupMaxAgeHours: 26, disabled: []}
dashboard: {enabled: false}
{{- end -}}

{{/* The metrics values with defaults filled in. Use as: include "ballast.metrics" . | fromYaml */}}
{{- define "ballast.metrics" -}}
{{- $values := mergeOverwrite (include "ballast.metricsDefaults" . | fromYaml) (deepCopy (.Values.metrics | default dict)) -}}
{{- $_ := set $values "enabled" (or $values.enabled $values.podMonitors.enabled) -}}
{{- if and $values.enabled (eq (int $values.hostPorts.csiNode) (int $values.hostPorts.ndm)) -}}
{{- fail "metrics.hostPorts.csiNode and metrics.hostPorts.ndm must differ" -}}
{{- end -}}
{{- toYaml $values -}}
{{- end -}}

{{/* Environment entries that enable metrics. An older image ignores them, but would refuse a flag. */}}
{{- define "ballast.metricsEnv" -}}
{{- if (include "ballast.metrics" . | fromYaml).enabled -}}
- name: BALLAST_METRICS
  value: "[::]:9500"
{{- end -}}
{{- end -}}

{{- define "ballast.metricsPorts" -}}
{{- if (include "ballast.metrics" . | fromYaml).enabled -}}
ports:
  - {name: exporter, containerPort: 9500}
{{- end -}}
{{- end -}}

{{/*
The same on the host network: (list . "ndm"). It listens only on the node's primary address. The port is
not declared, because the scheduler would then keep the pod off a node where another pod declares it.
*/}}
{{- define "ballast.hostMetricsEnv" -}}
{{- $values := include "ballast.metrics" (index . 0) | fromYaml -}}
{{- if $values.enabled -}}
- name: METRICS_IP
  valueFrom: {fieldRef: {fieldPath: status.podIP}}
- name: BALLAST_METRICS
  value: "[$(METRICS_IP)]:{{ get $values.hostPorts (index . 1) | int }}"
{{- end -}}
{{- end -}}

{{/* Metadata of a monitoring object: (list . "name" extra-labels namespace) */}}
{{- define "ballast.monitoringMetadata" -}}
{{- $top := index . 0 -}}
name: {{ include "ballast.fullname" $top }}-{{ index . 1 }}
namespace: {{ index . 3 | default $top.Release.Namespace | quote }}
labels:
  {{- mergeOverwrite (include "ballast.labels" $top | fromYaml) (index . 2 | default dict) | toYaml | nindent 2 }}
{{- end -}}
