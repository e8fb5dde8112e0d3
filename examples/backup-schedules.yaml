# Nightly backups and hourly snapshots of all of Ballast's claims in the namespace. Times are in UTC.
apiVersion: openebs.io/v1alpha1
kind: VolumeSchedule
metadata:
  name: nightly
spec:
  schedule: "30 2 * * *"
  keep: 14
  backup:
    location: offsite
  # Every Sunday, download and check the newest backup of each volume.
  verifySchedule: "0 6 * * 0"
---
apiVersion: openebs.io/v1alpha1
kind: VolumeSchedule
metadata:
  name: hourly
spec:
  schedule: "0 * * * *"
  keep: 24
  snapshot:
    volumeSnapshotClassName: csi-cstor-snapshotclass
