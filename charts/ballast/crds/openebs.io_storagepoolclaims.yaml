---
# Written by `ballast crds`; changes belong into crates/api/src/k8s.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  labels:
    app.kubernetes.io/part-of: ballast
  name: storagepoolclaims.openebs.io
spec:
  group: openebs.io
  names:
    kind: StoragePoolClaim
    plural: storagepoolclaims
    shortNames:
    - spc
    singular: storagepoolclaim
  scope: Cluster
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.type
      name: Type
      type: string
    - jsonPath: .status.pools
      name: Pools
      type: integer
    - jsonPath: .status.healthyPools
      name: Healthy
      type: integer
    - jsonPath: .status.phase
      name: Status
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: |-
          A request for pools. Without a list of devices, one pool is made on each of up to `maxPools` nodes, of as many free
          devices as the pool type needs (striped: one). With a list, one pool is made on each node that has listed devices.
        properties:
          spec:
            description: |-
              A request for pools. Without a list of devices, one pool is made on each of up to `maxPools` nodes, of as many free
              devices as the pool type needs (striped: one). With a list, one pool is made on each node that has listed devices.
            properties:
              blockDevices:
                description: Devices to use, by name of their BlockDevice object.
                nullable: true
                properties:
                  blockDeviceList:
                    default: []
                    description: The names.
                    items:
                      type: string
                    type: array
                type: object
              capacity:
                description: Accepted for compatibility; has no effect.
                nullable: true
                type: string
              disks:
                description: Devices to use, by name of their Disk object.
                nullable: true
                properties:
                  diskList:
                    default: []
                    description: The names.
                    items:
                      type: string
                    type: array
                type: object
              format:
                description: Accepted for compatibility; has no effect.
                nullable: true
                type: string
              maxPools:
                description: How many pools are made at most when no devices are listed; 3 when absent or 0.
                format: int32
                nullable: true
                type: integer
              minPools:
                description: Accepted for compatibility; has no effect.
                format: int32
                nullable: true
                type: integer
              mountpoint:
                description: Accepted for compatibility; has no effect.
                nullable: true
                type: string
              name:
                description: A name for people; the object's own name counts.
                nullable: true
                type: string
              nodeSelector:
                description: >-
                  Pools are made only on these nodes, by value of their label
                  kubernetes.io/hostname.
                items:
                  type: string
                type: array
              path:
                description: Accepted for compatibility; has no effect.
                nullable: true
                type: string
              poolSpec:
                default:
                  poolType: ""
                description: How the pools lay out their devices.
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
                    description: "\"striped\", or \"mirrored\": always two devices of a node hold the same."
                    type: string
                  roThresholdLimit:
                    description: "New writes are refused while more than so many percent of a pool are in use: 85 when nothing is said, 100 for never."
                    format: int32
                    nullable: true
                    type: integer
                  thickProvisioning:
                    description: Accepted for compatibility; has no effect.
                    nullable: true
                    type: boolean
                type: object
              type:
                description: "\"sparse\" (files made by the node disk manager) or \"disk\". If absent: the type of the listed devices, else \"sparse\"."
                type: string
            type: object
          status:
            description: What became of the request.
            nullable: true
            properties:
              conditions:
                description: Why there are fewer pools than wanted.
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
              healthyPools:
                default: 0
                description: Pools that are healthy now.
                format: int32
                type: integer
              phase:
                default: ""
                description: "\"Online\" when at least one pool serves, else \"Pending\"."
                type: string
              pools:
                default: 0
                description: Pools that were made.
                format: int32
                type: integer
            type: object
        required:
        - spec
        title: StoragePoolClaim
        type: object
        x-kubernetes-validations:
        - message: spec.type is sparse or disk
          rule: "!has(self.spec.type) || self.spec.type in ['', 'sparse', 'disk']"
        - message: spec.maxPools cannot be negative
          rule: "!has(self.spec.maxPools) || self.spec.maxPools >= 0"
    served: true
    storage: true
    subresources:
      status: {}
