# Written by scripts/copy-shared-crds.sh for templates/shared-crds.yaml.
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  labels:
    app.kubernetes.io/part-of: ballast
  name: cstorpoolclusters.cstor.openebs.io
spec:
  group: cstor.openebs.io
  names:
    kind: CStorPoolCluster
    plural: cstorpoolclusters
    shortNames:
    - cspc
    singular: cstorpoolcluster
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .status.healthyInstances
      name: HealthyInstances
      type: integer
    - jsonPath: .status.provisionedInstances
      name: ProvisionedInstances
      type: integer
    - jsonPath: .status.desiredInstances
      name: DesiredInstances
      type: integer
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1
    schema:
      openAPIV3Schema:
        description: >-
          A set of pools, one per node, on the listed devices. It must be in Ballast's
          namespace.
        properties:
          spec:
            description: >-
              A set of pools, one per node, on the listed devices. It must be in Ballast's
              namespace.
            properties:
              auxResources:
                description: "Ignored: pool pods have no sidecars."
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
              pools:
                description: One entry per node.
                items:
                  description: The pool of one node.
                  properties:
                    dataRaidGroups:
                      description: Data is striped across these groups.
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
                    nodeSelector:
                      additionalProperties:
                        type: string
                      description: Labels that match exactly one node.
                      type: object
                    poolConfig:
                      description: RAID type and settings.
                      properties:
                        auxResources:
                          description: "Ignored: pool pods have no sidecars."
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
                        compression:
                          description: "Ignored: data is not compressed."
                          type: string
                        dataRaidGroupType:
                          description: "\"stripe\" or \"mirror\". Ballast does not support raidz or raidz2."
                          enum:
                          - stripe
                          - mirror
                          type: string
                        priorityClassName:
                          description: Overrides the priority class that the chart gives to pool pods.
                          type: string
                        resources:
                          description: Requests and limits of the pool container.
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
                        roThresholdLimit:
                          description: >-
                            Percentage of used space above which new writes are refused. Absent or 0 means
                            85; 100 turns it off.
                          format: int32
                          maximum: 100.0
                          minimum: 0.0
                          nullable: true
                          type: integer
                        thickProvision:
                          description: "Ignored: volumes are always thin."
                          nullable: true
                          type: boolean
                        tolerations:
                          description: Tolerations of the pool pod.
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
                          type: array
                        writeCacheGroupType:
                          description: Ignored, like writeCacheRaidGroups.
                          type: string
                      required:
                      - dataRaidGroupType
                      type: object
                    writeCacheRaidGroups:
                      description: "Ignored: the journal is on the data devices. These devices are not claimed."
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
                  required:
                  - dataRaidGroups
                  - nodeSelector
                  - poolConfig
                  type: object
                minItems: 1
                type: array
              priorityClassName:
                description: Overrides the priority class that the chart gives to pool pods.
                type: string
              resources:
                description: Requests and limits of the pool container.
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
                description: Tolerations of the pool pod.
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
                type: array
            required:
            - pools
            type: object
          status:
            description: Progress and health of the pools.
            nullable: true
            properties:
              conditions:
                description: Ready and PoolManagerAvailable.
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
              desiredInstances:
                default: 0
                description: The number of entries in spec.pools.
                format: int32
                type: integer
              healthyInstances:
                default: 0
                description: The number of pools that are ONLINE.
                format: int32
                type: integer
              provisionedInstances:
                default: 0
                description: The number of pools that exist, including those being removed.
                format: int32
                type: integer
            type: object
        required:
        - spec
        title: CStorPoolCluster
        type: object
    served: true
    storage: true
    subresources:
      status: {}
---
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
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  labels:
    app.kubernetes.io/part-of: ballast
  name: cstorvolumepolicies.cstor.openebs.io
