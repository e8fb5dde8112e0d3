---
# Written by `ballast crds`; changes belong into crates/api/src/k8s.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  labels:
    app.kubernetes.io/part-of: ballast
  name: disks.openebs.io
spec:
  group: openebs.io
  names:
    kind: Disk
    plural: disks
    shortNames:
    - disk
    singular: disk
  scope: Cluster
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.capacity.storage
      name: Size
      type: integer
    - jsonPath: .status.state
      name: Status
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: |-
          A device on a node, in cStor's older format. The node disk manager creates it beside the
          BlockDevice.
        properties:
          spec:
            description: |-
              A device on a node, in cStor's older format. The node disk manager creates it beside the
              BlockDevice.
            properties:
              capacity:
                default:
                  storage: 0
                description: The disk's size.
                properties:
                  storage:
                    default: 0
                    description: Size in bytes.
                    minimum: 0.0
                    type: integer
                type: object
              details:
                default:
                  model: ""
                  serial: ""
                  vendor: ""
                description: The disk's hardware details.
                properties:
                  model:
                    default: ""
                    description: The model that the disk reports.
                    type: string
                  serial:
                    default: ""
                    description: The serial number that the disk reports.
                    type: string
                  vendor:
                    default: ""
                    description: The vendor that the disk reports.
                    type: string
                type: object
              devlinks:
                default: []
                description: Stable paths of the disk, grouped by kind.
                items:
                  description: A device's stable paths of one kind.
                  properties:
                    kind:
                      default: ""
                      description: "\"by-id\" or \"by-path\"."
                      type: string
                    links:
                      default: []
                      description: Symbolic links to the device.
                      items:
                        type: string
                      type: array
                  type: object
                type: array
              path:
                default: ""
                description: The kernel's device path, such as /dev/sdb, or the path of a sparse file.
                type: string
            type: object
          status:
            description: The observed state of the disk.
            nullable: true
            properties:
              state:
                default: ""
                description: "\"Active\", \"Inactive\" (the disk has disappeared) or \"Unknown\" (its node does not report)."
                type: string
            type: object
        required:
        - spec
        title: Disk
        type: object
    served: true
    storage: true
    subresources:
      status: {}
