{{- $all := include "ballast.csiValues" . | fromYaml }}
{{- if and .Values.rbac.create $all.csi.enabled }}
{{ include "ballast.boundRole" (list . "csi-node" "Role") }}
rules:
  # For the records of formatting, trimming, freezing and expanding. An admission policy limits the patch to those.
  - apiGroups: [openebs.io]
    resources: [cstorvolumes]
    verbs: [get, list, watch, patch]
{{ include "ballast.boundRole" (list . "csi-node" "ClusterRole") }}
rules:
  - apiGroups: [""]
    resources: [nodes]
    verbs: [get]
  - apiGroups: ["", events.k8s.io]
    resources: [events]
    verbs: [create, patch]
{{- end }}
