# A crash-consistent snapshot of the volume of csi-mysql.yaml. The cluster needs the VolumeSnapshot CRDs
# and a snapshot controller; see the chart's README.
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshot
metadata:
  name: mysql-snapshot
spec:
  volumeSnapshotClassName: csi-cstor-snapshotclass
  source:
    persistentVolumeClaimName: mysql-data