spec:
  group: cstor.openebs.io
  names:
    kind: CStorVolumePolicy
    plural: cstorvolumepolicies
    shortNames:
    - cvp
    singular: cstorvolumepolicy
  scope: Namespaced
  versions:
  - name: v1
    schema:
      openAPIV3Schema:
        description: Placement and target settings, copied to a volume when it is created.
        properties:
          spec:
            description: Placement and target settings, copied to a volume when it is created.
            properties:
              provision:
                description: Provisioning settings.
                nullable: true
                properties:
                  blockSize:
                    description: Ignored; blocks are 4096 bytes.
                    format: int64
                    nullable: true
                    type: integer
                  replicaAffinity:
                    description: Prefer a replica on the node of the first pod. Needs WaitForFirstConsumer.
                    nullable: true
                    type: boolean
                type: object
              replica:
                description: Ignored.
                nullable: true
                properties:
                  compression:
                    description: Ignored; pools do not compress.
                    nullable: true
                    type: string
                  zvolWorkers:
                    description: Ignored.
                    nullable: true
                    type: string
                type: object
              replicaPoolInfo:
                description: >-
                  The pools to choose the initial replicas from. Repair may use any pool of the
                  cluster.
                items:
                  description: A pool that may hold a replica.
                  properties:
                    poolName:
                      description: The name of a CStorPoolInstance.
                      type: string
                  required:
                  - poolName
                  type: object
                nullable: true
                type: array
              target:
                description: Settings of the target pod.
                nullable: true
                properties:
                  affinity:
                    description: Pod affinity of the target pod.
                    nullable: true
                    properties:
                      preferredDuringSchedulingIgnoredDuringExecution:
                        description: >-
                          The scheduler will prefer to schedule pods to nodes that satisfy the affinity
                          expressions specified by this field, but it may choose a node that violates one or
                          more of the expressions. The node that is most preferred is the one with the
                          greatest sum of weights, i.e. for each node that meets all of the scheduling
                          requirements (resource request, requiredDuringScheduling affinity expressions, etc.),
                          compute a sum by iterating through the elements of this field and adding "weight"
                          to the sum if the node has pods which matches the corresponding podAffinityTerm;
                          the node(s) with the highest sum are the most preferred.
                        items:
                          description: >-
                            The weights of all of the matched WeightedPodAffinityTerm fields are added
                            per-node to find the most preferred node(s)
                          properties:
                            podAffinityTerm:
                              description: Required. A pod affinity term, associated with the corresponding weight.
                              properties:
                                labelSelector:
                                  description: >-
                                    A label query over a set of resources, in this case pods. If it's null, this
                                    PodAffinityTerm matches with no Pods.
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
                                matchLabelKeys:
                                  description: >-
                                    MatchLabelKeys is a set of pod label keys to select which pods will be taken
                                    into consideration. The keys are used to lookup values from the incoming pod
                                    labels, those key-value labels are merged with `labelSelector` as `key in (value)` to
                                    select the group of existing pods which pods will be taken into consideration for
                                    the incoming pod's pod (anti) affinity. Keys that don't exist in the incoming pod
                                    labels will be ignored. The default value is empty. The same key is forbidden to
                                    exist in both matchLabelKeys and labelSelector. Also, matchLabelKeys cannot be
                                    set when labelSelector isn't set.
                                  items:
                                    type: string
                                  type: array
                                mismatchLabelKeys:
                                  description: >-
                                    MismatchLabelKeys is a set of pod label keys to select which pods will be taken
                                    into consideration. The keys are used to lookup values from the incoming pod
                                    labels, those key-value labels are merged with `labelSelector` as `key notin
                                    (value)` to select the group of existing pods which pods will be taken into
                                    consideration for the incoming pod's pod (anti) affinity. Keys that don't exist in the
                                    incoming pod labels will be ignored. The default value is empty. The same key is
                                    forbidden to exist in both mismatchLabelKeys and labelSelector. Also, mismatchLabelKeys
                                    cannot be set when labelSelector isn't set.
                                  items:
                                    type: string
                                  type: array
                                namespaceSelector:
                                  description: >-
                                    A label query over the set of namespaces that the term applies to. The term is
                                    applied to the union of the namespaces selected by this field and the ones listed
                                    in the namespaces field. null selector and null or empty namespaces list means
                                    "this pod's namespace". An empty selector ({}) matches all namespaces.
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
                                namespaces:
                                  description: >-
                                    namespaces specifies a static list of namespace names that the term applies to.
                                    The term is applied to the union of the namespaces listed in this field and the
                                    ones selected by namespaceSelector. null or empty namespaces list and null
                                    namespaceSelector means "this pod's namespace".
                                  items:
                                    type: string
                                  type: array
                                topologyKey:
                                  description: >-
                                    This pod should be co-located (affinity) or not co-located (anti-affinity) with
                                    the pods matching the labelSelector in the specified namespaces, where
                                    co-located is defined as running on a node whose value of the label with key topologyKey
                                    matches that of any node on which any of the selected pods is running. Empty
                                    topologyKey is not allowed.
                                  type: string
                              required:
                              - topologyKey
                              type: object
                            weight:
                              description: >-
                                weight associated with matching the corresponding podAffinityTerm, in the range
                                1-100.
                              format: int32
                              type: integer
                          required:
                          - podAffinityTerm
                          - weight
                          type: object
                        type: array
                      requiredDuringSchedulingIgnoredDuringExecution:
                        description: >-
                          If the affinity requirements specified by this field are not met at scheduling
                          time, the pod will not be scheduled onto the node. If the affinity requirements
                          specified by this field cease to be met at some point during pod execution (e.g.
                          due to a pod label update), the system may or may not try to eventually evict the
                          pod from its node. When there are multiple elements, the lists of nodes
                          corresponding to each podAffinityTerm are intersected, i.e. all terms must be satisfied.
                        items:
                          description: >-
                            Defines a set of pods (namely those matching the labelSelector relative to the
                            given namespace(s)) that this pod should be co-located (affinity) or not
                            co-located (anti-affinity) with, where co-located is defined as running on a node whose
                            value of the label with key <topologyKey> matches that of any node on which a pod
                            of the set of pods is running
                          properties:
                            labelSelector:
                              description: >-
                                A label query over a set of resources, in this case pods. If it's null, this
                                PodAffinityTerm matches with no Pods.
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
                            matchLabelKeys:
                              description: >-
                                MatchLabelKeys is a set of pod label keys to select which pods will be taken
                                into consideration. The keys are used to lookup values from the incoming pod
                                labels, those key-value labels are merged with `labelSelector` as `key in (value)` to
                                select the group of existing pods which pods will be taken into consideration for
                                the incoming pod's pod (anti) affinity. Keys that don't exist in the incoming pod
                                labels will be ignored. The default value is empty. The same key is forbidden to
                                exist in both matchLabelKeys and labelSelector. Also, matchLabelKeys cannot be
                                set when labelSelector isn't set.
                              items:
                                type: string
                              type: array
                            mismatchLabelKeys:
                              description: >-
                                MismatchLabelKeys is a set of pod label keys to select which pods will be taken
                                into consideration. The keys are used to lookup values from the incoming pod
                                labels, those key-value labels are merged with `labelSelector` as `key notin
                                (value)` to select the group of existing pods which pods will be taken into
                                consideration for the incoming pod's pod (anti) affinity. Keys that don't exist in the
                                incoming pod labels will be ignored. The default value is empty. The same key is
                                forbidden to exist in both mismatchLabelKeys and labelSelector. Also, mismatchLabelKeys
                                cannot be set when labelSelector isn't set.
                              items:
                                type: string
                              type: array
                            namespaceSelector:
                              description: >-
                                A label query over the set of namespaces that the term applies to. The term is
                                applied to the union of the namespaces selected by this field and the ones listed
                                in the namespaces field. null selector and null or empty namespaces list means
                                "this pod's namespace". An empty selector ({}) matches all namespaces.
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
                            namespaces:
                              description: >-
                                namespaces specifies a static list of namespace names that the term applies to.
                                The term is applied to the union of the namespaces listed in this field and the
                                ones selected by namespaceSelector. null or empty namespaces list and null
                                namespaceSelector means "this pod's namespace".
                              items:
                                type: string
                              type: array
                            topologyKey:
                              description: >-
                                This pod should be co-located (affinity) or not co-located (anti-affinity) with
                                the pods matching the labelSelector in the specified namespaces, where
                                co-located is defined as running on a node whose value of the label with key topologyKey
                                matches that of any node on which any of the selected pods is running. Empty
                                topologyKey is not allowed.
                              type: string
                          required:
                          - topologyKey
                          type: object
                        type: array
                    type: object
                  auxResources:
                    description: Ignored; the pod has no sidecars.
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
                  luWorkers:
                    description: Ignored.
                    format: int64
                    nullable: true
                    type: integer
                  monitor:
                    description: Metrics are always served, so false is ignored.
                    nullable: true
                    type: boolean
                  nodeSelector:
                    additionalProperties:
                      type: string
                    description: Labels that the pod's node must have.
                    nullable: true
                    type: object
                  priorityClassName:
                    description: Replaces the chart's priority class.
                    nullable: true
                    type: string
                  queueDepth:
                    description: Ignored.
                    nullable: true
                    type: string
                  replicationFactor:
                    description: Ignored; the StorageClass sets replicaCount.
                    format: int64
                    nullable: true
                    type: integer
                  resources:
                    description: Requests and limits of the target container.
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
                    description: Taints that the pod tolerates.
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
            type: object
          status:
            description: Accepted for compatibility; never written.
            nullable: true
            properties:
              phase:
                description: Unused.
                nullable: true
                type: string
            type: object
        required:
        - spec
        title: CStorVolumePolicy
        type: object
    served: true
    storage: true
    subresources:
      status: {}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  labels:
    app.kubernetes.io/part-of: ballast
  name: blockdeviceclaims.openebs.io
