# Keys from the stable/openebs 0.9 chart keep their names. Those that have no effect are accepted too, so
# that an old values file still installs; they are listed at the end.

# The image of all components.
image:
  repository: ballast
  # The chart's appVersion when empty.
  tag: ""
  pullPolicy: IfNotPresent
  # Names of Secrets in the namespace of the release.
  pullSecrets: []

nameOverride: ""
# Prefix of the workloads' names; the release name when empty.
fullnameOverride: ""

rbac:
  # Roles and bindings. If false, an administrator must create the ones that `helm template` shows with `create: true`.
  create: true

serviceAccount:
  # One account for each component: <name>-ndm, <name>-operator, <name>-provisioner, <name>-csi-controller,
  # <name>-csi-node, <name>-nfs, <name>-snapshot-controller, and <name>-data without any rights for
  # pools and targets. With `create: false` they must already exist. Hooks create and delete their own.
  create: true
  # Prefix of their names; the workloads' prefix when empty.
  name: ""
  annotations: {}
  # For the operator's account only, such as eks.amazonaws.com/role-arn for a backup location with a cloud role.
  operatorAnnotations: {}

# PriorityClasses that keep storage from being evicted before its applications. With `create: false` the names below are used as they
# are; an empty name means no class.
priorityClasses:
  create: true
  # Run pools, targets and the node plugin as system-node-critical, so that they outlive applications when a node
  # shuts down. No effect if `create` is false or node.name is changed.
  systemCritical: true
  # Node disk manager; also pools, targets and the node plugin unless they are system-node-critical. Values above
  # 1000000000 are reserved for Kubernetes.
  node: {name: ballast-node-critical, value: 1000000000}
  # Operator and provisioner.
  control: {name: ballast-control-critical, value: 900000000}

# CustomResourceDefinitions.
crds:
  # Apply them before each install and upgrade; Helm does not upgrade CRDs. When false, run
  # `ballast crds --apply` before each upgrade.
  apply: true
  # Include the CRDs that Helm does not read from crds/ in the output of `helm template`, and create missing ones
  # if `apply` is false. Set it to false if you manage CRDs separately.
  render: true
  # Also replace CRDs of the same names from another owner, such as those that OpenEBS cStor left behind.
  takeOver: false

uninstall:
  # Uninstall even if volumes or pools exist. Their data stays on the devices, but is not served. Takes effect with
  # `helm upgrade --reuse-values --set uninstall.force=true`, before `helm uninstall`.
  force: false

# Refuse `kubectl delete namespace` of the release's namespace, which would stop every volume and leave objects stuck on their
# finalizers. While a pool exists, also refuse to delete Ballast's CRDs, which would orphan every volume
# (Kubernetes 1.30 or newer, ValidatingAdmissionPolicies). Off with uninstall.force.
protectNamespace: true

# Mutual TLS between the operator, the CSI controller, targets and pools: docs/operate/security.md.
tls:
  # auto: on in a new install, unchanged in an upgraded one. true and false migrate with a rolling restart.
  enabled: auto
  # A Secret in the release's namespace with a CA's tls.crt and tls.key. If empty, the operator creates a CA.
  caSecret: ""
  # Certificates are renewed after a third of this. At least four times propagationSeconds.
  lifetimeSeconds: 7776000
  # The longest that your kubelets take to update a mounted Secret.
  propagationSeconds: 180

# Replication and rebuilds on a second network of the nodes: docs/operate/storage-network.md.
storageNetwork:
  # Such as 192.168.10.0/24. It turns mutual TLS on, and moves the pools to the host network with a rolling restart.
  subnet: ""
  # Each pool on a node takes two host ports, from this one upwards.
  firstPort: 12000

# Restarts the pods of a dead node elsewhere, after fencing it: docs/operate/failover.md.
podFailover:
  # auto: on in a new install, off in an upgraded one. false also withholds the operator's right to delete pods.
  enabled: auto
  # How late a kubelet may be with its Lease before its node's sessions are probed; at least 2.
  graceSeconds: 5

