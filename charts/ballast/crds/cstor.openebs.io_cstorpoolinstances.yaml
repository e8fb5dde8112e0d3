---
# Written by `ballast crds`; changes belong into crates/api/src/k8s.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  labels:
    app.kubernetes.io/part-of: ballast
  name: cstorpoolinstances.cstor.openebs.io
spec:
  group: cstor.openebs.io
  names:
    kind: CStorPoolInstance
    plural: cstorpoolinstances
    shortNames:
    - cspi
    singular: cstorpoolinstance
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.hostName
      name: HostName
      type: string
    - jsonPath: .status.capacity.used
      name: Allocated
      priority: 1
      type: string
    - jsonPath: .status.capacity.free
      name: Free
      type: string
    - jsonPath: .status.capacity.total
      name: Capacity
      type: string
    - jsonPath: .status.readOnly
      name: ReadOnly
      type: boolean
    - jsonPath: .status.provisionedReplicas
      name: ProvisionedReplicas
      type: integer
    - jsonPath: .status.healthyReplicas
      name: HealthyReplicas
      type: integer
    - jsonPath: .spec.poolConfig.dataRaidGroupType
      name: Type
      priority: 1
      type: string
    - jsonPath: .status.phase
      name: Status
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1
    schema:
      openAPIV3Schema:
        description: >-
          A read-only view of the CStorPool with the same name. To change the pool, edit
          its CStorPoolCluster.
        properties:
          spec:
            description: >-
              A read-only view of the CStorPool with the same name. To change the pool, edit
              its CStorPoolCluster.
            properties:
              dataRaidGroups:
                description: The devices in use. A mirror leg that is being replaced is left out.
                items:
                  description: The devices of a stripe, or the two legs of a mirror.
                  properties:
                    blockDevices:
                      description: Devices on the pool's node.
                      items:
                        description: A member of a RAID group.
                        properties:
                          blockDeviceName:
                            description: A name from `kubectl get blockdevices`.
                            type: string
                          capacity:
                            description: "Ignored: the pool uses the whole device."
                            format: int64
                            nullable: true
                            type: integer
                          devLink:
                            description: >-
                              The path that the pool opens. Reported in a CStorPoolInstance, ignored in a
                              CStorPoolCluster.
                            type: string
                        required:
                        - blockDeviceName
                        type: object
                      type: array
                  required:
                  - blockDevices
                  type: object
                type: array
              hostName:
                description: The node's kubernetes.io/hostname label.
                type: string
              nodeSelector:
                additionalProperties:
                  type: string
                description: Selects the pool's node.
                type: object
              poolConfig:
                description: RAID type and write threshold.
                properties:
                  dataRaidGroupType:
                    description: "\"stripe\" or \"mirror\"."
                    type: string
                  roThresholdLimit:
                    description: >-
                      Percentage of used space above which new writes are refused. Absent or 0 means
                      85.
                    format: int32
                    nullable: true
                    type: integer
                required:
                - dataRaidGroupType
                type: object
            required:
            - dataRaidGroups
            - hostName
            - nodeSelector
            - poolConfig
            type: object
          status:
            description: Health and space of the pool.
            nullable: true
            properties:
              capacity:
                default:
                  free: ""
                  total: ""
                  used: ""
                description: Space as last reported by the pool.
                properties:
                  free:
                    default: ""
                    description: Space available for new data.
                    type: string
                  total:
                    default: ""
                    description: Usable size; a mirror counts once.
                    type: string
                  used:
                    default: ""
                    description: Space allocated to replicas and their snapshots.
                    type: string
                type: object
              conditions:
                description: The conditions of the CStorPool, and DiskReplacement for mirrors.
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
              healthyReplicas:
                default: 0
                description: The number of those replicas that are Healthy.
                format: int32
                type: integer
              phase:
                default: ""
                description: "\"Init\", \"ONLINE\", \"DEGRADED\", \"OFFLINE\", \"UNAVAIL\" or \"Error\"."
                type: string
              provisionedReplicas:
                default: 0
                description: The number of CStorVolumeReplicas placed in the pool.
                format: int32
                type: integer
              readOnly:
                default: false
                description: Whether the pool refuses new writes.
                type: boolean
            type: object
        required:
        - spec
        title: CStorPoolInstance
        type: object
    served: true
    storage: true
    subresources:
      status: {}
