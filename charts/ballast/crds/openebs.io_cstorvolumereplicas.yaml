---
# Written by `ballast crds`; changes belong into crates/api/src/k8s.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  labels:
    app.kubernetes.io/part-of: ballast
  name: cstorvolumereplicas.openebs.io
spec:
  group: openebs.io
  names:
    kind: CStorVolumeReplica
    plural: cstorvolumereplicas
    shortNames:
    - cvr
    singular: cstorvolumereplica
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .status.capacity.used
      name: Used
      type: string
    - jsonPath: .status.capacity.totalAllocated
      name: Allocated
      type: string
    - jsonPath: .status.phase
      name: Status
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: One pool's replica of a volume. The operator creates it.
        properties:
          spec:
            description: One pool's replica of a volume. The operator creates it.
            properties:
              capacity:
                default: ""
                description: The volume's size, a Kubernetes quantity such as "10Gi".
                type: string
              founding:
                default: false
                description: Whether the replica is one of the initial members that formed the Raft group.
                type: boolean
              poolID:
                default: ""
                description: |-
                  The UUID of the replica's pool. A pool that is recreated on new devices has a different
                  UUID, even under the same name.
                type: string
              replicaid:
                default: ""
                description: >-
                  The replica's id in the volume's Raft group, a decimal number. It is never
                  reused.
                type: string
              targetIP:
                default: ""
                description: The IP address of the volume's Service.
                type: string
              zvolWorkers:
                description: Accepted for compatibility; has no effect.
                nullable: true
                type: string
            type: object
          status:
            description: The observed state of the replica.
            nullable: true
            properties:
              capacity:
                default:
                  totalAllocated: ""
                  used: ""
                description: The space that the replica uses. The suffixes K, M, G and T are powers of 1024.
                properties:
                  totalAllocated:
                    default: ""
                    description: Space allocated in the pool, snapshots included, such as "1.58M".
                    type: string
                  used:
                    default: ""
                    description: The same as totalAllocated.
                    type: string
                type: object
              conditions:
                description: Ready, and Impaired with the cause while the replica is not healthy.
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
              lastTransitionTime:
                description: When the phase last changed, RFC 3339.
                nullable: true
                type: string
              made:
                default: false
                description: |-
                  Set just before the replica is created in its pool. From then on, its id is never given to
                  an empty replica.
                type: boolean
              message:
                default: ""
                description: Why the replica is not healthy, and what to do.
                type: string
              phase:
                default: ""
                description: "\"Init\", \"Healthy\", \"Degraded\", \"Rebuilding\", \"Offline\", \"Unknown\" or \"Error\"."
                type: string
              progress:
                description: >-
                  How far the replica is from being current. Present while it catches up or is
                  rebuilt.
                nullable: true
                properties:
                  etaSeconds:
                    description: The leader's estimate of the time left, in seconds.
                    minimum: 0.0
                    nullable: true
                    type: integer
                  percent:
                    description: |-
                      Percentage of the rebuild that was sent, 0 to 100. Absent while the replica catches up from
                      the leader's log.
                    maximum: 255.0
                    minimum: 0.0
                    nullable: true
                    type: integer
                  remainingBytes:
                    description: Bytes still to be sent, rounded up to whole MiB.
                    minimum: 0.0
                    nullable: true
                    type: integer
                type: object
              rebuild:
                description: Progress of the rebuild. Present only while blocks are being copied.
                nullable: true
                properties:
                  done:
                    default: ""
                    description: Data sent so far, such as "1.58M".
                    type: string
                  percent:
                    default: 0
                    description: Percentage of the data that was sent, 0 to 100.
                    format: int32
                    type: integer
                  total:
                    default: ""
                    description: Total data to send, such as "10G".
                    type: string
                type: object
            type: object
        required:
        - spec
        title: CStorVolumeReplica
        type: object
    served: true
    storage: true
    subresources:
      status: {}