# Where replicas go: docs/operate/placement.md.
placement:
  # Move replicas and leaders to restore placement rules and to even out the pools.
  rebalance: true
  # Limit of the total size of a pool's replicas, in percent of its capacity; 0 for none.
  overProvisioningPercent: 0
  # Whether drained nodes lose their disks, so that their pools are emptied first: docs/operate/managed-kubernetes.md.
  # auto: only the nodes of managed node groups.
  ephemeralNodes: auto

# Restricts who can connect to pool and target pods, if the cluster's network plugin enforces NetworkPolicies.
networkPolicy:
  enabled: false
  # NetworkPolicy peers that may reach iSCSI. Empty admits everyone. On an overlay network, the nodes' own addresses
  # are not enough: see "Network policies" in docs/operate/security.md.
  iscsiFrom: []
  # Peers that may scrape the metrics of pools and targets. Empty admits everyone.
  metricsFrom: []

# Prometheus and Grafana: docs/operate/monitoring.md. Pools and targets always serve metrics on port 9500.
metrics:
  # Also serve them from the operator, the provisioner, the CSI driver and the node disk manager.
  enabled: false
  # These two use the host network.
  hostPorts: {csiNode: 9501, ndm: 9502}
  # Needs the Prometheus Operator's CRDs. Implies metrics.enabled.
  podMonitors:
    enabled: false
    interval: 30s
    # Labels that your Prometheus selects monitors by.
    labels: {}
  # A PrometheusRule with the alerts in files/alerts.yaml.
  rules:
    enabled: false
    labels: {}
    # Where your team can read docs/runbook.md. Each alert links to a section of it.
    runbookUrl: docs/runbook.md
    # Alert when the newest scheduled backup of a PVC is older. The default suits daily backups.
    backupMaxAgeHours: 26
    # Names of alerts to leave out.
    disabled: []
  # A ConfigMap with files/dashboard.json, for Grafana's dashboard sidecar.
  dashboard:
    enabled: false
    # The release's namespace when empty.
    namespace: ""
    # grafana_dashboard: "1" when empty.
    labels: {}

# Log level of all components: error, warn, info.
logLevel: info
# text or json
logFormat: text

# Creates pools for StoragePoolClaims, and replicas and targets for volumes.
operator:
  # Additional replicas are standbys that wait for the lease.
  replicas: 2
  # Seconds that a pool may be offline before its replicas are rebuilt in other pools; at least 15.
  replicaGracePeriod: 300
  # Seconds after which the target of a detached CSI volume is stopped. 0 keeps all targets running.
  idleTargetTimeout: 0
  extraArgs: []
  extraEnv: []
  resources:
    requests: {cpu: 50m, memory: 64Mi}
    limits: {memory: 384Mi}
  # For the Deployment's pods.
  podAnnotations: {}
  podLabels: {}
  nodeSelector: {}
  tolerations: []
  affinity: {}
  topologySpreadConstraints: []
  podDisruptionBudget:
    # Created only for more than one replica. It would block the drain of a cluster's only node.
    create: false
  # Kubernetes probes for the component's health port.
  livenessProbe: {}
  readinessProbe: {}

# Creates PersistentVolumes for claims of classes with the provisioner openebs.io/provisioner-iscsi.
provisioner:
  # false: no PersistentVolumes are created; existing ones keep working.
  enabled: true
  replicas: 1
  extraArgs: []
  extraEnv: []
  resources:
    requests: {cpu: 20m, memory: 48Mi}
    limits: {memory: 192Mi}
  podAnnotations: {}
  podLabels: {}
  nodeSelector: {}
  tolerations: []
  affinity: {}
  topologySpreadConstraints: []
  podDisruptionBudget:
    create: true
  livenessProbe: {}
  readinessProbe: {}