spec:
  group: openebs.io
  names:
    kind: BlockDeviceClaim
    plural: blockdeviceclaims
    shortNames:
    - bdc
    singular: blockdeviceclaim
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.blockDeviceName
      name: BlockDeviceName
      type: string
    - jsonPath: .status.phase
      name: Phase
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: >-
          A claim on a BlockDevice. The operator creates a claim for each device of a
          pool.
        properties:
          spec:
            description: >-
              A claim on a BlockDevice. The operator creates a claim for each device of a
              pool.
            properties:
              blockDeviceName:
                default: ""
                description: The name of the requested BlockDevice.
                type: string
              deviceType:
                default: ""
                description: "\"sparse\" or \"blockdevice\"."
                type: string
              hostName:
                default: ""
                description: The device's node, by its label kubernetes.io/hostname.
                type: string
            type: object
          status:
            description: The state of the claim.
            nullable: true
            properties:
              message:
                description: Why the claim is not bound.
                nullable: true
                type: string
              phase:
                default: ""
                description: "\"Pending\" or \"Bound\"."
                type: string
            type: object
        required:
        - spec
        title: BlockDeviceClaim
        type: object
    served: true
    storage: true
    subresources:
      status: {}
---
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
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  labels:
    app.kubernetes.io/part-of: ballast
  name: cstorpools.openebs.io
