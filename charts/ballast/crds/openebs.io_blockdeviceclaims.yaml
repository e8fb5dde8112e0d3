---
# Written by `ballast crds`; changes belong into crates/api/src/k8s.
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
