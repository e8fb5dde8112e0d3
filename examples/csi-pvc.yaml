# An empty CSI volume.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data
spec:
  storageClassName: cstor-csi
  accessModes: [ReadWriteOnce]
  resources:
    requests:
      storage: 1Gi
