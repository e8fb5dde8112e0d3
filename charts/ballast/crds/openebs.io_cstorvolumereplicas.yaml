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
        description: A replica of a volume in a pool. Made by the operator.
        properties:
          spec:
            description: A replica of a volume in a pool. Made by the operator.
            properties:
              capacity:
                default: ""
                description: Size of the volume, a Kubernetes quantity.
                type: string
              founding:
                default: false
                description: Whether it was among those that formed the group.
                type: boolean
              poolID:
                default: ""
                description: "The pool, by identity: a pool on new devices under the same name is another one."
                type: string
              replicaid:
                default: ""
                description: Its Raft id in the volume's group.
                type: string
              targetIP:
                default: ""
                description: Address of the volume's Service.
                type: string
              zvolWorkers:
                description: Accepted for compatibility; has no effect.
                nullable: true
                type: string
            type: object
          status:
            description: The replica as it is now.
            nullable: true
            properties:
              capacity:
                default:
                  totalAllocated: ""
                  used: ""
                description: Space.
                properties:
                  totalAllocated:
                    default: ""
                    description: What it takes in the pool.
                    type: string
                  used:
                    default: ""
                    description: What the volume holds.
                    type: string
                type: object
              conditions:
                description: Aspects of its state.
                items:
                  description: One aspect of an object's state, in the form of all Kubernetes conditions.
                  properties:
                    lastTransitionTime:
                      description: When the status last changed, RFC 3339.
                      nullable: true
                      type: string
                    message:
                      default: ""
                      description: "For people: what is, and what to do next."
                      type: string
                    reason:
                      default: ""
                      description: One word for programs.
                      type: string
                    status:
                      description: "\"True\", \"False\" or \"Unknown\"."
                      type: string
                    type:
                      description: Which aspect, for example "Ready".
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
                description: >-
                  Whether it was made in its pool; noted just before. Its id is not used for an
                  empty one after that.
                type: boolean
              message:
                default: ""
                description: Why it is not healthy and what to do.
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
                    description: The leader's estimate of the time left.
                    minimum: 0.0
                    nullable: true
                    type: integer
                  percent:
                    description: >-
                      Share of a rebuild that was sent. Absent while the replica reads the leader's
                      log.
                    maximum: 255.0
                    minimum: 0.0
                    nullable: true
                    type: integer
                  remainingBytes:
                    description: Data that is still to be sent, rounded up to whole MiB.
                    minimum: 0.0
                    nullable: true
                    type: integer
                type: object
              rebuild:
                description: Progress of a rebuild.
                nullable: true
                properties:
                  done:
                    default: ""
                    description: Bytes sent.
                    type: string
                  percent:
                    default: 0
                    description: done / total.
                    format: int32
                    type: integer
                  total:
                    default: ""
                    description: Bytes to send in all.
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
