# Creates the claim mysql-data-restored from a backup. Take storedName from `kubectl get volumebackups`.
apiVersion: openebs.io/v1alpha1
kind: VolumeRestore
metadata:
  name: mysql
spec:
  location: offsite
  storedName: k8s.default.mysql-data.20260301-023000.5f3a9c1e
  claimName: mysql-data-restored
