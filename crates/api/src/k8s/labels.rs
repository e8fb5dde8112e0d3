//! Labels, annotations, finalizers, names and ports of Ballast's objects. Most come from cStor.

/// On pools and their dependent objects: the name of the StoragePoolClaim.
pub const STORAGE_POOL_CLAIM: &str = "openebs.io/storage-pool-claim";
/// On the claim, pools, instances and pool pods of a CStorPoolCluster: its name.
pub const POOL_CLUSTER: &str = "openebs.io/cstor-pool-cluster";
/// On the pool pods of a CStorPoolCluster: the name of the CStorPoolInstance.
pub const POOL_INSTANCE: &str = "openebs.io/cstor-pool-instance";
/// On a pool's dependent objects: the name of the CStorPool.
pub const CSTOR_POOL: &str = "openebs.io/cstor-pool";
/// On volumes and their dependent objects: the name of the PersistentVolume.
pub const PERSISTENT_VOLUME: &str = "openebs.io/persistent-volume";
/// On volumes and their dependent objects: the name of the PVC.
pub const PERSISTENT_VOLUME_CLAIM: &str = "openebs.io/persistent-volume-claim";
/// The namespace of the PVC in [`PERSISTENT_VOLUME_CLAIM`].
pub const PVC_NAMESPACE: &str = "openebs.io/pvc-namespace";
/// On the objects of a volume: the name of its CStorVolume.
pub const CSTOR_VOLUME: &str = "cstorvolume.openebs.io/name";
/// On replicas: the name of the CStorPool.
pub const REPLICA_POOL_NAME: &str = "cstorpool.openebs.io/name";
/// On replicas: the uid of the CStorPool.
pub const REPLICA_POOL_UID: &str = "cstorpool.openebs.io/uid";
/// On replicas, an annotation: the node of the pool.
pub const REPLICA_HOSTNAME: &str = "cstorpool.openebs.io/hostname";
/// On persistent volumes and Services: "cstor".
pub const CAS_TYPE: &str = "openebs.io/cas-type";
/// On persistent volumes: the name of the StorageClass.
pub const STORAGE_CLASS: &str = "openebs.io/storageclass";
/// On the Service of a volume.
pub const TARGET_SERVICE: &str = "openebs.io/target-service";
/// On the Service of a volume: "cstor".
pub const STORAGE_ENGINE: &str = "openebs.io/storage-engine-type";
/// On the target's pod: "cstor-target".
pub const TARGET: &str = "openebs.io/target";
/// On pods: the component, "cstor-pool" or "cstor-volume-manager".
pub const APP: &str = "app";
/// The version of Ballast that created an object.
pub const BALLAST_VERSION: &str = "openebs.io/version";
/// The node of an object, Kubernetes' own label.
pub const HOSTNAME: &str = "kubernetes.io/hostname";
/// The zone of a node, Kubernetes' own label.
pub const ZONE: &str = "topology.kubernetes.io/zone";

/// The annotation with pool and volume settings (see [`super::config`]).
pub const CONFIG: &str = "cas.openebs.io/config";

/// On devices: "blockdevice" or "sparse".
pub const DEVICE_TYPE: &str = "ndm.io/blockdevice-type";
/// On disks, the older name: "disk" or "sparse".
pub const DISK_TYPE: &str = "ndm.io/disk-type";
/// On devices: "false" stops the node disk manager from updating the object.
pub const NDM_MANAGED: &str = "ndm.io/managed";
/// On devices: the name of a [`super::device::DeviceHealth`].
pub const DEVICE_HEALTH: &str = "ndm.io/health";
/// On devices: cStor's label with which an administrator reserves a device. A claim takes such a
/// device only if it lists it by name.
pub const DEVICE_TAG: &str = "openebs.io/block-device-tag";

/// PVC label: replicas of volumes with the same value must be in different pools. Otherwise the
/// volume is not created.
pub const REPLICA_ANTI_AFFINITY: &str = "openebs.io/replica-anti-affinity";
/// PVC label: like [`REPLICA_ANTI_AFFINITY`], but only a preference.
pub const PREFERRED_REPLICA_ANTI_AFFINITY: &str = "openebs.io/preferred-replica-anti-affinity";
/// PVC label: the target runs beside the application's pods with this label.
pub const TARGET_AFFINITY: &str = "openebs.io/target-affinity";
/// PVC or StorageClass label: the target runs beside the StatefulSet pod that owns the claim.
pub const STS_TARGET_AFFINITY: &str = "openebs.io/sts-target-affinity";

