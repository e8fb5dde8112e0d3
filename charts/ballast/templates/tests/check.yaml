{{- /*
`helm test`: whether the installation works, by `ballast check`. It only reads.
*/}}
{{- $hooks := "test" }}
{{- include "ballast.hookAccount" (list . "check" $hooks) }}
{{- if .Values.rbac.create }}
{{- $name := printf "%s-check" (include "ballast.fullname" .) }}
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
  - apiGroups: [apiextensions.k8s.io]
    resources: [customresourcedefinitions]
    resourceNames:
      - storagepoolclaims.openebs.io
      - cstorpools.openebs.io
      - cstorvolumes.openebs.io
      - cstorvolumereplicas.openebs.io
      - blockdevices.openebs.io
      - blockdeviceclaims.openebs.io
      - disks.openebs.io
      - cstorpoolclusters.cstor.openebs.io
      - cstorpoolinstances.cstor.openebs.io
      - cstorvolumepolicies.cstor.openebs.io
      - volumebackuplocations.openebs.io
      - volumebackups.openebs.io
      - volumebackupsources.openebs.io
      - volumehistories.openebs.io
      - volumerestores.openebs.io
      - volumereverts.openebs.io
      - volumeschedules.openebs.io
      - volumestandbys.openebs.io
    verbs: [get]
  - apiGroups: [openebs.io]
    resources: [storagepoolclaims, cstorpools]
    verbs: [list]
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
    resources: [cstorvolumes, blockdevices]
    verbs: [list]
  - apiGroups: [cstor.openebs.io]
    resources: [cstorpoolclusters]
    verbs: [list]
  - apiGroups: [apps]
    resources: [daemonsets, deployments]
    verbs: [list]
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    resourceNames: [ballast-operator, ballast-provisioner]
    verbs: [get]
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
    name: {{ include "ballast.serviceAccountName" (list . "check") }}
    namespace: {{ .Release.Namespace }}
{{- end }}
---
{{ $args := list "check" }}
{{- if not .Values.provisioner.enabled }}{{ $args = concat $args (list "--without" "provisioner") }}{{ end }}
{{- $all := include "ballast.csiValues" . | fromYaml }}
{{- if not $all.csi.enabled }}{{ $args = concat $args (list "--without" "csi") }}{{ end }}
{{- if not .Values.ndm.enabled }}{{ $args = concat $args (list "--without" "ndm") }}{{ end }}
{{- include "ballast.hookJob" (dict "top" . "part" "check" "hooks" $hooks "args" $args "name" (printf "%s-check" (include "ballast.fullname" .))) }}
