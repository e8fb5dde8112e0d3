# Adopts a volume by hand. Prefer `kubectl ballast adopt`; see docs/operate/recovery.md.
# Leave out the objects that still exist.
# Replace volume-name, volume-id and pool-claim, and adjust the size, replica count and PVC.
apiVersion: openebs.io/v1alpha1
kind: CStorVolume
metadata:
  name: volume-name
  namespace: openebs
  annotations:
    openebs.io/adopt: volume-id
    openebs.io/require-attachment: "true"
    pv.kubernetes.io/provisioned-by: cstor.csi.openebs.io
    cas.openebs.io/config: "[{name: StoragePoolClaim, value: pool-claim}]"
spec:
  capacity: 1Gi
  replicationFactor: 3
  storagePoolClaim: pool-claim
---
apiVersion: v1
kind: PersistentVolume
metadata:
  name: volume-name
  annotations:
    pv.kubernetes.io/provisioned-by: cstor.csi.openebs.io
spec:
  capacity: {storage: 1Gi}
  accessModes: [ReadWriteOnce]
  persistentVolumeReclaimPolicy: Retain
  claimRef: {name: data, namespace: default}
  csi: {driver: cstor.csi.openebs.io, volumeHandle: volume-name, fsType: ext4}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data, namespace: default}
spec:
  storageClassName: ""
  volumeName: volume-name
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 1Gi}}