/// Prefix of an annotation on a CStorPool, followed by a volume's id: delete the volume's replica
/// when the pool responds again.
pub const PENDING_DELETION: &str = "deletion.openebs.io/";
/// Annotation "true" on a StoragePoolClaim, CStorPool or CStorVolume that is being deleted: do not
/// wait for its contents to be removed.
pub const FORCE_DELETE: &str = "openebs.io/force-delete";

/// Annotation "true" on a CStorPool: it gets no new replicas.
pub const CORDON: &str = "openebs.io/cordon";
/// Annotation "true" on a CStorPool: it gets no new replicas, and its replicas move to other pools.
pub const DRAIN: &str = "openebs.io/drain";
/// Annotation "true" on a CStorPool: its pod may be evicted even if volumes stop.
pub const ALLOW_EVICTION: &str = "openebs.io/allow-eviction";
/// Annotation on a CStorPool: the limit of its replicas' total size, in percent of its capacity.
/// "0" means no limit.
pub const OVER_PROVISIONING: &str = "openebs.io/over-provisioning-percent";
/// On a pool's pod, set by the operator: "refused" or "allowed". Other pods are evicted one at a time.
pub const EVICTION: &str = "openebs.io/eviction";
/// Annotation on a CStorVolumeReplica: the Raft id of the replica that is moving here.
pub const REPLACES: &str = "openebs.io/replaces";
/// Annotation or label "false" on a pod: it is never failed over.
pub const POD_FAILOVER: &str = "openebs.io/pod-failover";
/// The NoSchedule taint of a node that pods were failed over from, until its kubelet returns.
pub const UNRESPONSIVE_TAINT: &str = "openebs.io/unresponsive";
/// Annotation "true" on a StoragePoolClaim: its CStorPoolCluster is being deleted.
pub const CLOSING: &str = "openebs.io/closing";
/// Annotation "true" on a mirrored CStorPool: its missing legs are permanently lost. The operator
/// removes the annotation when the pool responds.
pub const LOST_SIDES: &str = "openebs.io/lost-sides";

/// Annotation on a CStorVolume: the name of a pool that hands the volume's leadership to another replica. The
/// self-test sets it. While it is set, the operator makes no other transfer.
#[doc(hidden)]
pub const LEADER_AVOIDS: &str = "openebs.io/leader-avoids";
/// Annotation on a VolumeSnapshot: the past second that it shows, in RFC 3339.
pub const SNAPSHOT_TIME: &str = "openebs.io/snapshot-time";
/// Annotation on a CStorVolume: the `namespace/name` of the VolumeRevert that holds it. It is set only
/// while the volume has no attachment, and prevents new ones.
pub const REVERTING: &str = "openebs.io/reverting";
/// Annotation beside [`REVERTING`]: the content is incomplete, so no snapshot or clone of the present is
/// taken. The value lists the ids of the snapshots that must not be deleted, separated by commas.
pub const REVERT_WRITING: &str = "openebs.io/revert-writing";

/// Holds a CStorPool until its Deployment is gone and its devices are released.
pub const POOL_FINALIZER: &str = "cstorpool.openebs.io/finalizer";
/// Holds a StoragePoolClaim while volumes use its pools.
pub const CLAIM_FINALIZER: &str = "storagepoolclaim.openebs.io/finalizer";
/// Holds a CStorPoolCluster until its pools are deleted.
pub const POOL_CLUSTER_FINALIZER: &str = "cstorpoolcluster.openebs.io/finalizer";
/// Holds a CStorVolume until its replicas are deleted or marked for deletion.
pub const VOLUME_FINALIZER: &str = "cstorvolume.openebs.io/finalizer";
/// Holds a CStorVolumeReplica until its blocks are freed or marked for deletion.
pub const REPLICA_FINALIZER: &str = "cstorvolumereplica.openebs.io/finalizer";
/// Holds a BlockDeviceClaim until its device is released.
pub const DEVICE_CLAIM_FINALIZER: &str = "blockdeviceclaim.openebs.io/finalizer";

/// The prefix of a volume's iSCSI name (RFC 7143 section 4.2.7.4 gives the grammar).
pub const IQN_PREFIX: &str = crate::Frontend::Iscsi.prefix();

/// The gRPC port of a pool's Service and pod.
pub const POOL_PORT: u16 = 12000;
/// The iSCSI port of a volume's Service.
pub const ISCSI_PORT: u16 = 3260;
/// The target's gRPC control port.
pub const TARGET_CONTROL_PORT: u16 = 7777;
/// cStor's management port, kept because manifests and monitors refer to it.
pub const MANAGEMENT_PORT: u16 = 6060;
/// The port that serves Prometheus metrics.
pub const METRICS_PORT: u16 = 9500;
