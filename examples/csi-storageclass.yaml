# CSI volumes with three replicas, on the pools of storagepoolclaim-sparse.yaml.
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: cstor-csi
provisioner: cstor.csi.openebs.io
allowVolumeExpansion: true
parameters:
  cas-type: cstor
  # For the pools of a CStorPoolCluster, write `cstorPoolCluster: NAME` instead.
  storagePoolClaim: cstor-pool
  replicaCount: "3"
  # rewindWindow: 15m   # see docs/operate/rewind.md
