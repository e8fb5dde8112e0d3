---
# Written by `ballast crds`; changes belong into crates/api/src/k8s.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  labels:
    app.kubernetes.io/part-of: ballast
  name: volumerestores.openebs.io
spec:
  group: openebs.io
  names:
    kind: VolumeRestore
    plural: volumerestores
    singular: volumerestore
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
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: >-
          Restores a stored backup into a new PVC. No pod can use the PVC until the
          restore has completed.
        properties:
          spec:
            description: >-
              Restores a stored backup into a new PVC. No pod can use the PVC until the
              restore has completed.
            properties:
              claimLabels:
                additionalProperties:
                  type: string
                description: Labels of the new PVC, in addition to any that `restoreMetadata` gives it.
                type: object
              claimName:
                description: The PVC to create in this namespace. It must not exist.
                maxLength: 253
                pattern: ^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$
                type: string
              location:
                description: A VolumeBackupLocation in Ballast's namespace.
                maxLength: 253
                pattern: ^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$
                type: string
              restoreMetadata:
                description: >-
                  Give the PVC the labels, the attributes class and the requested size of the one
                  that was backed up.
                nullable: true
                type: boolean
              size:
                description: >-
                  Size of the new PVC, a Kubernetes quantity. The default and minimum is the
                  backup's size.
                nullable: true
                type: string
              skipDamaged:
                description: >-
                  Restore what is readable and list the rest in the status, instead of failing at
                  the first damage.
                nullable: true
                type: boolean
              storageClassName:
                description: >-
                  A StorageClass of Ballast. The default is the class of the PVC that was backed
                  up.
                nullable: true
                type: string
              storedName:
                description: "The backup's name in the location: `status.storedName` of its VolumeBackup."
                maxLength: 253
                minLength: 1
                type: string
              volumeMode:
                description: "\"Filesystem\" or \"Block\". The default is the mode of the PVC that was backed up."
                nullable: true
                type: string
            required:
            - claimName
            - location
            - storedName
            type: object
          status:
            description: The progress and result of a restore.
            nullable: true
            properties:
              claimUID:
                default: ""
                description: The uid of the PVC that was created.
                type: string
              completionTime:
                description: When the restore completed or failed, RFC 3339.
                nullable: true
                type: string
              damagedBytes:
                description: "With `skipDamaged`: how many bytes of the volume may differ from the backup's snapshot."
                format: int64
                nullable: true
                type: integer
              damagedRanges:
                description: |-
                  Up to 64 ranges, as OFFSET+LENGTH in bytes, that cover all the damage. They hold zeroes or
                  older data.
                items:
                  type: string
                type: array
              message:
                default: ""
                description: What the restore is waiting for, or why it failed.
                type: string
              percent:
                default: 0
                description: Progress of the download, 0 to 100.
                format: int64
                type: integer
              phase:
                default: ""
                description: "\"Pending\", \"Running\", \"Completed\" or \"Failed\"."
                type: string
              volume:
                default: ""
                description: The CStorVolume that is being restored.
                type: string
            type: object
        required:
        - spec
        title: VolumeRestore
        type: object
        x-kubernetes-validations:
        - message: spec is immutable
          rule: self.spec == oldSelf.spec
    served: true
    storage: true
    subresources:
      status: {}
