# An S3 bucket for backups; see docs/operate/kubernetes-backups.md. First create the Secret:
#   kubectl -n openebs create secret generic backup-keys --from-literal AWS_ACCESS_KEY_ID=... \
#     --from-literal AWS_SECRET_ACCESS_KEY=... --from-file passphrase
apiVersion: openebs.io/v1alpha1
kind: VolumeBackupLocation
metadata:
  name: offsite
  namespace: openebs
spec:
  url: s3://backups/production
  endpoint: https://s3.example.com
  secretName: backup-keys
  namespaces: [default]
