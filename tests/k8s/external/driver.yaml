# Describes the driver to Kubernetes' external storage suite. csi-e2e.sh creates the two classes.
StorageClass: {FromExistingClassName: csi-e2e}
SnapshotClass: {FromExistingClassName: csi-e2e}
# Only these nodes have an iSCSI initiator.
NodeSelectors: {ballast.test/kind: uml}
Timeouts: {PodStartShort: 5m, ClaimProvisionShort: 3m}
DriverInfo:
  Name: cstor.csi.openebs.io
  SupportedSizeRange: {Min: 1Gi}
  SupportedFsType: {ext4: {}, xfs: {}}
  SupportedMountOption: {noatime: {}}
  # Left out: topology, whose specs expect a volume to be reachable from only some nodes.
  Capabilities:
    persistence: true
    block: true
    fsGroup: true
    exec: true
    multipods: true
    RWX: true
    capReadOnlyMany: true
    snapshotDataSource: true
    pvcDataSource: true
    controllerExpansion: true
    nodeExpansion: true
    offlineExpansion: true
    onlineExpansion: true
    readWriteOncePod: true
    multiplePVsSameID: true
