# A mirrored pool on each of three nodes. Each RAID group is one mirror of two devices.
# Replace the node and device names with those from `kubectl get blockdevices -n openebs`.
apiVersion: cstor.openebs.io/v1
kind: CStorPoolCluster
metadata:
  name: cstor-mirror
  namespace: openebs
spec:
  pools:
    - nodeSelector:
        kubernetes.io/hostname: node1
      dataRaidGroups:
        - blockDevices:
            - blockDeviceName: blockdevice-node1-b
            - blockDeviceName: blockdevice-node1-c
      poolConfig:
        dataRaidGroupType: mirror
    - nodeSelector:
        kubernetes.io/hostname: node2
      dataRaidGroups:
        - blockDevices:
            - blockDeviceName: blockdevice-node2-b
            - blockDeviceName: blockdevice-node2-c
      poolConfig:
        dataRaidGroupType: mirror
    - nodeSelector:
        kubernetes.io/hostname: node3
      dataRaidGroups:
        - blockDevices:
            - blockDeviceName: blockdevice-node3-b
            - blockDeviceName: blockdevice-node3-c
      poolConfig:
        dataRaidGroupType: mirror
