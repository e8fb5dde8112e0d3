---
# Written by `ballast crds`; changes belong into crates/api/src/k8s.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  labels:
    app.kubernetes.io/part-of: ballast
  name: cstorvolumes.openebs.io
spec:
  group: openebs.io
  names:
    kind: CStorVolume
    plural: cstorvolumes
    shortNames:
    - cstorvolume
    - cv
    singular: cstorvolume
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .status.phase
      name: Status
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    - jsonPath: .spec.capacity
      name: Capacity
      type: string
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: |-
          A replicated volume. The provisioner or the CSI driver creates it, and the operator creates its
          replicas, target and Service.
        properties:
          spec:
            description: |-
              A replicated volume. The provisioner or the CSI driver creates it, and the operator creates its
              replicas, target and Service.
            properties:
              capacity:
                description: The requested size, a Kubernetes quantity such as "10Gi".
                type: string
              consistencyFactor:
                default: 0
                description: |-
                  Informational: a majority of replicationFactor when the volume was created. A write is
                  always acknowledged by a majority, whatever this field holds.
                format: int32
                type: integer
              desiredReplicationFactor:
                description: Accepted for compatibility; change `replicationFactor` instead.
                format: int32
                nullable: true
                type: integer
              iqn:
                description: The volume's iSCSI or NVMe qualified name. Set by the operator.
                nullable: true
                type: string
              nodeBase:
                description: Accepted for compatibility; has no effect.
                nullable: true
                type: string
              preferredNode:
                description: |-
                  The node on which a replica and the target are placed if possible, by its label
                  kubernetes.io/hostname.
                nullable: true
                type: string
              replicaAntiAffinity:
                description: >-
                  Keeps this volume's replicas out of the pools that other volumes of the same
                  group use.
                nullable: true
                properties:
                  group:
                    description: The name of the group. The rule applies among volumes with the same name here.
                    type: string
                  required:
                    default: false
                    description: |-
                      If true, a replica is not placed unless the rule can be met. If false (the default), the
                      rule is a preference.
                    type: boolean
                required:
                - group
                type: object
              replicationFactor:
                description: The number of replicas, 1 to 5. Change it to scale the volume.
                format: int32
                type: integer
              status:
                description: Accepted for compatibility; has no effect.
                nullable: true
                type: string
              storagePoolClaim:
                default: ""
                description: The StoragePoolClaim whose pools hold the replicas.
                type: string
              targetIP:
                description: The IP address of the volume's Service. Set by the operator.
                nullable: true
                type: string
              targetPort:
                description: The iSCSI port, "3260". Set by the operator.
                nullable: true
                type: string
              targetPortal:
                description: The iSCSI portal, `targetIP:targetPort`. Set by the operator.
                nullable: true
                type: string
            required:
            - capacity
            - replicationFactor
            type: object
          status:
            description: The observed state of the volume.
            nullable: true
            properties:
              capacity:
                default: ""
                description: The size that is served, a Kubernetes quantity.
                type: string
              conditions:
                description: |-
                  Ready, Redundant and ReadOnly. Unavailable, Damaged, Slow, Impaired and Misplaced are present
                  while they apply.
                items:
                  description: >-
                    One aspect of an object's state, in the standard format of Kubernetes
                    conditions.
                  properties:
                    lastTransitionTime:
                      description: When the status last changed, RFC 3339.
                      nullable: true
                      type: string
                    message:
                      default: ""
                      description: A human-readable explanation, with the next step where there is one.
                      type: string
                    reason:
                      default: ""
                      description: A CamelCase identifier of the cause, for programs.
                      type: string
                    status:
                      description: "\"True\", \"False\" or \"Unknown\"."
                      type: string
                    type:
                      description: The name of the condition, such as "Ready".
                      type: string
                  required:
                  - status
                  - type
                  type: object
                type: array
              epoch:
                default: 0
                description: >-
                  The newest target's epoch. It increases each time a target takes over the
                  volume.
                format: int64
                type: integer
              formed:
                default: false
                description: >-
                  Whether the volume's Raft group was formed. After that, no initial member is
                  ever recreated.
                type: boolean
              lastReplicaID:
                default: 0
                description: |-
                  The highest replica id assigned so far. It never decreases, because an id that has voted
                  must not be reused.
                format: int64
                type: integer
              lastTransitionTime:
                description: When the phase last changed, RFC 3339.
                nullable: true
                type: string
              lastUpdateTime:
                description: When a report of the leader last changed the status, RFC 3339, to the minute.
                nullable: true
                type: string
              leader:
                description: The CStorPool that holds the Raft leader. Absent while there is no leader.
                nullable: true
                type: string
              message:
                default: ""
                description: Why the volume is not healthy, and what to do.
                type: string
              phase:
                default: ""
                description: |-
                  "Init", "Healthy", "Degraded" (serving with reduced redundancy), "Offline" (not serving),
                  "Unknown", "Deleting" or "Invalid" (its settings cannot be used).
                type: string
              replicaStatuses:
                default: []
                description: The state of each replica. A witness is not listed.
                items:
                  description: A replica in the volume's status.
                  properties:
                    checkpointedIOSeq:
                      default: ""
                      description: |-
                        The index of the replica's last log entry, rounded down to three significant digits. Empty
                        if the replica does not report.
                      type: string
                    mode:
                      default: ""
                      description: |-
                        The replica's phase: "Init", "Healthy", "Degraded", "Rebuilding", "Offline", "Unknown" or
                        "Error".
                      type: string
                    quorum:
                      default: ""
                      description: "\"1\" if the replica is a voter, and otherwise \"0\"."
                      type: string
                    replicaId:
                      default: ""
                      description: The replica's id in the volume's Raft group, a decimal number.
                      type: string
                  type: object
                type: array
            type: object
        required:
        - spec
        title: CStorVolume
        type: object
        x-kubernetes-validations:
        - message: spec.replicationFactor is 1 to 5
          rule: self.spec.replicationFactor >= 1 && self.spec.replicationFactor <= 5
    served: true
    storage: true
    subresources:
      status: {}
