{{- if and .Values.rbac.create (include "ballast.nfsServers" .) }}
{{ include "ballast.boundRole" (list . "nfs" "Role") }}
rules:
  # A server watches its volume for the nodes that may mount it.
  - apiGroups: [openebs.io]
    resources: [cstorvolumes]
    verbs: [list, watch]
{{- end }}
