{{- $all := include "ballast.csiValues" . | fromYaml }}
{{- $values := $all.volumeSnapshotClass }}
{{- if and $all.csi.enabled $values.create (.Capabilities.APIVersions.Has "snapshot.storage.k8s.io/v1") }}
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshotClass
metadata:
  name: {{ $values.name | quote }}
  labels:
    {{- include "ballast.labels" . | nindent 4 }}
  {{- if $values.default }}
  annotations:
    snapshot.storage.kubernetes.io/is-default-class: "true"
  {{- end }}
driver: cstor.csi.openebs.io
deletionPolicy: {{ $values.deletionPolicy }}
{{- end }}
