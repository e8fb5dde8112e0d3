---
# Written by `ballast crds`; changes belong into crates/api/src/k8s.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  labels:
    app.kubernetes.io/part-of: ballast
  name: volumebackupsources.openebs.io
spec:
  group: openebs.io
  names:
    kind: VolumeBackupSource
    plural: volumebackupsources
    singular: volumebackupsource
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.location
      name: Location
      type: string
    - jsonPath: .status.phase
      name: Status
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    - jsonPath: .status.message
      name: Message
      type: string
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: |-
          Lists the latest backup of each PVC of a namespace. A new PVC whose `dataSourceRef` names this object is filled
          from the latest backup of the PVC with its name.
        properties:
          spec:
            description: |-
              Lists the latest backup of each PVC of a namespace. A new PVC whose `dataSourceRef` names this object is filled
              from the latest backup of the PVC with its name.
            properties:
              allowEmpty:
                default: false
                description: |-
                  If true, a PVC that has no backup starts empty, provided that the location holds a repository. By default
                  it waits.
                type: boolean
              location:
                description: A VolumeBackupLocation in Ballast's namespace.
                maxLength: 253
                pattern: ^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$
                type: string
              sourceNamespace:
                description: |-
                  The namespace that was backed up. The default is this one; any other needs `sharedRestores` in the location.
                  An object in Ballast's namespace may list any.
                maxLength: 63
                nullable: true
                pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                type: string
            required:
            - location
            type: object
          status:
            description: The result of the last look at the location.
            nullable: true
            properties:
              claims:
                default: []
                description: One entry for each PVC, by name. With more than 1000, the source is unavailable.
                items:
                  description: The latest backup of one PVC.
                  properties:
                    continuous:
                      default: false
                      description: >-
                        Whether a continuous backup goes on from it, so that a standby reaches a later
                        instant than a restore.
                      type: boolean
                    group:
                      default: ""
                      description: The same for the PVCs that were backed up as a group; empty for others.
                      type: string
                    name:
                      default: ""
                      description: The PVC that was backed up.
                      type: string
                    problem:
                      default: ""
                      description: Why no backup can be chosen.
                      type: string
                    sizeBytes:
                      default: 0
                      description: The volume's size, in bytes.
                      format: int64
                      type: integer
                    snapshotTime:
                      default: ""
                      description: The instant that it shows, RFC 3339 with milliseconds.
                      type: string
                    sourceVolume:
                      default: ""
                      description: The UUID of the volume.
                      type: string
                    storageClassName:
                      default: ""
                      description: The PVC's class.
                      type: string
                    storedName:
                      default: ""
                      description: The backup's name in the location. Empty if `problem` is set.
                      type: string
                  type: object
                type: array
              message:
                default: ""
                description: Why the backups cannot be listed.
                type: string
              observedGeneration:
                default: 0
                description: The generation of the spec that this status describes.
                format: int64
                type: integer
              phase:
                default: ""
                description: "\"Available\" or \"Unavailable\"."
                type: string
            type: object
        required:
        - spec
        title: VolumeBackupSource
        type: object
    served: true
    storage: true
    subresources:
      status: {}
