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
          A request for pools. Without a list of devices, one pool is created on each of up to `maxPools`
          nodes, from as many free devices as the pool type needs: one if striped, two if mirrored. With a
          list, one pool is created on each node that has listed devices.
        properties:
          spec:
            description: |-
              A request for pools. Without a list of devices, one pool is created on each of up to `maxPools`
              nodes, from as many free devices as the pool type needs: one if striped, two if mirrored. With a
              list, one pool is created on each node that has listed devices.
            properties:
              blockDevices:
                description: The devices to use, by the names of their BlockDevice objects.
                nullable: true
                properties:
                  blockDeviceList:
                    default: []
                    description: Names from `kubectl get blockdevices`.
                    items:
                      type: string
                    type: array
                type: object
              capacity:
                description: Accepted for compatibility; has no effect.
                nullable: true
                type: string
              disks:
                description: The devices to use, by the names of their Disk objects.
                nullable: true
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
              format:
                description: Accepted for compatibility; has no effect.
                nullable: true
                type: string
              maxPools:
                description: >-
                  The maximum number of pools to create when no devices are listed. Absent or 0
                  means 3.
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
                description: Informational only. The claim is identified by `metadata.name`.
                nullable: true
                type: string
              nodeSelector:
                description: |-
                  Restricts the pools to these nodes, given as values of the label kubernetes.io/hostname. The
                  default is all nodes.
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
                description: The layout and write threshold of the pools.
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
              type:
                description: |-
                  The kind of device to use: "sparse" (files created by the node disk manager) or "disk". The
                  default is the type of the listed devices, or "sparse" if none are listed.
                type: string
            type: object
          status:
            description: The state of the claim's pools.
            nullable: true
            properties:
              conditions:
                description: PoolsProvisioned, which explains why there are fewer pools than requested.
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
              healthyPools:
                default: 0
                description: The number of healthy pools.
                format: int32
                type: integer
              phase:
                default: ""
                description: |-
                  "Online" if at least one pool is healthy, "Invalid" if the claim cannot be used, and
                  otherwise "Pending".
                type: string
              pools:
                default: 0
                description: The number of pools that were created.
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
