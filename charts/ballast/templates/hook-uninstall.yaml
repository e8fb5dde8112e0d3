{{- /*
Before: refuse while there is data, because nobody would serve it and no finalizer would ever be taken away.
After: delete what the parts wrote into the API at run time. Definitions stay, and so do sparse files.
*/}}
{{- $hooks := ternary "post-delete" "pre-delete,post-delete" .Values.uninstall.force }}
{{- include "ballast.hookAccount" (list . "uninstall" $hooks) }}
{{- if .Values.rbac.create }}
{{- $name := printf "%s-uninstall" (include "ballast.fullname" .) }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $name }}
  labels:
    {{- include "ballast.labels" . | nindent 4 }}
  annotations:
    {{- include "ballast.hook" (list $hooks "2") | nindent 4 }}
rules:
  - apiGroups: [openebs.io]
    resources: [storagepoolclaims, cstorpools]
    verbs: [list]
  - apiGroups: [openebs.io]
    resources: [disks]
    verbs: [list, delete]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "ballast.labels" . | nindent 4 }}
  annotations:
    {{- include "ballast.hook" (list $hooks "2") | nindent 4 }}
rules:
  - apiGroups: [openebs.io]
    resources: [cstorvolumes]
    verbs: [list]
  - apiGroups: [cstor.openebs.io]
    resources: [cstorpoolclusters]
    verbs: [list]
  - apiGroups: [openebs.io]
    resources: [blockdevices]
    verbs: [list, delete]
  - apiGroups: [""]
    resources: [configmaps, secrets]
    verbs: [list, delete]
  - apiGroups: [apps]
    resources: [deployments]
    verbs: [list, delete]
  - apiGroups: [batch]
    resources: [jobs]
    verbs: [list, delete]
  - apiGroups: [policy]
    resources: [poddisruptionbudgets]
    verbs: [list, delete]
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [list, delete]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "ballast.labels" . | nindent 4 }}
  annotations:
    {{- include "ballast.hook" (list $hooks "3") | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ $name }}
subjects:
  - kind: ServiceAccount
    name: {{ include "ballast.serviceAccountName" (list . "uninstall") }}
    namespace: {{ .Release.Namespace }}
{{- end }}
{{- if not .Values.uninstall.force }}
---
{{ include "ballast.hookJob" (dict "top" . "part" "uninstall" "hooks" "pre-delete" "args" (list "uninstall-check") "name" (printf "%s-uninstall-check" (include "ballast.fullname" .))) }}
{{- end }}
---
{{ include "ballast.hookJob" (dict "top" . "part" "uninstall" "hooks" "post-delete" "args" (list "uninstall-clean") "name" (printf "%s-uninstall-clean" (include "ballast.fullname" .))) }}
