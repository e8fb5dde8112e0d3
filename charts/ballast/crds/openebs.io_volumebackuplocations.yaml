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
        description: >-
          An S3 bucket or a PVC that holds backups. Only locations in Ballast's namespace
          are used.
        properties:
          spec:
            description: >-
              An S3 bucket or a PVC that holds backups. Only locations in Ballast's namespace
              are used.
            properties:
              addressing:
                description: "\"path\" (the default) or \"virtual-host\": whether the bucket's name goes in the path or the host name."
                nullable: true
                type: string
              endpoint:
                description: URL of the server. The default is that of AWS, Google or Azure.
                nullable: true
                type: string
              job:
                description: Settings of the Jobs that use this location.
                nullable: true
                properties:
                  activeDeadlineSeconds:
                    description: A Job fails after this many seconds. The default is seven days.
                    format: int64
                    minimum: 1.0
                    nullable: true
                    type: integer
                  nodeSelector:
                    additionalProperties:
                      type: string
                    description: Labels that a pod's node must have.
                    nullable: true
                    type: object
                  resources:
                    description: "Replaces the default: requests of 100m CPU and 256Mi, and a limit of 1Gi."
                    nullable: true
                    properties:
                      claims:
                        description: |-
                          Claims lists the names of resources, defined in spec.resourceClaims, that are used by this container.

                          This field depends on the DynamicResourceAllocation feature gate.

                          This field is immutable. It can only be set for containers.
                        items:
                          description: ResourceClaim references one entry in PodSpec.ResourceClaims.
                          properties:
                            name:
                              description: >-
                                Name must match the name of one entry in pod.spec.resourceClaims of the Pod
                                where this field is used. It makes that resource available inside a container.
                              type: string
                            request:
                              description: >-
                                Request is the name chosen for a request in the referenced claim. If empty,
                                everything from the claim is made available, otherwise only the result of this
                                request.
                              type: string
                          required:
                          - name
                          type: object
                        type: array
                      limits:
                        additionalProperties:
                          description: |-
                            Quantity is a fixed-point representation of a number. It provides convenient marshaling/unmarshaling in JSON and YAML, in addition to String() and AsInt64() accessors.

                            The serialization format is:

                            ``` <quantity>        ::= <signedNumber><suffix>

                            	(Note that <suffix> may be empty, from the "" case in <decimalSI>.)

                            <digit>           ::= 0 | 1 | ... | 9 <digits>          ::= <digit> | <digit><digits> <number>          ::= <digits> | <digits>.<digits> | <digits>. | .<digits> <sign>            ::= "+" | "-" <signedNumber>    ::= <number> | <sign><number> <suffix>          ::= <binarySI> | <decimalExponent> | <decimalSI> <binarySI>        ::= Ki | Mi | Gi | Ti | Pi | Ei

                            	(International System of units; See: http://physics.nist.gov/cuu/Units/binary.html)

                            <decimalSI>       ::= m | "" | k | M | G | T | P | E

                            	(Note that 1024 = 1Ki but 1000 = 1k; I didn't choose the capitalization.)

                            <decimalExponent> ::= "e" <signedNumber> | "E" <signedNumber> ```

                            No matter which of the three exponent forms is used, no quantity may represent a number greater than 2^63-1 in magnitude, nor may it have more than 3 decimal places. Numbers larger or more precise will be capped or rounded up. (E.g.: 0.1m will rounded up to 1m.) This may be extended in the future if we require larger or smaller quantities.

                            When a Quantity is parsed from a string, it will remember the type of suffix it had, and will use the same type again when it is serialized.

                            Before serializing, Quantity will be put in "canonical form". This means that Exponent/suffix will be adjusted up or down (with a corresponding increase or decrease in Mantissa) such that:

                            - No precision is lost - No fractional digits will be emitted - The exponent (or suffix) is as large as possible.

                            The sign will be omitted unless the number is negative.

                            Examples:

                            - 1.5 will be serialized as "1500m" - 1.5Gi will be serialized as "1536Mi"

                            Note that the quantity will NEVER be internally represented by a floating point number. That is the whole point of this exercise.

                            Non-canonical values will still parse as long as they are well formed, but will be re-emitted in their canonical form. (So always use canonical form, or don't diff.)

                            This format is intended to make it difficult to use these numbers without writing some sort of special handling code in the hopes that that will cause implementors to also use a fixed point implementation.
                          x-kubernetes-int-or-string: true
                        description: "Limits describes the maximum amount of compute resources allowed. More info: https://kubernetes.io/docs/concepts/configuration/manage-resources-containers/"
                        type: object
                      requests:
                        additionalProperties:
                          description: |-
                            Quantity is a fixed-point representation of a number. It provides convenient marshaling/unmarshaling in JSON and YAML, in addition to String() and AsInt64() accessors.

                            The serialization format is:

                            ``` <quantity>        ::= <signedNumber><suffix>

                            	(Note that <suffix> may be empty, from the "" case in <decimalSI>.)

                            <digit>           ::= 0 | 1 | ... | 9 <digits>          ::= <digit> | <digit><digits> <number>          ::= <digits> | <digits>.<digits> | <digits>. | .<digits> <sign>            ::= "+" | "-" <signedNumber>    ::= <number> | <sign><number> <suffix>          ::= <binarySI> | <decimalExponent> | <decimalSI> <binarySI>        ::= Ki | Mi | Gi | Ti | Pi | Ei

                            	(International System of units; See: http://physics.nist.gov/cuu/Units/binary.html)

                            <decimalSI>       ::= m | "" | k | M | G | T | P | E

                            	(Note that 1024 = 1Ki but 1000 = 1k; I didn't choose the capitalization.)

                            <decimalExponent> ::= "e" <signedNumber> | "E" <signedNumber> ```

                            No matter which of the three exponent forms is used, no quantity may represent a number greater than 2^63-1 in magnitude, nor may it have more than 3 decimal places. Numbers larger or more precise will be capped or rounded up. (E.g.: 0.1m will rounded up to 1m.) This may be extended in the future if we require larger or smaller quantities.

                            When a Quantity is parsed from a string, it will remember the type of suffix it had, and will use the same type again when it is serialized.

                            Before serializing, Quantity will be put in "canonical form". This means that Exponent/suffix will be adjusted up or down (with a corresponding increase or decrease in Mantissa) such that:

                            - No precision is lost - No fractional digits will be emitted - The exponent (or suffix) is as large as possible.

                            The sign will be omitted unless the number is negative.

                            Examples:

                            - 1.5 will be serialized as "1500m" - 1.5Gi will be serialized as "1536Mi"

                            Note that the quantity will NEVER be internally represented by a floating point number. That is the whole point of this exercise.

                            Non-canonical values will still parse as long as they are well formed, but will be re-emitted in their canonical form. (So always use canonical form, or don't diff.)

                            This format is intended to make it difficult to use these numbers without writing some sort of special handling code in the hopes that that will cause implementors to also use a fixed point implementation.
                          x-kubernetes-int-or-string: true
                        description: "Requests describes the minimum amount of compute resources required. If Requests is omitted for a container, it defaults to Limits if that is explicitly specified, otherwise to an implementation-defined value. Requests cannot exceed Limits. More info: https://kubernetes.io/docs/concepts/configuration/manage-resources-containers/"
                        type: object
                    type: object
                  tolerations:
                    description: Taints that the pods tolerate.
                    items:
                      description: >-
                        The pod this Toleration is attached to tolerates any taint that matches the
                        triple <key,value,effect> using the matching operator <operator>.
                      properties:
                        effect:
                          description: >-
                            Effect indicates the taint effect to match. Empty means match all taint
                            effects. When specified, allowed values are NoSchedule, PreferNoSchedule and NoExecute.
                          type: string
                        key:
                          description: >-
                            Key is the taint key that the toleration applies to. Empty means match all
                            taint keys. If the key is empty, operator must be Exists; this combination means to
                            match all values and all keys.
                          type: string
                        operator:
                          description: >-
                            Operator represents a key's relationship to the value. Valid operators are
                            Exists, Equal, Lt, and Gt. Defaults to Equal. Exists is equivalent to wildcard for
                            value, so that a pod can tolerate all taints of a particular category. Lt and Gt
                            perform numeric comparisons (requires feature gate
                            TaintTolerationComparisonOperators).
                          type: string
                        tolerationSeconds:
                          description: >-
                            TolerationSeconds represents the period of time the toleration (which must be
                            of effect NoExecute, otherwise this field is ignored) tolerates the taint. By
                            default, it is not set, which means tolerate the taint forever (do not evict). Zero
                            and negative values will be treated as 0 (evict immediately) by the system.
                          format: int64
                          type: integer
                        value:
                          description: >-
                            Value is the taint value the toleration matches to. If the operator is Exists,
                            the value should be empty, otherwise just a regular string.
                          type: string
                      type: object
                    nullable: true
                    type: array
                type: object
              namespaces:
                description: The namespaces that may use this location. "*" stands for all.
                items:
                  type: string
                type: array
              proxy:
                description: URL of an HTTP proxy through which the operator and the Jobs reach the server.
                nullable: true
                type: string
              region:
                description: The bucket's region. The default is us-east-1.
                nullable: true
                type: string
              role:
                description: Uses a cloud role instead of keys.
                nullable: true
                properties:
                  serviceAccountName:
                    description: |-
                      A ServiceAccount in Ballast's namespace that has the role. The Jobs run under it. The operator's own
                      ServiceAccount needs the role too.
                    maxLength: 253
                    pattern: ^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$
                    type: string
                required:
                - serviceAccountName
                type: object
              secretName:
                description: |-
                  A Secret in Ballast's namespace with the keys `AWS_ACCESS_KEY_ID` and `AWS_SECRET_ACCESS_KEY`.
                  The optional key `passphrase` encrypts the backups, and `ca.crt` verifies the server. A PVC or a cloud role
                  needs no keys, and then the Secret is optional.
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
                description: |-
                  `s3://BUCKET[/PREFIX]`, the same with `gs://` or `az://`, or `pvc://CLAIM[/DIRECTORY]` for a PVC in Ballast's
                  namespace. The bucket or PVC must exist.
                maxLength: 1024
                pattern: ^(s3|gs|az|pvc)://
                type: string
            required:
            - namespaces
            - url
            type: object
          status:
            description: The result of the last check of the bucket.
            nullable: true
            properties:
              backedUpNamespaces:
                description: The namespaces that have backups, sorted; at most 5000.
                items:
                  type: string
                type: array
              backupCount:
                default: 0
                description: The number of complete backups in the bucket, from any cluster.
                format: int64
                type: integer
              backups:
                default: []
                description: The names of the 500 newest backups, newest first.
                items:
                  type: string
                type: array
              damagedBackups:
                description: >-
                  Up to 500 backups in which a verification, restore, purge or later backup has
                  found damage.
                items:
                  type: string
                type: array
              message:
                default: ""
                description: Why the location is unavailable.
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
