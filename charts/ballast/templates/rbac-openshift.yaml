{{- /*
OpenShift admits privileged pods only for accounts that may use that SecurityContextConstraint. The other
pods run under the default one: see "ballast.podSecurity".
*/}}
{{- if and .Values.rbac.create (include "ballast.openShift" .) }}
{{- $all := include "ballast.csiValues" . | fromYaml }}
{{- $parts := list "data" }}
{{- if .Values.ndm.enabled }}{{ $parts = append $parts "ndm" }}{{ end }}
{{- if $all.csi.enabled }}{{ $parts = append $parts "csi-node" }}{{ end }}
{{- if include "ballast.nfsServers" . }}{{ $parts = append $parts "nfs" }}{{ end }}
{{- $name := printf "%s-privileged" (include "ballast.fullname" .) }}
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "ballast.labels" . | nindent 4 }}
rules:
  - apiGroups: [security.openshift.io]
    resources: [securitycontextconstraints]
    resourceNames: [privileged]
    verbs: [use]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "ballast.labels" . | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ $name }}
subjects:
  {{- range $parts }}
  - kind: ServiceAccount
    name: {{ include "ballast.serviceAccountName" (list $ .) }}
    namespace: {{ $.Release.Namespace }}
  {{- end }}
{{- end }}
