{{/* The tls values, with defaults for `helm upgrade --reuse-values`. Use as: include "ballast.tls" . | fromYaml */}}
{{- define "ballast.tls" -}}
{{- $defaults := dict "enabled" "auto" "caSecret" "" "lifetimeSeconds" 7776000 "propagationSeconds" 180 -}}
{{- $tls := mergeOverwrite $defaults (.Values.tls | default dict) -}}
{{- if lt (int64 $tls.lifetimeSeconds) (mul 4 (int64 $tls.propagationSeconds)) -}}
{{- fail "tls.lifetimeSeconds must be at least four times tls.propagationSeconds" -}}
{{- end -}}
{{- toYaml $tls -}}
{{- end -}}
