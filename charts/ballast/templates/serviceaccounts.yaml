{{- if .Values.serviceAccount.create }}
{{- $all := include "ballast.csiValues" . | fromYaml }}
{{- $parts := list "ndm" "operator" "provisioner" "data" }}
{{- if $all.csi.enabled }}
{{- $parts = concat $parts (list "csi-controller" "csi-node") }}
{{- if $all.sharedVolumes.enabled }}{{ $parts = append $parts "nfs" }}{{ end }}
{{- if $all.snapshotController.enabled }}{{ $parts = append $parts "snapshot-controller" }}{{ end }}
{{- end }}
{{- range $part := $parts }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "ballast.serviceAccountName" (list $ $part) }}
  namespace: {{ $.Release.Namespace }}
  labels:
    {{- include "ballast.labels" $ | nindent 4 }}
  {{- $annotations := $.Values.serviceAccount.annotations | default dict }}
  {{- if eq $part "operator" }}
  {{- $annotations = merge (dict) ($.Values.serviceAccount.operatorAnnotations | default dict) $annotations }}
  {{- end }}
  {{- with $annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
{{- with $.Values.image.pullSecrets }}
# Pods of pools and targets, which the operator makes, get them from here too.
imagePullSecrets:
  {{- range . }}
  - name: {{ . }}
  {{- end }}
{{- end }}
# A pod that needs the API asks for it.
automountServiceAccountToken: false
{{- end }}
{{- end }}
