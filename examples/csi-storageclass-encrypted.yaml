# Encrypted volumes; see docs/operate/security.md. First create the Secret in the namespace of each PVC:
#   kubectl create secret generic volume-key --from-literal passphrase="$(openssl rand -base64 32)"
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: cstor-csi-encrypted
provisioner: cstor.csi.openebs.io
allowVolumeExpansion: true
parameters:
  storagePoolClaim: cstor-pool
  replicaCount: "3"
  encrypted: "true"
  csi.storage.k8s.io/node-stage-secret-name: volume-key
  csi.storage.k8s.io/node-stage-secret-namespace: ${pvc.namespace}
  # Lets the node plugin reopen a volume whose staging mount was lost.
  csi.storage.k8s.io/node-publish-secret-name: volume-key
  csi.storage.k8s.io/node-publish-secret-namespace: ${pvc.namespace}
