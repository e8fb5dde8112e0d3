{{- /*
Installs and updates the CRDs before the new pods start, unless they belong to OpenEBS. Helm itself never
upgrades a CRD, and does not install those of shared-crds.yaml.
*/}}
{{- if .Values.crds.apply }}
{{- $hooks := "pre-install,pre-upgrade" }}
{{- include "ballast.hookAccount" (list . "crds" $hooks) }}
{{- if .Values.rbac.create }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ include "ballast.fullname" . }}-crds
  labels:
    {{- include "ballast.labels" . | nindent 4 }}
  annotations:
    {{- include "ballast.hook" (list $hooks "2") | nindent 4 }}
rules:
  # Server-side apply is a patch, and a create when there is nothing yet; both name the object.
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
    verbs: [get, create, patch]
{{- end }}
---
{{ $args := list "crds" "--apply" }}
{{- if .Values.crds.takeOver }}{{ $args = append $args "--take-over" }}{{ end }}
{{- include "ballast.hookJob" (dict "top" . "part" "crds" "hooks" $hooks "args" $args "name" (printf "%s-crds" (include "ballast.fullname" .))) }}
{{- end }}
