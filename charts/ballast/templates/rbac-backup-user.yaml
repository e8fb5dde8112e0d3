{{- if .Values.rbac.create }}
# For a RoleBinding in each namespace whose users manage their own backups and reverts.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ include "ballast.fullname" . }}-backup-user
  labels:
    {{- include "ballast.labels" . | nindent 4 }}
rules:
  - apiGroups: [openebs.io]
    resources: [volumebackups, volumebackupsources, volumehistories, volumerestores, volumereverts, volumeschedules, volumestandbys]
    verbs: [get, list, watch, create, update, patch, delete]
{{- end }}
