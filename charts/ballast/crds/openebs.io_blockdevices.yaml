---
# Written by `ballast crds`; changes belong into crates/api/src/k8s.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  labels:
    app.kubernetes.io/part-of: ballast
  name: blockdevices.openebs.io
spec:
  group: openebs.io
  names:
    kind: BlockDevice
    plural: blockdevices
    shortNames:
    - bd
    singular: blockdevice
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.nodeAttributes.nodeName
      name: NodeName
      type: string
    - jsonPath: .spec.path
      name: Path
      priority: 1
      type: string
    - jsonPath: .spec.filesystem.fsType
      name: FSType
      priority: 1
      type: string
    - jsonPath: .spec.capacity.storage
      name: Size
      type: integer
    - jsonPath: .status.claimState
      name: ClaimState
      type: string
    - jsonPath: .status.state
      name: Status
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: >-
          A block device or sparse file on a node. The node disk manager creates and
          updates it.
        properties:
          spec:
            description: >-
              A block device or sparse file on a node. The node disk manager creates and
              updates it.
            properties:
              capacity:
                default:
                  logicalSectorSize: 0
                  physicalSectorSize: 0
                  storage: 0
                description: The device's size and sector sizes.
                properties:
                  logicalSectorSize:
                    default: 0
                    description: Logical sector size in bytes.
                    minimum: 0.0
                    type: integer
                  physicalSectorSize:
                    default: 0
                    description: Physical sector size in bytes.
                    minimum: 0.0
                    type: integer
                  storage:
                    default: 0
                    description: Size in bytes.
                    minimum: 0.0
                    type: integer
                type: object
              claimRef:
                description: The BlockDeviceClaim that is bound to the device. Absent if there is none.
                nullable: true
                properties:
                  name:
                    default: ""
                    description: The name of the BlockDeviceClaim.
                    type: string
                  namespace:
                    default: ""
                    description: The namespace of the BlockDeviceClaim.
                    type: string
                  uid:
                    default: ""
                    description: The uid of the BlockDeviceClaim.
                    type: string
                type: object
              details:
                default:
                  compliance: ""
                  deviceType: ""
                  driveType: ""
                  firmwareRevision: ""
                  hardwareSectorSize: 0
                  logicalBlockSize: 0
                  model: ""
                  physicalBlockSize: 0
                  serial: ""
                  vendor: ""
                description: The device's type and hardware details.
                properties:
                  compliance:
                    default: ""
                    description: Present for compatibility; always empty.
                    type: string
                  deviceType:
                    default: ""
                    description: "\"disk\", \"partition\", \"sparse\", \"loop\", \"lvm\", \"crypt\", \"mpath\" or \"raid\"."
                    type: string
                  driveType:
                    default: ""
                    description: "\"HDD\", \"SSD\", or empty if unknown."
                    type: string
                  firmwareRevision:
                    default: ""
                    description: The firmware revision that the device reports.
                    type: string
                  hardwareSectorSize:
                    default: 0
                    description: Hardware sector size in bytes.
                    minimum: 0.0
                    type: integer
                  logicalBlockSize:
                    default: 0
                    description: Logical block size in bytes.
                    minimum: 0.0
                    type: integer
                  model:
                    default: ""
                    description: The model that the device reports.
                    type: string
                  physicalBlockSize:
                    default: 0
                    description: Physical block size in bytes.
                    minimum: 0.0
                    type: integer
                  serial:
                    default: ""
                    description: The serial number that the device reports.
                    type: string
                  vendor:
                    default: ""
                    description: The vendor that the device reports.
                    type: string
                type: object
              devlinks:
                default: []
                description: Stable paths of the device, grouped by kind.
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
              filesystem:
                default:
                  fsType: ""
                  mountPoint: ""
                description: The file system on the device, if any.
                properties:
                  fsType:
                    default: ""
                    description: The file system's type, such as "ext4" or "xfs". Empty if there is none.
                    type: string
                  mountPoint:
                    default: ""
                    description: Where the file system is mounted. Empty if it is not mounted.
                    type: string
                type: object
              nodeAttributes:
                default:
                  nodeName: ""
                description: The node that the device is attached to.
                properties:
                  nodeName:
                    default: ""
                    description: The name of the Node.
                    type: string
                type: object
              parentDevice:
                description: For a partition, the disk that contains it.
                nullable: true
                type: string
              partitioned:
                default: ""
                description: "Whether the device has a partition table: \"Yes\" or \"No\"."
                type: string
              path:
                default: ""
                description: The kernel's device path, such as /dev/sdb, or the path of a sparse file.
                type: string
            type: object
          status:
            description: The observed state of the device.
            nullable: true
            properties:
              claimState:
                default: ""
                description: "\"Unclaimed\", \"Claimed\" or \"Released\" (being wiped)."
                type: string
              message:
                description: Why the device is not available for pools, or the finding of its health check.
                nullable: true
                type: string
              poolID:
                description: The UUID of the pool whose label is on the device.
                nullable: true
                type: string
              state:
                default: ""
                description: "\"Active\", \"Inactive\" (the device has disappeared) or \"Unknown\" (its node does not report)."
                type: string
            type: object
        required:
        - spec
        title: BlockDevice
        type: object
    served: true
    storage: true
    subresources:
      status: {}
