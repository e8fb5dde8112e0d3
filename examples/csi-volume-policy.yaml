# XFS volumes on the pools of cstorpoolcluster-mirror.yaml, with a policy for their target pods.
apiVersion: cstor.openebs.io/v1
kind: CStorVolumePolicy
metadata:
  name: database
  namespace: openebs
spec:
  target:
    resources:
      requests:
        memory: 128Mi
      limits:
        memory: 768Mi
    tolerations:
      - key: storage
        operator: Exists
        effect: NoSchedule
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: cstor-csi-database
provisioner: cstor.csi.openebs.io
allowVolumeExpansion: true
parameters:
  cas-type: cstor
  cstorPoolCluster: cstor-mirror
  cstorVolumePolicy: database
  replicaCount: "3"
  fsType: xfs
