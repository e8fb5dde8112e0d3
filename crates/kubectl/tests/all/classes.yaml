# The CSI driver refuses every claim of the first class. Claims of the second class bind.
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: btrfs}
provisioner: cstor.csi.openebs.io
parameters: {storagePoolClaim: cstor-pool, fsType: btrfs}
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: by-parameters}
provisioner: openebs.io/provisioner-iscsi
parameters: {StoragePoolClaim: cstor-pool, ReplicaCount: "1"}
