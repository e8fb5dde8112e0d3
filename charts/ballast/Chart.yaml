apiVersion: v2
name: ballast
description: Replicated block storage with the objects, commands and manifests of OpenEBS cStor
type: application
version: 0.3.0
appVersion: 0.3.0
kubeVersion: ">=1.25.0-0"
keywords: [storage, iscsi, block-storage, cstor, openebs]
annotations:
  # What `helm show chart` says to those who mirror images.
  licenses: Apache-2.0
