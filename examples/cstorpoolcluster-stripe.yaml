# A striped pool on each of three nodes.
# Replace the node and device names with those from `kubectl get blockdevices -n openebs`.
apiVersion: cstor.openebs.io/v1
kind: CStorPoolCluster
metadata:
  name: cstor-stripe
  namespace: openebs
spec:
  pools:
    - nodeSelector:
        kubernetes.io/hostname: node1
      dataRaidGroups:
        - blockDevices:
            - blockDeviceName: blockdevice-node1-a
      poolConfig:
        dataRaidGroupType: stripe
    - nodeSelector:
        kubernetes.io/hostname: node2
      dataRaidGroups:
        - blockDevices:
            - blockDeviceName: blockdevice-node2-a
      poolConfig:
        dataRaidGroupType: stripe
    - nodeSelector:
        kubernetes.io/hostname: node3
      dataRaidGroups:
        - blockDevices:
            - blockDeviceName: blockdevice-node3-a
      poolConfig:
        dataRaidGroupType: stripe
