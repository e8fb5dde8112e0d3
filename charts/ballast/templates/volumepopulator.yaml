{{- /* Without it, the validator of data sources warns on each PVC that names a VolumeBackupSource. */}}
{{- $all := include "ballast.csiValues" . | fromYaml }}
{{- if and $all.csi.enabled (.Capabilities.APIVersions.Has "populator.storage.k8s.io/v1beta1") }}
apiVersion: populator.storage.k8s.io/v1beta1
kind: VolumePopulator
metadata:
  name: volumebackupsources.openebs.io
  labels:
    {{- include "ballast.labels" . | nindent 4 }}
sourceKind:
  group: openebs.io
  kind: VolumeBackupSource
{{- end }}
