# Everything that a large cluster sets: several replicas, a private registry, taints, own probes.
fullnameOverride: storage
logLevel: warn,ballast=info
image:
  repository: images.example.com/storage/ballast
  tag: 0.1.0-abc
  pullPolicy: Always
  pullSecrets: [registry]
serviceAccount:
  name: ballast
  annotations: {example.com/role: storage}
operator:
  replicas: 3
  replicaGracePeriod: 1800
  extraEnv:
    - name: RUST_BACKTRACE
      value: "1"
  podAnnotations: {example.com/team: storage}
  podLabels: {example.com/tier: control}
  nodeSelector: {node-role.kubernetes.io/control-plane: ""}
  tolerations:
    - key: node-role.kubernetes.io/control-plane
      operator: Exists
      effect: NoSchedule
  topologySpreadConstraints:
    - maxSkew: 1
      topologyKey: topology.kubernetes.io/zone
      whenUnsatisfiable: ScheduleAnyway
      labelSelector:
        matchLabels: {app.kubernetes.io/component: operator}
  livenessProbe:
    grpc: {port: 9090}
    periodSeconds: 10
provisioner:
  replicas: 2
  affinity:
    nodeAffinity:
      requiredDuringSchedulingIgnoredDuringExecution:
        nodeSelectorTerms:
          - matchExpressions:
              - {key: kubernetes.io/os, operator: In, values: [linux]}
ndm:
  sparse: {count: "0"}
  filters:
    includePaths: /dev/nvme
    excludeVendors: "CLOUDBYT,OpenEBS,LIO-ORG"
  probes: {enableSmartProbe: false}
  nodeSelector: {storage: "true"}
  tolerations:
    - {key: storage, operator: Equal, value: "true", effect: NoSchedule}
  updateStrategy: {type: OnDelete, rollingUpdate: null}
csiController:
  podLabels: {example.com/tier: control}
  attacher:
    image: images.example.com/storage/csi-attacher:v4.13.1
    extraArgs: [--worker-threads=20]
csiNode:
  kubeletDir: /var/lib/k0s/kubelet/
  healthPort: 9818
  tolerations: []
  updateStrategy: {type: OnDelete}
snapshotController: {enabled: true}
volumeSnapshotClass: {default: false, deletionPolicy: Retain}