spec:
  group: openebs.io
  names:
    kind: CStorPool
    plural: cstorpools
    shortNames:
    - csp
    singular: cstorpool
  scope: Cluster
  versions:
  - additionalPrinterColumns:
    - jsonPath: .status.capacity.used
      name: Allocated
      type: string
    - jsonPath: .status.capacity.free
      name: Free
      type: string
    - jsonPath: .status.capacity.total
      name: Capacity
      type: string
    - jsonPath: .status.phase
      name: Status
      type: string
    - jsonPath: .spec.poolSpec.poolType
      name: Type
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: "A pool: the storage of one pool pod. The operator creates it from a StoragePoolClaim."
        properties:
          spec:
            description: "A pool: the storage of one pool pod. The operator creates it from a StoragePoolClaim."
            properties:
              disks:
                default:
                  diskList: []
                description: The paths of the devices that the pool opens.
                properties:
                  diskList:
                    default: []
                    description: >-
                      In a StoragePoolClaim, names from `kubectl get disks`. In a CStorPool, device
                      paths.
                    items:
                      type: string
                    type: array
                type: object
              group:
                default: []
                description: >-
                  The pool's BlockDevices, in groups. In a mirrored pool, each group is one
                  mirror.
                items:
                  description: A group of a pool's devices.
                  properties:
                    blockDevice:
                      default: []
                      description: The devices of the group.
                      items:
                        description: A device of a pool.
                        properties:
                          deviceID:
                            default: ""
                            description: The path by which the pool opens the device.
                            type: string
                          inUseByPool:
                            default: false
                            description: Whether the pool uses the device. False for a mirror leg that is being replaced.
                            type: boolean
                          name:
                            default: ""
                            description: The name of the BlockDevice.
                            type: string
                        type: object
                      type: array
                  type: object
                type: array
              hostName:
                default: ""
                description: The pool's node, by its label kubernetes.io/hostname.
                type: string
              poolSpec:
                default:
                  poolType: ""
                description: The pool's layout and write threshold.
                properties:
                  cacheFile:
                    description: Accepted for compatibility; has no effect.
                    nullable: true
                    type: string
                  overProvisioning:
                    description: Accepted for compatibility; volumes are thin, and a full pool refuses writes.
                    nullable: true
                    type: boolean
                  poolType:
                    default: ""
                    description: |-
                      "striped" or "mirrored". A mirrored pool stores its data on pairs of devices of one node.
                      "stripe" and "mirror" are also accepted.
                    type: string
                  roThresholdLimit:
                    description: |-
                      Percentage of used space above which new writes are refused, 1 to 100. The default, also for
                      values outside that range, is 85; 100 turns the threshold off.
                    format: int32
                    nullable: true
                    type: integer
                  thickProvisioning:
                    description: Accepted for compatibility; has no effect.
                    nullable: true
                    type: boolean
                type: object
            type: object
          status:
            description: The observed state of the pool.
            nullable: true
            properties:
              capacity:
                default:
                  free: ""
                  total: ""
                  used: ""
                description: >-
                  Space as last reported by the pool. The suffixes K, M, G and T are powers of
                  1024.
                properties:
                  free:
                    default: ""
                    description: Unallocated space.
                    type: string
                  total:
                    default: ""
                    description: Usable size, such as "9.94G".
                    type: string
                  used:
                    default: ""
                    description: Allocated space.
                    type: string
                type: object
              conditions:
                description: |-
                  Ready and Schedulable. NearlyFull, ReadOnly, Impaired, Slow and OrphanedReplicas are present
                  while they apply.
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
              endpoint:
                description: The gRPC address at which other processes reach the pool.
                nullable: true
                type: string
              lastTransitionTime:
                description: When the phase last changed, RFC 3339.
                nullable: true
                type: string
              lastUpdateTime:
                description: When a report of the pool last changed the status, RFC 3339, to the minute.
                nullable: true
                type: string
              message:
                default: ""
                description: Why the pool is not healthy, and what to do.
                type: string
              phase:
                default: ""
                description: |-
                  "Init", "Healthy", "Degraded", "Offline" (the pool does not respond and its pod is not
                  ready), "Unknown" (it does not respond although its pod is ready) or "Error".
                type: string
              poolID:
                description: |-
                  The pool's UUID, from the labels on its devices. A different UUID under the same name means
                  an empty pool on new devices.
                nullable: true
                type: string
              readOnly:
                default: false
                description: Whether the pool refuses new writes for lack of space.
                type: boolean
              replicas:
                default: 0
                description: The number of replicas in the pool.
                format: int32
                type: integer
            type: object
        required:
        - spec
        title: CStorPool
        type: object
    served: true
    storage: true
    subresources:
      status: {}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  labels:
    app.kubernetes.io/part-of: ballast
  name: cstorvolumereplicas.openebs.io
