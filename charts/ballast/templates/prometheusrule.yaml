{{- $values := (include "ballast.metrics" . | fromYaml).rules }}
{{- if $values.enabled }}
{{- $groups := (.Files.Get "files/alerts.yaml" | fromYaml).groups }}
{{- $unknown := $values.disabled }}
{{- range $group := $groups }}
{{- $rules := list }}
{{- range $rule := $group.rules }}
{{- if $rule.alert }}
{{- $unknown = without $unknown $rule.alert }}
{{- $_ := set $rule.annotations "runbook_url" (replace "docs/runbook.md" $values.runbookUrl $rule.annotations.runbook_url) }}
{{- else if eq $rule.record "ballast:backup_max_age:seconds" }}
{{- $_ := set $rule "expr" (printf "vector(%d)" (mul $values.backupMaxAgeHours 3600)) }}
{{- end }}
{{- if not (has $rule.alert $values.disabled) }}{{ $rules = append $rules $rule }}{{ end }}
{{- end }}
{{- $_ := set $group "rules" $rules }}
{{- end }}
{{- with $unknown }}{{ fail (printf "metrics.rules.disabled: there is no alert %s" (join ", " .)) }}{{ end }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- include "ballast.monitoringMetadata" (list . "alerts" $values.labels "") | nindent 2 }}
spec:
  groups:
    {{- toYaml $groups | nindent 4 }}
{{- end }}
