{{/* The storageNetwork values, with defaults for `helm upgrade --reuse-values`. Use with fromYaml. */}}
{{- define "ballast.storageNetwork" -}}
{{- $network := mergeOverwrite (dict "subnet" "" "firstPort" 12000) (.Values.storageNetwork | default dict) -}}
{{- if and $network.subnet (eq (toString (include "ballast.tls" . | fromYaml).enabled) "false") -}}
{{- fail "storageNetwork.subnet needs mutual TLS; set tls.enabled=true" -}}
{{- end -}}
{{- toYaml $network -}}
{{- end -}}