# The CSI driver cstor.csi.openebs.io. Do not disable it while CSI volumes exist.
csi:
  enabled: true
  # Limit the node plugin's writes to the format record of a volume (Kubernetes 1.30 or newer).
  restrictNodePlugin: true
  # Serve VolumeGroupSnapshots. Needs their three CRDs; see docs/operate/group-snapshots.md.
  groupSnapshots: false
  # The TLS Secret of the sidecar that serves changed blocks. Empty runs no sidecar; see docs/operate/integrations.md.
  snapshotMetadataSecret: ""

# One pod: Ballast's controller service and the four Kubernetes CSI sidecars.
csiController:
  extraArgs: []
  extraEnv: []
  resources:
    requests: {cpu: 10m, memory: 32Mi}
  podAnnotations: {}
  podLabels: {}
  nodeSelector: {}
  # No volume can move to another node while this pod is down, so it leaves a failed node early.
  tolerations:
    - {key: node.kubernetes.io/not-ready, operator: Exists, effect: NoExecute, tolerationSeconds: 15}
    - {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 15}
  affinity: {}
  provisioner:
    image: registry.k8s.io/sig-storage/csi-provisioner:v6.4.1
    extraArgs: []
    resources:
      requests: {cpu: 10m, memory: 32Mi}
  attacher:
    image: registry.k8s.io/sig-storage/csi-attacher:v4.13.1
    extraArgs: []
    resources:
      requests: {cpu: 10m, memory: 32Mi}
  resizer:
    image: registry.k8s.io/sig-storage/csi-resizer:v2.3.1
    extraArgs: []
    resources:
      requests: {cpu: 10m, memory: 32Mi}
  snapshotter:
    image: registry.k8s.io/sig-storage/csi-snapshotter:v8.7.1
    extraArgs: []
    resources:
      requests: {cpu: 10m, memory: 32Mi}
  snapshotMetadata:
    image: registry.k8s.io/sig-storage/csi-snapshot-metadata:v1.0.0
    extraArgs: []
    resources:
      requests: {cpu: 10m, memory: 32Mi}

# The node plugin. It must run on every node that mounts CSI volumes.
csiNode:
  # MicroK8s: /var/snap/microk8s/common/var/lib/kubelet. k0s: /var/lib/k0s/kubelet.
  kubeletDir: /var/lib/kubelet
  # Health check port on the host network. Change it if another CSI driver uses it.
  healthPort: 9808
  extraArgs: []
  extraEnv: []
  # No memory limit: e2fsck runs in this container, and its needs grow with the file system.
  resources:
    requests: {cpu: 10m, memory: 32Mi}
  podAnnotations: {}
  podLabels: {}
  nodeSelector: {}
  tolerations:
    - operator: Exists
  affinity: {}
  updateStrategy:
    type: RollingUpdate

# The NFS server pods of ReadWriteMany and ReadOnlyMany file volumes: docs/operate/shared-volumes.md.
sharedVolumes:
  # Lets the operator create and delete PersistentVolumes.
  enabled: true
  # A full reference. When empty, the main image with "-nfs" after its repository.
  # Required if image.tag has a digest.
  image: ""
  # Refuses Endpoints and EndpointSlices with port 2049 that users write in other namespaces. Needs Kubernetes 1.30.
  restrictEndpoints: false
  # A fixed label spares a relabelling of all files at each start; see docs/operate/shared-volumes.md.
  seLinuxOptions: {}
  # They must run where the CSI node plugin and iscsid run.
  nodeSelector: {}
  tolerations: []
  resources:
    requests: {cpu: 10m, memory: 64Mi}

# Kubernetes' snapshot controller. Enable it only if the cluster has none, and install the
# VolumeSnapshot CRDs first.
snapshotController:
  enabled: false
  image: registry.k8s.io/sig-storage/snapshot-controller:v8.7.1
  extraArgs: []
  resources:
    requests: {cpu: 10m, memory: 32Mi}
  podAnnotations: {}
  podLabels: {}
  nodeSelector: {}
  tolerations: []
  affinity: {}

