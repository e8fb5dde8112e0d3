# Returns the claim of csi-mysql.yaml to the snapshot of csi-snapshot.yaml, once no pod uses it:
#   kubectl scale deployment/mysql --replicas 0
apiVersion: openebs.io/v1alpha1
kind: VolumeRevert
metadata:
  name: mysql
spec:
  claimName: mysql-data
  snapshotName: mysql-snapshot