spec:
  group: openebs.io
  names:
    kind: CStorVolumeReplica
    plural: cstorvolumereplicas
    shortNames:
    - cvr
    singular: cstorvolumereplica
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .status.capacity.used
      name: Used
      type: string
    - jsonPath: .status.capacity.totalAllocated
      name: Allocated
      type: string
    - jsonPath: .status.phase
      name: Status
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: One pool's replica of a volume. The operator creates it.
        properties:
          spec:
            description: One pool's replica of a volume. The operator creates it.
            properties:
              capacity:
                default: ""
                description: The volume's size, a Kubernetes quantity such as "10Gi".
                type: string
              founding:
                default: false
                description: Whether the replica is one of the initial members that formed the Raft group.
                type: boolean
              poolID:
                default: ""
                description: |-
                  The UUID of the replica's pool. A pool that is recreated on new devices has a different
                  UUID, even under the same name.
                type: string
              replicaid:
                default: ""
                description: >-
                  The replica's id in the volume's Raft group, a decimal number. It is never
                  reused.
                type: string
              targetIP:
                default: ""
                description: The IP address of the volume's Service.
                type: string
              zvolWorkers:
                description: Accepted for compatibility; has no effect.
                nullable: true
                type: string
            type: object
          status:
            description: The observed state of the replica.
            nullable: true
            properties:
              capacity:
                default:
                  totalAllocated: ""
                  used: ""
                description: The space that the replica uses. The suffixes K, M, G and T are powers of 1024.
                properties:
                  totalAllocated:
                    default: ""
                    description: Space allocated in the pool, snapshots included, such as "1.58M".
                    type: string
                  used:
                    default: ""
                    description: The same as totalAllocated.
                    type: string
                type: object
              conditions:
                description: Ready, and Impaired with the cause while the replica is not healthy.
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
              lastTransitionTime:
                description: When the phase last changed, RFC 3339.
                nullable: true
                type: string
              made:
                default: false
                description: |-
                  Set just before the replica is created in its pool. From then on, its id is never given to
                  an empty replica.
                type: boolean
              message:
                default: ""
                description: Why the replica is not healthy, and what to do.
                type: string
              phase:
                default: ""
                description: "\"Init\", \"Healthy\", \"Degraded\", \"Rebuilding\", \"Offline\", \"Unknown\" or \"Error\"."
                type: string
              progress:
                description: >-
                  How far the replica is from being current. Present while it catches up or is
                  rebuilt.
                nullable: true
                properties:
                  etaSeconds:
                    description: The leader's estimate of the time left, in seconds.
                    minimum: 0.0
                    nullable: true
                    type: integer
                  percent:
                    description: |-
                      Percentage of the rebuild that was sent, 0 to 100. Absent while the replica catches up from
                      the leader's log.
                    maximum: 255.0
                    minimum: 0.0
                    nullable: true
                    type: integer
                  remainingBytes:
                    description: Bytes still to be sent, rounded up to whole MiB.
                    minimum: 0.0
                    nullable: true
                    type: integer
                type: object
              rebuild:
                description: Progress of the rebuild. Present only while blocks are being copied.
                nullable: true
                properties:
                  done:
                    default: ""
                    description: Data sent so far, such as "1.58M".
                    type: string
                  percent:
                    default: 0
                    description: Percentage of the data that was sent, 0 to 100.
                    format: int32
                    type: integer
                  total:
                    default: ""
                    description: Total data to send, such as "10G".
                    type: string
                type: object
            type: object
        required:
        - spec
        title: CStorVolumeReplica
        type: object
    served: true
    storage: true
    subresources:
      status: {}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  labels:
    app.kubernetes.io/part-of: ballast
  name: cstorvolumes.openebs.io
