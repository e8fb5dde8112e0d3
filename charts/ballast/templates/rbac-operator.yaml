{{- if .Values.rbac.create }}
{{- $name := printf "%s-operator" (include "ballast.fullname" .) }}
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "ballast.labels" . | nindent 4 }}
rules:
  - apiGroups: [openebs.io]
    resources: [cstorvolumes, cstorvolumereplicas, blockdeviceclaims]
    verbs: [get, list, watch, create, update, patch, delete]
  # Made by the node disk manager; the operator claims them.
  - apiGroups: [openebs.io]
    resources: [blockdevices]
    verbs: [get, list, watch, update, patch, delete]
  - apiGroups: [openebs.io]
    resources: [cstorvolumes/status, cstorvolumereplicas/status, blockdevices/status, blockdeviceclaims/status]
    verbs: [get, update, patch]
  - apiGroups: [openebs.io]
    resources: [cstorvolumes/finalizers, cstorvolumereplicas/finalizers, blockdeviceclaims/finalizers]
    verbs: [update]
  - apiGroups: [cstor.openebs.io]
    resources: [cstorpoolclusters]
    verbs: [get, list, watch, patch]
  - apiGroups: [cstor.openebs.io]
    resources: [cstorpoolinstances]
    verbs: [list, create, patch, delete]
  - apiGroups: [cstor.openebs.io]
    resources: [cstorpoolclusters/status, cstorpoolinstances/status]
    verbs: [patch]
  # What pools and targets consist of.
  - apiGroups: [apps]
    resources: [deployments]
    verbs: [get, list, watch, create, update, patch, delete]
  # They say why a pod cannot be created.
  - apiGroups: [apps]
    resources: [replicasets]
    verbs: [list]
  - apiGroups: [""]
    resources: [services, configmaps]
    verbs: [get, list, watch, create, update, patch, delete]
  # The routes to the two targets of an NVMe volume.
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices]
    verbs: [get, list, watch, create, patch, delete]
  # Certificates, and the credentials of backup locations.
  - apiGroups: [""]
    resources: [secrets]
    verbs: [get, list, create, patch]
  - apiGroups: [policy]
    resources: [poddisruptionbudgets]
    verbs: [get, list, watch, create, update, patch, delete]
  # A label decides which PodDisruptionBudget covers a pool's pod.
  - apiGroups: [""]
    resources: [pods]
    verbs: [get, list, watch, patch]
  {{- if include "ballast.nfsServers" . }}
  # The claim of an NFS server, and a server pod whose file system has failed.
  - apiGroups: [""]
    resources: [persistentvolumeclaims, pods]
    verbs: [delete]
  {{- end }}
  # Backups run as Jobs, which report their progress in their logs.
  - apiGroups: [batch]
    resources: [jobs]
    verbs: [get, list, create, delete]
  - apiGroups: [""]
    resources: [pods/log]
    verbs: [get]
  - apiGroups: [openebs.io]
    resources: [volumebackuplocations]
    verbs: [get, list, watch]
  - apiGroups: [openebs.io]
    resources: [volumebackuplocations/status]
    verbs: [patch]
  # Which operator is the active one. A right to create cannot be limited to a name.
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [create]
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    resourceNames: [ballast-operator]
    verbs: [get, update, patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $name }}
  labels:
    {{- include "ballast.labels" . | nindent 4 }}
