---
# Written by `ballast crds`; changes belong into crates/api/src/k8s.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  labels:
    app.kubernetes.io/part-of: ballast
  name: volumestandbys.openebs.io
spec:
  group: openebs.io
  names:
    kind: VolumeStandby
    plural: volumestandbys
    singular: volumestandby
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .status.phase
      name: Status
      type: string
    - jsonPath: .status.instant
      name: Instant
      type: string
    - jsonPath: .status.lagSeconds
      name: Lag
      type: integer
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    - jsonPath: .status.message
      name: Message
      type: string
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: >-
          Creates PVCs, and keeps them equal to their newest backups. No pod can use them
          until the promotion.
        properties:
          spec:
            description: >-
              Creates PVCs, and keeps them equal to their newest backups. No pod can use them
              until the promotion.
            properties:
              claims:
                description: >-
                  1 to 64 PVCs. Several always show one instant, so they must be backed up as a
                  group.
                items:
                  description: One PVC of a standby.
                  properties:
                    name:
                      description: The PVC to create in this namespace. It must not exist.
                      maxLength: 253
                      pattern: ^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$
                      type: string
                    seedClaim:
                      description: |-
                        To fail back: the PVC in this namespace from which the source was switched over. It is copied and not changed,
                        so that only the later changes are downloaded.
                      maxLength: 253
                      nullable: true
                      pattern: ^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$
                      type: string
                    sourceClaim:
                      description: The PVC that was backed up. The default is `name`.
                      maxLength: 253
                      nullable: true
                      pattern: ^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$
                      type: string
                    sourceNamespace:
                      description: >-
                        Its namespace. The default is this one; any other needs `sharedRestores` in the
                        location.
                      maxLength: 63
                      nullable: true
                      pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                      type: string
                    sourceVolume:
                      description: >-
                        The UUID of the volume to follow, if several volumes were backed up under that
                        name.
                      maxLength: 36
                      nullable: true
                      type: string
                    storageClassName:
                      description: >-
                        A StorageClass of Ballast. The default is the class of the PVC that was backed
                        up.
                      maxLength: 253
                      nullable: true
                      type: string
                  required:
                  - name
                  type: object
                maxItems: 64
                minItems: 1
                type: array
              drill:
                description: Each new value clones every PVC once, as PVC-VALUE. The standby keeps following.
                maxLength: 32
                nullable: true
                pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                type: string
              location:
                description: A VolumeBackupLocation in Ballast's namespace.
                maxLength: 253
                pattern: ^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$
                type: string
              maxLagSeconds:
                description: >-
                  A larger lag raises an alert. The default is 300 for continuous backups, and
                  93600 (26 hours) otherwise.
                format: int64
                minimum: 1.0
                nullable: true
                type: integer
              promote:
                default: false
                description: >-
                  Stops following and makes the PVCs usable. It cannot be undone once the phase
                  is Promoting.
                type: boolean
              time:
                description: >-
                  Rewinds to the newest state at or before this time, RFC 3339, and stays there.
                  That needs the location.
                maxLength: 64
                nullable: true
                type: string
            required:
            - claims
            - location
            type: object
          status:
            description: What a standby holds.
            nullable: true
            properties:
              claims:
                default: []
                description: The PVCs that were created, in the order of the spec.
                items:
                  description: A PVC that a standby has created.
                  properties:
                    name:
                      default: ""
                      description: The PVC's name.
                      type: string
                    sourceVolume:
                      default: ""
                      description: The UUID of the volume whose backups it follows.
                      type: string
                    uid:
                      default: ""
                      description: The PVC's uid.
                      type: string
                    volume:
                      default: ""
                      description: Its CStorVolume, once it is bound.
                      type: string
                  type: object
                type: array
              drill:
                description: The latest drill.
                nullable: true
                properties:
                  claims:
                    default: []
                    description: The names of the clones. They stay until you delete them.
                    items:
                      type: string
                    type: array
                  instant:
                    description: The instant that the clones show, RFC 3339 with milliseconds.
                    nullable: true
                    type: string
                  message:
                    default: ""
                    description: What the drill is waiting for, or why it failed.
                    type: string
                  name:
                    default: ""
                    description: The value of `spec.drill`.
                    type: string
                  phase:
                    default: ""
                    description: "\"Pending\", \"Completed\" once all clones are bound, or \"Failed\"."
                    type: string
                type: object
              earliestTime:
                description: >-
                  The start of the continuous history that `spec.time` can reach, RFC 3339.
                  Absent for scheduled backups.
                nullable: true
                type: string
              final:
                description: >-
                  The PVCs have the source's last write, because it was switched over while no
                  pod used it.
                type: boolean
              instant:
                description: >-
                  The instant that the PVCs show, by the source's clock, RFC 3339 with
                  milliseconds.
                nullable: true
                type: string
              lagSeconds:
                description: >-
                  The age of `instant` when this status was written. It is absent after the
                  promotion.
                format: int64
                nullable: true
                type: integer
              message:
                default: ""
                description: What the standby is waiting for, or why it cannot advance.
                type: string
              observedGeneration:
                default: 0
                description: The generation of the spec that this status describes.
                format: int64
                type: integer
              percent:
                default: 0
                description: Progress of the first download, 0 to 100.
                format: int64
                type: integer
              phase:
                default: Pending
                description: "\"Pending\", \"Following\", \"Rewinding\", \"Rewound\", \"Promoting\", \"Promoted\" or \"Failed\"."
                enum:
                - Pending
                - Following
                - Rewinding
                - Rewound
                - Promoting
                - Promoted
                - Failed
                type: string
              reason:
                default: ""
                description: >-
                  A CamelCase identifier of what keeps the standby from advancing; empty if
                  nothing does.
                type: string
              traffic:
                description: The follower's use of the location.
                nullable: true
                properties:
                  deletes:
                    default: 0
                    description: Requests that delete an object.
                    format: int64
                    type: integer
                  downloadedBytes:
                    default: 0
                    description: The bytes that were read of objects.
                    format: int64
                    type: integer
                  gets:
                    default: 0
                    description: Requests that read an object.
                    format: int64
                    type: integer
                  lists:
                    default: 0
                    description: Requests for a page of a listing.
                    format: int64
                    type: integer
                  puts:
                    default: 0
                    description: Requests that write an object.
                    format: int64
                    type: integer
                  uploadedBytes:
                    default: 0
                    description: The bytes of the objects that were written.
                    format: int64
                    type: integer
                type: object
            type: object
        required:
        - spec
        title: VolumeStandby
        type: object
        x-kubernetes-validations:
        - message: spec.claims and spec.location are immutable
          rule: >-
            self.spec.claims == oldSelf.spec.claims && self.spec.location ==
            oldSelf.spec.location
        - message: the name has at most 63 characters
          rule: size(self.metadata.name) <= 63
    served: true
    storage: true
    subresources:
      status: {}
