# All settings of a volume that have an effect. A PersistentVolumeClaim may carry the same annotation; its settings go before.
# With three replicas a volume goes on when any one pool is away; with two it waits for both.
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: openebs-three-replicas
  annotations:
    openebs.io/cas-type: cstor
    cas.openebs.io/config: |
      - name: StoragePoolClaim
        value: "cstor-disk-pool"
      - name: ReplicaCount
        value: "3"
      - name: FSType
        value: xfs
      # Two target pods, of which one stands by; docs/reference/settings.md says more of these four and of ChapSecret
      - name: TargetReplicas
        value: "2"
      - name: IOWaitSeconds
        value: "100"
      - name: Initiators
        value: ""
      - name: ReadOnly
        value: "false"
      # Per volume; a claim may lower them, but not raise them
      - name: MaxIOPS
        value: "5000"
      - name: MaxMiBPerSecond
        value: "200"
      - name: TargetResourceRequests
        value: |-
            memory: 256Mi
            cpu: 100m
      - name: TargetResourceLimits
        value: |-
            memory: 1Gi
      - name: TargetNodeSelector
        value: |-
            kubernetes.io/os: linux
      - name: TargetTolerations
        value: |-
            t1:
              key: storage
              operator: Equal
              value: "true"
              effect: NoSchedule
provisioner: openebs.io/provisioner-iscsi
reclaimPolicy: Delete
volumeBindingMode: Immediate
