# Chart values for the test cluster: locally built sidecars, kept off the User-Mode Linux nodes.
# The long leases keep a sidecar from exiting when the machine is busy.
csiController:
  nodeSelector: {ballast.test/kind: machine}
  provisioner:
    image: csi-provisioner:test
    extraArgs: &lease
      - --leader-election-lease-duration=40s
      - --leader-election-renew-deadline=35s
  attacher: {image: "csi-attacher:test", extraArgs: *lease}
  resizer: {image: "csi-resizer:test", extraArgs: *lease}
  snapshotter: {image: "csi-snapshotter:test", extraArgs: *lease}
snapshotController:
  enabled: true
  image: snapshot-controller:test
  extraArgs: *lease
  nodeSelector: {ballast.test/kind: machine}
# Only the guests have an iSCSI initiator.
sharedVolumes:
  nodeSelector: {ballast.test/kind: uml}
