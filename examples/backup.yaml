# One backup of the claim in csi-mysql.yaml.
apiVersion: openebs.io/v1alpha1
kind: VolumeBackup
metadata:
  name: mysql-before-upgrade
spec:
  claimName: mysql-data
  location: offsite
