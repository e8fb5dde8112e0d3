{{- $all := include "ballast.csiValues" . | fromYaml }}
{{- if and $all.csi.enabled $all.csi.snapshotMetadataSecret }}
apiVersion: v1
kind: Service
metadata:
  name: {{ include "ballast.fullname" . }}-snapshot-metadata
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "ballast.csiLabels" (list . "csi-controller") | nindent 4 }}
spec:
  selector:
    {{- include "ballast.selectorLabels" (list . "csi-controller") | nindent 4 }}
  ports:
    - {name: grpc, port: 6443, targetPort: 50051}
{{- end }}
