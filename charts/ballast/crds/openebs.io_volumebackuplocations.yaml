---
# Written by `ballast crds`; changes belong into crates/api/src/k8s.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  labels:
    app.kubernetes.io/part-of: ballast
  name: volumebackuplocations.openebs.io
spec:
  group: openebs.io
  names:
    kind: VolumeBackupLocation
    plural: volumebackuplocations
    singular: volumebackuplocation
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .status.phase
      name: Status
      type: string
    - jsonPath: .spec.url
      name: URL
      type: string
    - jsonPath: .status.backupCount
      name: Backups
      type: integer
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: An S3 bucket that holds backups. Only those in Ballast's namespace are used.
        properties:
          spec:
            description: An S3 bucket that holds backups. Only those in Ballast's namespace are used.
            properties:
              endpoint:
                description: URL of the S3 server. The default is Amazon S3.
                nullable: true
                type: string
              namespaces:
                description: The namespaces that may use this location. "*" stands for all.
                items:
                  type: string
                type: array
              region:
                description: The bucket's region. The default is us-east-1.
                nullable: true
                type: string
              secretName:
                description: |-
                  A Secret in Ballast's namespace with the keys `AWS_ACCESS_KEY_ID` and `AWS_SECRET_ACCESS_KEY`.
                  The optional key `passphrase` encrypts the backups, and `ca.crt` verifies the server.
                maxLength: 253
                pattern: ^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$
                type: string
              sharedRestores:
                description: Exceptions to the rule that a namespace can restore only its own backups.
                items:
                  description: Lets one namespace restore the backups of another.
                  properties:
                    from:
                      description: >-
                        The namespace that was backed up. "*" also covers backups created by `ballast
                        backup create`.
                      type: string
                    to:
                      description: The namespace that may restore them, or "*".
                      type: string
                  required:
                  - from
                  - to
                  type: object
                type: array
              url:
                description: "`s3://BUCKET` or `s3://BUCKET/PREFIX`. The bucket must exist."
                maxLength: 1024
                pattern: ^s3://
                type: string
            required:
            - namespaces
            - secretName
            - url
            type: object
          status:
            description: The result of the last check of the bucket.
            nullable: true
            properties:
              backupCount:
                default: 0
                description: The number of complete backups in the bucket, from any cluster.
                format: int64
                type: integer
              backups:
                default: []
                description: The names of the newest 500 of them, newest first.
                items:
                  type: string
                type: array
              message:
                default: ""
                description: Why it is unavailable.
                type: string
              phase:
                default: ""
                description: "\"Available\" or \"Unavailable\"."
                type: string
            type: object
        required:
        - spec
        title: VolumeBackupLocation
        type: object
        x-kubernetes-validations:
        - message: spec.url is immutable
          rule: self.spec.url == oldSelf.spec.url
    served: true
    storage: true
    subresources:
      status: {}
