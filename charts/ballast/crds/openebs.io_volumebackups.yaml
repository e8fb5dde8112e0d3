---
# Written by `ballast crds`; changes belong into crates/api/src/k8s.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  labels:
    app.kubernetes.io/part-of: ballast
  name: volumebackups.openebs.io
spec:
  group: openebs.io
  names:
    kind: VolumeBackup
    plural: volumebackups
    singular: volumebackup
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.claimName
      name: PVC
      type: string
    - jsonPath: .status.phase
      name: Status
      type: string
    - jsonPath: .status.percent
      name: Percent
      type: integer
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    - jsonPath: .status.storedName
      name: Stored as
      type: string
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: One backup of a PVC. Deleting this object keeps the stored backup; see `purge`.
        properties:
          spec:
            description: One backup of a PVC. Deleting this object keeps the stored backup; see `purge`.
            properties:
              claimName:
                description: A PVC in this namespace.
                maxLength: 253
                pattern: ^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$
                type: string
              full:
                description: Upload all data, so that the backup shares no object with earlier ones.
                nullable: true
                type: boolean
              location:
                description: A VolumeBackupLocation in Ballast's namespace.
                maxLength: 253
                pattern: ^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$
                type: string
              purge:
                default: false
                description: Set this to delete the stored backup, and then this object. It cannot be undone.
                type: boolean
              verify:
                description: |-
                  Any text, such as a date. Each new value triggers one verification, which downloads and
                  checks the completed backup.
                maxLength: 253
                nullable: true
                type: string
            required:
            - claimName
            - location
            type: object
          status:
            description: The progress and result of a backup.
            nullable: true
            properties:
              completionTime:
                description: When the backup completed or failed, RFC 3339.
                nullable: true
                type: string
              message:
                default: ""
                description: What the backup is waiting for, or why it failed.
                type: string
              percent:
                default: 0
                description: Progress of the upload, 0 to 100.
                format: int64
                type: integer
              phase:
                default: ""
                description: "\"Pending\", \"Running\", \"Completed\", \"Failed\" or \"Purging\"."
                type: string
              sizeBytes:
                default: 0
                description: The volume's size, in bytes.
                format: int64
                type: integer
              snapshotTime:
                description: >-
                  When the snapshot was taken, RFC 3339. The backup holds every write
                  acknowledged before then.
                nullable: true
                type: string
              storedName:
                default: ""
                description: The backup's name in the location, which a VolumeRestore refers to.
                type: string
              uploadedBytes:
                default: 0
                description: Bytes that this backup added to the location.
                format: int64
                type: integer
              verification:
                description: The last finished verification.
                nullable: true
                properties:
                  message:
                    default: ""
                    description: What is damaged, or why the verification did not complete.
                    type: string
                  request:
                    default: ""
                    description: The value of `spec.verify` that requested the verification.
                    type: string
                  result:
                    default: ""
                    description: "\"Intact\", \"Damaged\", or \"Inconclusive\" if the backup could not be read to its end."
                    type: string
                  time:
                    default: ""
                    description: When the verification finished, RFC 3339.
                    type: string
                type: object
              volume:
                default: ""
                description: The CStorVolume that is backed up.
                type: string
            type: object
        required:
        - spec
        title: VolumeBackup
        type: object
        x-kubernetes-validations:
        - message: spec.claimName and spec.location are immutable
          rule: >-
            self.spec.claimName == oldSelf.spec.claimName && self.spec.location ==
            oldSelf.spec.location
    served: true
    storage: true
    subresources:
      status: {}
