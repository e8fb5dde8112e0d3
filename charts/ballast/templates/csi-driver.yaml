{{- $all := include "ballast.csiValues" . | fromYaml }}
{{- if $all.csi.enabled }}
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata:
  name: cstor.csi.openebs.io
  labels:
    {{- include "ballast.labels" . | nindent 4 }}
spec:
  # Attaching admits a node to the target; detaching revokes its access.
  attachRequired: true
  podInfoOnMount: false
  fsGroupPolicy: File
  volumeLifecycleModes: [Persistent]
{{- end }}
