---
# Written by `ballast crds`; changes belong into crates/api/src/k8s.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  labels:
    app.kubernetes.io/part-of: ballast
  name: volumeschedules.openebs.io
spec:
  group: openebs.io
  names:
    kind: VolumeSchedule
    plural: volumeschedules
    singular: volumeschedule
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.schedule
      name: Schedule
      type: string
    - jsonPath: .spec.keep
      name: Keep
      type: integer
    - jsonPath: .status.phase
      name: Status
      type: string
    - jsonPath: .status.lastScheduleTime
      name: Last
      type: date
    - jsonPath: .status.nextScheduleTime
      name: Next
      type: string
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: >-
          Creates VolumeBackups or VolumeSnapshots of the PVCs in its namespace, and
          deletes old ones.
        properties:
          spec:
            description: >-
              Creates VolumeBackups or VolumeSnapshots of the PVCs in its namespace, and
              deletes old ones.
            properties:
              backup:
                description: Create VolumeBackups.
                nullable: true
                properties:
                  location:
                    description: A VolumeBackupLocation in Ballast's namespace.
                    maxLength: 253
                    pattern: ^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$
                    type: string
                required:
                - location
                type: object
              continuous:
                description: "With `backup`: also uploads the PVCs' changes every few seconds, for a VolumeStandby."
                nullable: true
                properties:
                  historySeconds:
                    description: >-
                      How far back a standby can be rewound, 60 to 604800. The default is the longest
                      rewind window, or else 900.
                    format: int32
                    maximum: 604800.0
                    minimum: 60.0
                    nullable: true
                    type: integer
                  intervalSeconds:
                    description: The time between uploads, 1 to 300. The default is 5.
                    format: int32
                    maximum: 300.0
                    minimum: 1.0
                    nullable: true
                    type: integer
                  switchover:
                    description: >-
                      Any text, such as a date. Once no pod uses the PVCs, their state is uploaded
                      and marked as final.
                    maxLength: 253
                    nullable: true
                    type: string
                type: object
              fullSchedule:
                description: >-
                  A cron expression. The first backup of each volume at or after each of its
                  times is a full one.
                maxLength: 256
                nullable: true
                type: string
              group:
                description: >-
                  Makes all PVCs of a run show one instant. With `snapshot`, each run is one
                  VolumeGroupSnapshot.
                nullable: true
                properties:
                  volumeGroupSnapshotClassName:
                    description: >-
                      Only with `spec.snapshot`. The default is the driver's default
                      VolumeGroupSnapshotClass.
                    maxLength: 253
                    nullable: true
                    type: string
                type: object
              keep:
                description: How many successful backups or snapshots to keep of each PVC, 1 to 500.
                format: int32
                maximum: 500.0
                minimum: 1.0
                type: integer
              schedule:
                description: A cron expression with five fields, in UTC.
                maxLength: 256
                type: string
              selector:
                description: Selects PVCs by label. The default is all PVCs of Ballast in this namespace.
                nullable: true
                properties:
                  matchExpressions:
                    description: >-
                      matchExpressions is a list of label selector requirements. The requirements are
                      ANDed.
                    items:
                      description: >-
                        A label selector requirement is a selector that contains values, a key, and an
                        operator that relates the key and values.
                      properties:
                        key:
                          description: key is the label key that the selector applies to.
                          type: string
                        operator:
                          description: >-
                            operator represents a key's relationship to a set of values. Valid operators
                            are In, NotIn, Exists and DoesNotExist.
                          type: string
                        values:
                          description: >-
                            values is an array of string values. If the operator is In or NotIn, the values
                            array must be non-empty. If the operator is Exists or DoesNotExist, the values
                            array must be empty. This array is replaced during a strategic merge patch.
                          items:
                            type: string
                          type: array
                      required:
                      - key
                      - operator
                      type: object
                    type: array
                  matchLabels:
                    additionalProperties:
                      type: string
                    description: >-
                      matchLabels is a map of {key,value} pairs. A single {key,value} in the
                      matchLabels map is equivalent to an element of matchExpressions, whose key field is
                      "key", the operator is "In", and the values array contains only "value". The
                      requirements are ANDed.
                    type: object
                type: object
              snapshot:
                description: Create VolumeSnapshots. This needs CSI volumes.
                nullable: true
                properties:
                  volumeSnapshotClassName:
                    description: |-
                      The VolumeSnapshotClass to use. The default is the cluster's default class for Ballast's CSI
                      driver.
                    nullable: true
                    type: string
                type: object
              suspend:
                default: false
                description: If true, the schedule creates and deletes nothing. The default is false.
                type: boolean
              verifySchedule:
                description: >-
                  A cron expression. At each of its times, the newest completed backup of each
                  volume is verified.
                maxLength: 256
                nullable: true
                type: string
            required:
            - keep
            - schedule
            type: object
          status:
            description: When a schedule runs.
            nullable: true
            properties:
              continuous:
                description: Present with `spec.continuous`.
                nullable: true
                properties:
                  instant:
                    description: >-
                      The location has all PVCs up to this instant, RFC 3339. It is refreshed about
                      once a minute.
                    nullable: true
                    type: string
                  message:
                    default: ""
                    description: Why uploads are not advancing.
                    type: string
                  switchover:
                    description: >-
                      The value of `spec.continuous.switchover`, while the location has the final
                      state of all PVCs.
                    nullable: true
                    type: string
                  uploads:
                    description: >-
                      One for the group, or else for each PVC. Other PVCs are not uploaded
                      continuously.
                    items:
                      description: The continuous backup of a group or of one PVC.
                      properties:
                        claims:
                          default: []
                          description: The names of its PVCs.
                          items:
                            type: string
                          type: array
                        snapshotBytes:
                          default: 0
                          description: >-
                            The space in one replica of each volume that only snapshots hold. It grows
                            while uploads fail.
                          format: int64
                          type: integer
                        traffic:
                          default:
                            deletes: 0
                            downloadedBytes: 0
                            gets: 0
                            lists: 0
                            puts: 0
                            uploadedBytes: 0
                          description: Its use of the location.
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
                    type: array
                type: object
              lastScheduleTime:
                description: The scheduled time of the last run, RFC 3339.
                nullable: true
                type: string
              lastVerifyTime:
                description: The scheduled time of the last round of verifications, RFC 3339.
                nullable: true
                type: string
              message:
                default: ""
                description: Why the schedule is invalid, or what its last run skipped.
                type: string
              nextScheduleTime:
                description: The time of the next run, RFC 3339.
                nullable: true
                type: string
              phase:
                default: ""
                description: "\"Active\", \"Suspended\" or \"Invalid\"."
                type: string
            type: object
        required:
        - spec
        title: VolumeSchedule
        type: object
        x-kubernetes-validations:
        - message: set exactly one of spec.backup and spec.snapshot
          rule: has(self.spec.backup) != has(self.spec.snapshot)
        - message: the name has at most 63 characters
          rule: size(self.metadata.name) <= 63
    served: true
    storage: true
    subresources:
      status: {}