rules:
  - apiGroups: [openebs.io]
    resources: [storagepoolclaims, cstorpools]
    verbs: [get, list, watch, create, update, patch, delete]
  - apiGroups: [openebs.io]
    resources: [storagepoolclaims/status, cstorpools/status]
    verbs: [get, update, patch]
  - apiGroups: [openebs.io]
    resources: [storagepoolclaims/finalizers, cstorpools/finalizers]
    verbs: [update]
  # A StoragePoolClaim may list devices by name of their Disk.
  - apiGroups: [openebs.io]
    resources: [disks]
    verbs: [get, list, watch]
  - apiGroups: [""]
    resources: [nodes, persistentvolumes]
    verbs: [get, list, watch]
  - apiGroups: [openebs.io]
    resources: [volumebackups]
    verbs: [get, list, watch, create, patch, delete]
  - apiGroups: [openebs.io]
    resources: [volumerestores, volumereverts, volumeschedules]
    verbs: [get, list, watch]
  - apiGroups: [openebs.io]
    resources: [volumebackupsources, volumestandbys]
    verbs: [get, list, watch]
  - apiGroups: [openebs.io]
    resources: [volumebackupsources/status, volumestandbys/status]
    verbs: [patch]
  {{- if (include "ballast.csiValues" . | fromYaml).csi.enabled }}
  # A PVC that names a VolumeBackupSource gets the volume of a restore. restrict-operator.yaml limits the patch.
  - apiGroups: [openebs.io]
    resources: [volumerestores]
    verbs: [create, delete]
  - apiGroups: [""]
    resources: [persistentvolumes]
    verbs: [patch]
  {{- end }}
  # A finalizer holds a deleted revert until it is undone.
  - apiGroups: [openebs.io]
    resources: [volumereverts]
    verbs: [patch]
  - apiGroups: [openebs.io]
    resources: [volumehistories]
    verbs: [list, watch, delete]
  - apiGroups: [openebs.io]
    resources: [volumebackups/status, volumehistories/status, volumerestores/status, volumereverts/status, volumeschedules/status]
    verbs: [patch]
  {{- if include "ballast.nfsServers" . }}
  # An NFS server mounts its volume through a PersistentVolume of its own.
  - apiGroups: [""]
    resources: [persistentvolumes]
    verbs: [create, delete]
  {{- end }}
  # A restore creates its PVC, and removes an annotation from it at the end.
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    verbs: [get, list, create, patch]
  - apiGroups: [storage.k8s.io]
    resources: [storageclasses]
    verbs: [list]
  - apiGroups: [snapshot.storage.k8s.io]
    resources: [volumesnapshots]
    verbs: [get, list, create, delete]
  # A revert checks its source, and waits until its volume is detached. A volume with a content keeps its data.
  - apiGroups: [snapshot.storage.k8s.io]
    resources: [volumesnapshotcontents]
    verbs: [get, list]
  - apiGroups: [snapshot.storage.k8s.io]
    resources: [volumesnapshotclasses]
    verbs: [list]
  # A claim also uses these to avoid the disks of other drivers.
  - apiGroups: [storage.k8s.io]
    resources: [volumeattachments]
    verbs: [list]
  - apiGroups: [""]
    resources: [pods]
    verbs: [list]
  - apiGroups: [groupsnapshot.storage.k8s.io]
    resources: [volumegroupsnapshots]
    verbs: [list, create, delete]
  # Node heartbeats, to move a target off a dead node early.
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [get]
  # An object that is deleted with its CRD keeps its data.
  - apiGroups: [apiextensions.k8s.io]
    resources: [customresourcedefinitions]
    resourceNames:
      - cstorpoolclusters.cstor.openebs.io
      - cstorpools.openebs.io
      - cstorvolumereplicas.openebs.io
      - cstorvolumes.openebs.io
      - storagepoolclaims.openebs.io
    verbs: [get]
  # Its own.
  - apiGroups: [""]
    resources: [namespaces]
    resourceNames: [{{ .Release.Namespace }}]
    verbs: [get]
  # Events of objects without a namespace are in the namespace "default".
  - apiGroups: ["", events.k8s.io]
    resources: [events]
    verbs: [create, patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "ballast.labels" . | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ $name }}
subjects:
  - kind: ServiceAccount
    name: {{ include "ballast.serviceAccountName" (list . "operator") }}
    namespace: {{ .Release.Namespace }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $name }}
  labels:
    {{- include "ballast.labels" . | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: {{ $name }}
subjects:
  - kind: ServiceAccount
    name: {{ include "ballast.serviceAccountName" (list . "operator") }}
    namespace: {{ .Release.Namespace }}
{{- end }}