spec:
  group: openebs.io
  names:
    kind: CStorVolume
    plural: cstorvolumes
    shortNames:
    - cstorvolume
    - cv
    singular: cstorvolume
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .status.phase
      name: Status
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    - jsonPath: .spec.capacity
      name: Capacity
      type: string
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: |-
          A replicated volume. The provisioner or the CSI driver creates it, and the operator creates its
          replicas, target and Service.
        properties:
          spec:
            description: |-
              A replicated volume. The provisioner or the CSI driver creates it, and the operator creates its
              replicas, target and Service.
            properties:
              capacity:
                description: The requested size, a Kubernetes quantity such as "10Gi".
                type: string
              consistencyFactor:
                default: 0
                description: |-
                  Informational: a majority of replicationFactor when the volume was created. A write is
                  always acknowledged by a majority, whatever this field holds.
                format: int32
                type: integer
              desiredReplicationFactor:
                description: Accepted for compatibility; change `replicationFactor` instead.
                format: int32
                nullable: true
                type: integer
              iqn:
                description: The volume's iSCSI or NVMe qualified name. Set by the operator.
                nullable: true
                type: string
              nodeBase:
                description: Accepted for compatibility; has no effect.
                nullable: true
                type: string
              preferredNode:
                description: |-
                  The node on which a replica and the target are placed if possible, by its label
                  kubernetes.io/hostname.
                nullable: true
                type: string
              replicaAntiAffinity:
                description: >-
                  Keeps this volume's replicas out of the pools that other volumes of the same
                  group use.
                nullable: true
                properties:
                  group:
                    description: The name of the group. The rule applies among volumes with the same name here.
                    type: string
                  required:
                    default: false
                    description: |-
                      If true, a replica is not placed unless the rule can be met. If false (the default), the
                      rule is a preference.
                    type: boolean
                required:
                - group
                type: object
              replicationFactor:
                description: The number of replicas, 1 to 5. Change it to scale the volume.
                format: int32
                type: integer
              status:
                description: Accepted for compatibility; has no effect.
                nullable: true
                type: string
              storagePoolClaim:
                default: ""
                description: The StoragePoolClaim whose pools hold the replicas.
                type: string
              targetIP:
                description: The IP address of the volume's Service. Set by the operator.
                nullable: true
                type: string
              targetPort:
                description: The iSCSI port, "3260". Set by the operator.
                nullable: true
                type: string
              targetPortal:
                description: The iSCSI portal, `targetIP:targetPort`. Set by the operator.
                nullable: true
                type: string
            required:
            - capacity
            - replicationFactor
            type: object
          status:
            description: The observed state of the volume.
            nullable: true
            properties:
              capacity:
                default: ""
                description: The size that is served, a Kubernetes quantity.
                type: string
              conditions:
                description: |-
                  Ready, Redundant and ReadOnly. Unavailable, Damaged, Slow, Impaired and Misplaced are present
                  while they apply.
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
              epoch:
                default: 0
                description: >-
                  The newest target's epoch. It increases each time a target takes over the
                  volume.
                format: int64
                type: integer
              formed:
                default: false
                description: >-
                  Whether the volume's Raft group was formed. After that, no initial member is
                  ever recreated.
                type: boolean
              lastReplicaID:
                default: 0
                description: |-
                  The highest replica id assigned so far. It never decreases, because an id that has voted
                  must not be reused.
                format: int64
                type: integer
              lastTransitionTime:
                description: When the phase last changed, RFC 3339.
                nullable: true
                type: string
              lastUpdateTime:
                description: When a report of the leader last changed the status, RFC 3339, to the minute.
                nullable: true
                type: string
              leader:
                description: The CStorPool that holds the Raft leader. Absent while there is no leader.
                nullable: true
                type: string
              message:
                default: ""
                description: Why the volume is not healthy, and what to do.
                type: string
              phase:
                default: ""
                description: |-
                  "Init", "Healthy", "Degraded" (serving with reduced redundancy), "Offline" (not serving),
                  "Unknown", "Deleting" or "Invalid" (its settings cannot be used).
                type: string
              replicaStatuses:
                default: []
                description: The state of each replica. A witness is not listed.
                items:
                  description: A replica in the volume's status.
                  properties:
                    checkpointedIOSeq:
                      default: ""
                      description: |-
                        The index of the replica's last log entry, rounded down to three significant digits. Empty
                        if the replica does not report.
                      type: string
                    mode:
                      default: ""
                      description: |-
                        The replica's phase: "Init", "Healthy", "Degraded", "Rebuilding", "Offline", "Unknown" or
                        "Error".
                      type: string
                    quorum:
                      default: ""
                      description: "\"1\" if the replica is a voter, and otherwise \"0\"."
                      type: string
                    replicaId:
                      default: ""
                      description: The replica's id in the volume's Raft group, a decimal number.
                      type: string
                  type: object
                type: array
            type: object
        required:
        - spec
        title: CStorVolume
        type: object
        x-kubernetes-validations:
        - message: spec.replicationFactor is 1 to 5
          rule: self.spec.replicationFactor >= 1 && self.spec.replicationFactor <= 5
    served: true
    storage: true
    subresources:
      status: {}
---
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
