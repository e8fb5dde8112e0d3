---
# Written by `ballast crds`; changes belong into crates/api/src/k8s.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  labels:
    app.kubernetes.io/part-of: ballast
  name: cstorpools.openebs.io
spec:
  group: openebs.io
  names:
    kind: CStorPool
    plural: cstorpools
    shortNames:
    - csp
    singular: cstorpool
  scope: Cluster
  versions:
  - additionalPrinterColumns:
    - jsonPath: .status.capacity.used
      name: Allocated
      type: string
    - jsonPath: .status.capacity.free
      name: Free
      type: string
    - jsonPath: .status.capacity.total
      name: Capacity
      type: string
    - jsonPath: .status.phase
      name: Status
      type: string
    - jsonPath: .spec.poolSpec.poolType
      name: Type
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: "A pool: the storage of one pool pod. The operator creates it from a StoragePoolClaim."
        properties:
          spec:
            description: "A pool: the storage of one pool pod. The operator creates it from a StoragePoolClaim."
            properties:
              disks:
                default:
                  diskList: []
                description: The paths of the devices that the pool opens.
                properties:
                  diskList:
                    default: []
                    description: >-
                      In a StoragePoolClaim, names from `kubectl get disks`. In a CStorPool, device
                      paths.
                    items:
                      type: string
                    type: array
                type: object
              group:
                default: []
                description: >-
                  The pool's BlockDevices, in groups. In a mirrored pool, each group is one
                  mirror.
                items:
                  description: A group of a pool's devices.
                  properties:
                    blockDevice:
                      default: []
                      description: The devices of the group.
                      items:
                        description: A device of a pool.
                        properties:
                          deviceID:
                            default: ""
                            description: The path by which the pool opens the device.
                            type: string
                          inUseByPool:
                            default: false
                            description: Whether the pool uses the device. False for a mirror leg that is being replaced.
                            type: boolean
                          name:
                            default: ""
                            description: The name of the BlockDevice.
                            type: string
                        type: object
                      type: array
                  type: object
                type: array
              hostName:
                default: ""
                description: The pool's node, by its label kubernetes.io/hostname.
                type: string
              poolSpec:
                default:
                  poolType: ""
                description: The pool's layout and write threshold.
                properties:
                  cacheFile:
                    description: Accepted for compatibility; has no effect.
                    nullable: true
                    type: string
                  overProvisioning:
                    description: Accepted for compatibility; volumes are thin, and a full pool refuses writes.
                    nullable: true
                    type: boolean
                  poolType:
                    default: ""
                    description: |-
                      "striped" or "mirrored". A mirrored pool stores its data on pairs of devices of one node.
                      "stripe" and "mirror" are also accepted.
                    type: string
                  roThresholdLimit:
                    description: |-
                      Percentage of used space above which new writes are refused, 1 to 100. The default, also for
                      values outside that range, is 85; 100 turns the threshold off.
                    format: int32
                    nullable: true
                    type: integer
                  thickProvisioning:
                    description: Accepted for compatibility; has no effect.
                    nullable: true
                    type: boolean
                type: object
            type: object
          status:
            description: The observed state of the pool.
            nullable: true
            properties:
              capacity:
                default:
                  free: ""
                  total: ""
                  used: ""
                description: >-
                  Space as last reported by the pool. The suffixes K, M, G and T are powers of
                  1024.
                properties:
                  free:
                    default: ""
                    description: Unallocated space.
                    type: string
                  total:
                    default: ""
                    description: Usable size, such as "9.94G".
                    type: string
                  used:
                    default: ""
                    description: Allocated space.
                    type: string
                type: object
              conditions:
                description: |-
                  Ready and Schedulable. NearlyFull, ReadOnly, Impaired, Slow and OrphanedReplicas are present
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
              endpoint:
                description: The gRPC address at which other processes reach the pool.
                nullable: true
                type: string
              lastTransitionTime:
                description: When the phase last changed, RFC 3339.
                nullable: true
                type: string
              lastUpdateTime:
                description: When a report of the pool last changed the status, RFC 3339, to the minute.
                nullable: true
                type: string
              message:
                default: ""
                description: Why the pool is not healthy, and what to do.
                type: string
              phase:
                default: ""
                description: |-
                  "Init", "Healthy", "Degraded", "Offline" (the pool does not respond and its pod is not
                  ready), "Unknown" (it does not respond although its pod is ready) or "Error".
                type: string
              poolID:
                description: |-
                  The pool's UUID, from the labels on its devices. A different UUID under the same name means
                  an empty pool on new devices.
                nullable: true
                type: string
              readOnly:
                default: false
                description: Whether the pool refuses new writes for lack of space.
                type: boolean
              replicas:
                default: 0
                description: The number of replicas in the pool.
                format: int32
                type: integer
            type: object
        required:
        - spec
        title: CStorPool
        type: object
    served: true
    storage: true
    subresources:
      status: {}
