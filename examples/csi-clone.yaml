# A clone of the volume of csi-mysql.yaml. It must be at least as large as its source.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: mysql-clone
spec:
  storageClassName: cstor-csi
  accessModes: [ReadWriteOnce]
  resources:
    requests:
      storage: 5Gi
  dataSource:
    kind: PersistentVolumeClaim
    name: mysql-data
