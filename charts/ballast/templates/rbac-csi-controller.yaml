{{- $all := include "ballast.csiValues" . | fromYaml }}
{{- if and .Values.rbac.create $all.csi.enabled }}
{{ include "ballast.boundRole" (list . "csi-controller" "Role") }}
rules:
  - apiGroups: [openebs.io]
    resources: [cstorvolumes]
    verbs: [get, list, watch, create, update, patch, delete]
  - apiGroups: [cstor.openebs.io]
    resources: [cstorvolumepolicies]
    verbs: [get]
  # Leader election. RBAC cannot limit create to a name.
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [create]
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    resourceNames:
      - cstor-csi-openebs-io
      - external-attacher-leader-cstor-csi-openebs-io
      - external-resizer-cstor-csi-openebs-io
      - external-snapshotter-leader-cstor-csi-openebs-io
    verbs: [get, update]
{{ include "ballast.boundRole" (list . "csi-controller" "ClusterRole") }}
rules:
  - apiGroups: [openebs.io]
    resources: [cstorpools, storagepoolclaims]
    verbs: [get, list]
  - apiGroups: [""]
    resources: [nodes]
    verbs: [get, list, watch]
  - apiGroups: ["", events.k8s.io]
    resources: [events]
    verbs: [create, patch]
  # A VolumeSnapshot that is deleted with its CRD keeps its data.
  - apiGroups: [apiextensions.k8s.io]
    resources: [customresourcedefinitions]
    resourceNames:
      - volumegroupsnapshotcontents.groupsnapshot.storage.k8s.io
      - volumegroupsnapshots.groupsnapshot.storage.k8s.io
      - volumesnapshotcontents.snapshot.storage.k8s.io
      - volumesnapshots.snapshot.storage.k8s.io
    verbs: [get]
  # csi-provisioner. It puts finalizers on the source of a clone or restore.
  - apiGroups: [""]
    resources: [persistentvolumes]
    verbs: [get, list, watch, create, patch, delete]
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    verbs: [get, list, watch, update]
  - apiGroups: [storage.k8s.io]
    resources: [storageclasses, csinodes]
    verbs: [get, list, watch]
  - apiGroups: [snapshot.storage.k8s.io]
    resources: [volumesnapshots]
    verbs: [get, list, watch, update]
  # csi-attacher
  - apiGroups: [storage.k8s.io]
    resources: [volumeattachments]
    verbs: [get, list, watch, patch]
  - apiGroups: [storage.k8s.io]
    resources: [volumeattachments/status]
    verbs: [patch]
  # csi-resizer
  - apiGroups: [""]
    resources: [persistentvolumeclaims/status]
    verbs: [patch]
  - apiGroups: [storage.k8s.io]
    resources: [volumeattributesclasses]
    verbs: [get, list, watch]
  # csi-snapshotter
  - apiGroups: [snapshot.storage.k8s.io]
    resources: [volumesnapshotclasses]
    verbs: [get, list, watch]
  - apiGroups: [snapshot.storage.k8s.io]
    resources: [volumesnapshotcontents]
    verbs: [get, list, watch, update, patch]
  - apiGroups: [snapshot.storage.k8s.io]
    resources: [volumesnapshotcontents/status]
    verbs: [update, patch]
  {{- if $all.csi.groupSnapshots }}
  - apiGroups: [groupsnapshot.storage.k8s.io]
    resources: [volumegroupsnapshots, volumegroupsnapshotclasses]
    verbs: [get, list, watch]
  - apiGroups: [groupsnapshot.storage.k8s.io]
    resources: [volumegroupsnapshotcontents]
    verbs: [get, list, watch, update, patch]
  - apiGroups: [groupsnapshot.storage.k8s.io]
    resources: [volumegroupsnapshotcontents/status]
    verbs: [update, patch]
  {{- end }}
  {{- if $all.csi.snapshotMetadataSecret }}
  # csi-snapshot-metadata checks who its callers are, and that they may read the snapshots.
  - apiGroups: [cbt.storage.k8s.io]
    resources: [snapshotmetadataservices]
    verbs: [get, list]
  - apiGroups: [authentication.k8s.io]
    resources: [tokenreviews]
    verbs: [create]
  - apiGroups: [authorization.k8s.io]
    resources: [subjectaccessreviews]
    verbs: [create]
  {{- end }}
{{- end }}