# Created only if the cluster has the VolumeSnapshot CRDs.
volumeSnapshotClass:
  create: true
  name: csi-cstor-snapshotclass
  # Use it for VolumeSnapshots that name no class.
  default: true
  # Delete or Retain
  deletionPolicy: Delete

# Discovers devices and creates sparse files on each node.
ndm:
  # false: BlockDevice objects are not kept up to date.
  enabled: true
  sparse:
    # Directory of the sparse files on the nodes. Pool pods mount it too.
    path: /var/openebs/sparse
    # Bytes of each file, which grows as it is written.
    size: "10737418240"
    # Files on each node; "0" for none.
    count: "1"
    # Sparse pools stop growing while less of their file system is free. Keep it above the kubelet's
    # eviction thresholds, which are 10% and 15% by default.
    keepFreePercent: 16
  filters:
    # Devices that hold these mount points are treated as system disks.
    enableOsDiskExcludeFilter: true
    osDiskExcludePaths: "/,/etc/hosts,/boot"
    enableVendorFilter: true
    # Comma separated. OpenEBS is the vendor that attached volumes report.
    includeVendors: ""
    excludeVendors: "CLOUDBYT,OpenEBS"
    enablePathFilter: true
    includePaths: ""
    excludePaths: "loop,/dev/fd0,/dev/sr0,/dev/ram,/dev/dm-,/dev/md,/dev/rbd,/dev/zd,/dev/nbd,/dev/drbd"
  probes:
    enableUdevProbe: true
    enableSmartProbe: true
    enableSeachest: false
  extraArgs: []
  extraEnv: []
  resources:
    requests: {cpu: 10m, memory: 32Mi}
    limits: {memory: 128Mi}
  podAnnotations: {}
  podLabels: {}
  nodeSelector: {}
  # Storage nodes are often tainted: these are for the DaemonSet, and pools take theirs from cas.openebs.io/config.
  tolerations: []
  affinity: {}
  updateStrategy:
    type: RollingUpdate
    rollingUpdate: {maxUnavailable: 1}
  livenessProbe: {}
  readinessProbe: {}

# A StoragePoolClaim cstor-sparse-pool and a StorageClass openebs-cstor-sparse that uses it, as
# OPENEBS_IO_INSTALL_DEFAULT_CSTOR_SPARSE_POOL did. They outlive the release. For evaluation only: sparse files share the nodes'
# system disks.
sparsePool:
  install: false
  maxPools: 3
  poolResourceRequests: {memory: 512Mi, cpu: 100m}
  poolResourceLimits: {memory: 2Gi, cpu: 500m}
  replicaCount: 3

# A StorageClass, for a StoragePoolClaim that you create.
storageClass:
  create: false
  name: openebs-sparse-sc
  storagePoolClaim: cstor-pool
  replicaCount: 3
  # ext4 or xfs
  fsType: ext4
  # Delete or Retain
  reclaimPolicy: Delete
  # Immediate or WaitForFirstConsumer
  volumeBindingMode: Immediate
  # Make it the default StorageClass.
  default: false
  annotations: {}
  # More settings for cas.openebs.io/config, a list of {name, value}.
  config: []

# Accepted and without effect, for values files of stable/openebs 0.9: release, apiserver (but for apiserver.sparse.enabled,
# which means sparsePool.install), localprovisioner, snapshotOperator, webhook, jiva, cstor (images: there is one),
# policies (targets always serve metrics), analytics (there are none), and image, imageTag and healthCheck of ndm and
# provisioner. The install notes list those that your file sets.
apiserver: {}
localprovisioner: {}
snapshotOperator: {}
webhook: {}
jiva: {}
release: {}
cstor: {}
policies: {}
analytics:
  enabled: false
