{{/*
`helm upgrade --reuse-values` ignores the new chart's values.yaml, so a release installed without CSI has
none of these keys. Templates cannot read values.yaml; tests/chart.sh checks that this copy agrees with it.
*/}}
{{- define "ballast.csiDefaults" -}}
csi:
  enabled: true
  restrictNodePlugin: true
  groupSnapshots: false
csiController:
  resources:
    requests: {cpu: 10m, memory: 32Mi}
  tolerations:
    - {key: node.kubernetes.io/not-ready, operator: Exists, effect: NoExecute, tolerationSeconds: 15}
    - {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 15}
  provisioner:
    image: registry.k8s.io/sig-storage/csi-provisioner:v6.4.1
    resources:
      requests: {cpu: 10m, memory: 32Mi}
  attacher:
    image: registry.k8s.io/sig-storage/csi-attacher:v4.13.1
    resources:
      requests: {cpu: 10m, memory: 32Mi}
  resizer:
    image: registry.k8s.io/sig-storage/csi-resizer:v2.3.1
    resources:
      requests: {cpu: 10m, memory: 32Mi}
  snapshotter:
    image: registry.k8s.io/sig-storage/csi-snapshotter:v8.7.1
    resources:
      requests: {cpu: 10m, memory: 32Mi}
  snapshotMetadata:
    image: registry.k8s.io/sig-storage/csi-snapshot-metadata:v1.0.0
    resources:
      requests: {cpu: 10m, memory: 32Mi}
csiNode:
  kubeletDir: /var/lib/kubelet
  healthPort: 9808
  resources:
    requests: {cpu: 10m, memory: 32Mi}
  tolerations:
    - operator: Exists
  updateStrategy:
    type: RollingUpdate
sharedVolumes:
  enabled: true
  resources:
    requests: {cpu: 10m, memory: 64Mi}
snapshotController:
  enabled: false
  image: registry.k8s.io/sig-storage/snapshot-controller:v8.7.1
  resources:
    requests: {cpu: 10m, memory: 32Mi}
volumeSnapshotClass:
  create: true
  name: csi-cstor-snapshotclass
  default: true
  deletionPolicy: Delete
{{- end -}}

{{/* The CSI values with defaults filled in. Use as: include "ballast.csiValues" . | fromYaml */}}
{{- define "ballast.csiValues" -}}
{{- $given := pick .Values "csi" "csiController" "csiNode" "sharedVolumes" "snapshotController" "volumeSnapshotClass" -}}
{{- mergeOverwrite (include "ballast.csiDefaults" . | fromYaml) $given | toYaml -}}
{{- end -}}

{{/* The operator's --nfs-servers, or nothing if shared volumes are off. */}}
{{- define "ballast.nfsServers" -}}
{{- $all := include "ballast.csiValues" . | fromYaml -}}
{{- if and $all.csi.enabled $all.sharedVolumes.enabled -}}
{{- $image := printf "%s-nfs:%v" .Values.image.repository (default .Chart.AppVersion .Values.image.tag) -}}
{{- if and (contains "@" $image) (not $all.sharedVolumes.image) -}}
{{- fail "the main image's digest does not identify the NFS image: set sharedVolumes.image, or sharedVolumes.enabled=false" -}}
{{- end -}}
{{- $pod := dict "image" (default $image $all.sharedVolumes.image) -}}
{{- $_ := set $pod "serviceAccount" (include "ballast.serviceAccountName" (list . "nfs")) -}}
{{- range $key := list "nodeSelector" "tolerations" "resources" "seLinuxOptions" -}}
{{- with get $all.sharedVolumes $key }}{{ $_ := set $pod $key . }}{{ end -}}
{{- end -}}
{{- toJson $pod -}}
{{- end -}}
{{- end -}}

{{/* Labels of a CSI workload and of its pods: (list . "csi-node") */}}
{{- define "ballast.csiLabels" -}}
{{- $part := index . 1 -}}
{{- $cstor := printf "openebs-cstor-%s" $part -}}
{{ include "ballast.labels" (index . 0) }}
app.kubernetes.io/component: {{ $part }}
app: ballast-{{ $part }}
{{ include "ballast.cstorLabels" (list $cstor $cstor) }}
{{- end -}}

{{/* Pod metadata: (list . "csi-node" $values) */}}
{{- define "ballast.csiPodMetadata" -}}
{{- $values := index . 2 -}}
labels:
  {{- include "ballast.csiLabels" . | nindent 2 }}
  {{- with $values.podLabels }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
{{- with $values.podAnnotations }}
annotations:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end -}}

{{/* A binding and the head of its role, to be followed by `rules`: (list . "csi-node" "ClusterRole") */}}
{{- define "ballast.boundRole" -}}
{{- $top := index . 0 -}}
{{- $part := index . 1 -}}
{{- $kind := index . 2 -}}
{{- $name := printf "%s-%s" (include "ballast.fullname" $top) $part -}}
{{- $metadata := dict "name" $name "labels" (include "ballast.labels" $top | fromYaml) -}}
{{- if eq $kind "Role" }}{{ $_ := set $metadata "namespace" $top.Release.Namespace }}{{ end -}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ $kind }}Binding
metadata:
  {{- toYaml $metadata | nindent 2 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: {{ $kind }}
  name: {{ $name }}
subjects:
  - kind: ServiceAccount
    name: {{ include "ballast.serviceAccountName" (list $top $part) }}
    namespace: {{ $top.Release.Namespace }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ $kind }}
metadata:
  {{- toYaml $metadata | nindent 2 }}
{{- end -}}
