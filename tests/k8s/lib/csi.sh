# shellcheck shell=bash
# Helpers for CSI scenarios. Source this after scenario.sh and ballast.sh.
#
#   csi_begin csi-example
#   check "a claim" apply csi_claim data 1Gi
#   check "a pod" apply csi_pod writer data
#   eventually 120 "the pod runs" pod_is_ready "$NS" writer
#   csi_end
#
# Each scenario has its own namespace, $NS, and its own classes. If the chart and the pools are already
# installed, they are reused and left in place, so scenarios can run concurrently on a kept cluster.
# CSI_KEEP=1 also leaves in place what the scenario installed itself. CSI_POOLS=NAME gives it separate pools.

readonly CSI_DRIVER=cstor.csi.openebs.io
# The name of both the CStorPoolCluster and the StoragePoolClaim behind it.
readonly CSI_POOLS=${CSI_POOLS:-csi}
readonly CSI_OWNER_LABEL=ballast.test/scenario
CSI_POOL_COUNT=$(wc -w <<<"$NODES")
readonly CSI_POOL_COUNT CSI_REPLICAS=$((CSI_POOL_COUNT < 3 ? 1 : 3))
if [ -e "$BIN/nvme-only" ]; then readonly CSI_PROTOCOL=nvme; else readonly CSI_PROTOCOL=iscsi; fi

# ---- setup and teardown ----

# Creates the namespace, and a StorageClass and a VolumeSnapshotClass with the same name.
csi_begin() { # namespace [helm option...]
  NS=$1 csi_installed_chart='' csi_created_pools=''
  shift
  if [ -z "$UML_NODES" ]; then
    skipped "CSI volumes" "no User-Mode Linux node to mount them"
    exit
  fi
  : >"$SCRATCH/volumes"
  [ $CSI_PROTOCOL = iscsi ] || check "no guest runs iscsid" csi_nodes_lack_iscsid
  if ! helm status openebs --namespace "$SPACE" >/dev/null 2>&1; then
    check "the chart installs" install_ballast --set ndm.sparse.size=$((8 << 30)) "$@"
    csi_installed_chart=1
  fi
  if ! kubectl get storagepoolclaim "$CSI_POOLS" >/dev/null 2>&1; then
    eventually 90 "a CStorPoolCluster is created" apply csi_pool_cluster
    csi_created_pools=1
  fi
  check "the namespace $NS is created" csi_create_namespace
  eventually 180 "the pools are healthy" csi_pools_are_healthy
  eventually 120 "the node plugin is registered" csi_nodes_are_registered
  csi_usage_before=$(csi_pool_usage)
}

# Deletes everything that the scenario created and checks that nothing remains.
csi_end() {
  check "pods, claims and snapshots are deleted" csi_delete_workloads
  eventually 180 "no object is left" csi_no_object_is_left
  eventually 60 "no session, controller, node record or mount is left" csi_nodes_are_clean
  if [ -n "$csi_created_pools" ] && [ -z "${CSI_KEEP:-}" ]; then
    eventually 120 "no replica or allocated block is left" prints "$csi_usage_before" csi_pool_usage
    check "the pools are deleted" kubectl -n "$SPACE" delete cstorpoolcluster "$CSI_POOLS" --timeout=120s
  else
    skipped "no replica or allocated block is left" "the pools are shared with other scenarios"
  fi
  check "the namespace and classes are deleted" csi_delete_namespace
  if [ -n "$csi_installed_chart" ] && [ -z "${CSI_KEEP:-}" ]; then
    eventually 120 "the devices are free" devices_are_free
    check "the chart uninstalls" uninstall_ballast
  fi
}

csi_create_namespace() {
  fresh_namespace "$NS" && csi_delete_classes && apply csi_class "$NS" && apply csi_snapshot_class "$NS"
}
csi_delete_namespace() { csi_delete_classes && kubectl delete namespace "$NS" --wait=false; }
csi_delete_classes() { kubectl delete storageclasses,volumesnapshotclasses -l "$CSI_OWNER_LABEL=$NS"; }
csi_delete_workloads() {
  csi_record_volumes && k delete statefulsets,deployments,pods,volumesnapshots,pvc --all --timeout=180s
}

csi_pools() { kubectl get cstorpools -l "openebs.io/storage-pool-claim=$CSI_POOLS" -o json; }
csi_pools_are_healthy() {
  csi_pools | jq -e --argjson count "$CSI_POOL_COUNT" '[.items[].status.phase] | ., (length == $count and all(. == "Healthy"))'
}
csi_nodes_are_registered() {
  local node
  for node in $UML_NODES; do
    kubectl get csinode "$node" -o 'jsonpath={.spec.drivers[*].name}' | grep -F $CSI_DRIVER || return 1
  done
}
csi_nodes_lack_iscsid() {
  local node
  for node in $UML_NODES; do node_exec "$node" sh -c '! pgrep -x iscsid' || return 1; done
}

# Shared volumes need this before their first pod.
csi_load_nfs_image() {
  local guests
  read -ra guests <<<"$UML_NODES"
  image_provide_nfs && image_load nfs "${guests[@]}"
}

# ---- leftovers ----

# Remembers the volume names of the namespace's claims, bound or not, for the checks below.
csi_record_volumes() {
  k get pvc -o json | jq -r '.items[] | .spec.volumeName // "pvc-" + .metadata.uid' >>"$SCRATCH/volumes"
}
csi_no_object_is_left() {
  local kinds=pv,pvc,volumeattachments,volumesnapshotcontents,cstorvolumes,cstorvolumereplicas objects
  kinds+=,deployments,replicasets,pods,services,endpointslices,configmaps,secrets,poddisruptionbudgets
  objects=$(kubectl -n "$SPACE" get $kinds --no-headers -o 'custom-columns=KIND:.kind,NAME:.metadata.name,SOURCE:.spec.source') || return 1
  ! grep -F -f "$SCRATCH/volumes" <<<"$objects"
}
csi_nodes_are_clean() {
  local node volume found
  # The kubelet names a staging directory after the SHA-256 of the volume handle.
  sort -u "$SCRATCH/volumes" | while read -r volume; do
    echo "$volume"
    printf %s "$volume" | sha256sum | cut -d' ' -f1
    printf %s "$volume:nfs" | sha256sum | cut -d' ' -f1
  done >"$SCRATCH/traces"
  for node in $UML_NODES; do
    found=$(node_exec "$node" sh -c 'iscsiadm -m session; iscsiadm -m node; cat /sys/class/nvme/*/subsysnqn
      ls /var/lib/kubelet/plugins/*/nfs 2>&1; cat /proc/mounts') || return 1
    if grep -F -f "$SCRATCH/traces" <<<"$found"; then return 1; fi
  done
}
csi_pool_usage() { csi_pools | jq -c '[.items[].status | {replicas, allocated: .capacity.used}]'; }

# ---- commands ----

k() { kubectl --namespace "$NS" "$@"; }

# Applies the manifest that a command prints.
apply() { # command...
  local manifest
  manifest=$("$@") || return 1
  kubectl apply -f - <<<"$manifest" || return 1
  if [[ $manifest == *PersistentVolumeClaim* ]]; then csi_record_volumes; fi
}
in_pod() { k exec "$1" -- sh -ec "$2"; } # pod script
volume_of() { k get pvc "$1" -o 'jsonpath={.spec.volumeName}'; }
target_of() { pod_of "openebs.io/target=cstor-target,openebs.io/persistent-volume=$(volume_of "$1")"; }
volume_status() { # claim field
  kubectl -n "$SPACE" get cstorvolume "$(volume_of "$1")" -o "jsonpath={.status.$2}"
}
node_plugin_on() { # node
  kubectl -n "$SPACE" get pods -l app=ballast-csi-node --field-selector "spec.nodeName=$1" -o 'jsonpath={.items[0].metadata.name}'
}
expand_claim() { # claim size
  k patch pvc "$1" --patch "{\"spec\": {\"resources\": {\"requests\": {\"storage\": \"$2\"}}}}"
}
# Makes the kubelet sync a pod now. Otherwise it notices a pending resize only every 60 to 90 seconds.
resync_pod() { k annotate pod "$@" --overwrite "ballast.test/resync=$(date +%s%N)"; }

claim_is_bound() { prints Bound k get pvc "$1" -o 'jsonpath={.status.phase}'; }
claim_has_size() { prints "$2" k get pvc "$1" -o 'jsonpath={.status.capacity.storage}'; } # claim size
claim_is_expanded() { claim_has_size "$1" "$2" || { resync_pod "$3"; sleep 2; return 1; }; } # claim size pod
volume_is_healthy() { prints Healthy volume_status "$1" phase; } # claim
snapshot_is_ready() { k get volumesnapshot "$1" -o json | jq -e '.status | ., .readyToUse == true'; }
file_system_exceeds() { # pod MiB: the total size of /data
  in_pod "$1" "df -m /data; [ \$((\$(stat -f -c '%b * %S' /data) >> 20)) -gt $2 ]"
}

# ---- manifests ----
# Trailing arguments are extra lines of YAML: parameters of a class, or fields of a claim's or pod's spec.

# One pool on each node that is not a User-Mode Linux guest. Fails until each of them has a free device.
csi_pool_cluster() {
  kubectl -n "$SPACE" get blockdevices -o json | jq --arg nodes "$NODES" --arg name "$CSI_POOLS" --arg namespace "$SPACE" '
    def device($node):
      first(.items[] | select(.metadata.labels["kubernetes.io/hostname"] == $node)
        | select(.status.state == "Active" and .status.claimState == "Unclaimed"))
      // error("no free device on " + $node);
    {
      apiVersion: "cstor.openebs.io/v1", kind: "CStorPoolCluster", metadata: {$name, $namespace},
      spec: {pools: [($nodes | scan("\\S+")) as $node | {
        nodeSelector: {"kubernetes.io/hostname": $node},
        dataRaidGroups: [{blockDevices: [{blockDeviceName: device($node).metadata.name}]}],
        poolConfig: {dataRaidGroupType: "stripe"}
      }]}
    }'
}

csi_class() { # name [parameter...]; REPLICAS overrides the replica count
  [ $CSI_PROTOCOL = iscsi ] || set -- "$@" "protocol: $CSI_PROTOCOL"
  cat <<YAML
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: $1, labels: {$CSI_OWNER_LABEL: $NS}}
provisioner: $CSI_DRIVER
allowVolumeExpansion: true
parameters:
  cas-type: cstor
  cstorPoolCluster: $CSI_POOLS
  replicaCount: "${REPLICAS:-$CSI_REPLICAS}"
$(printf '  %s\n' "${@:2}")
YAML
}
in_tree_class() { # name [{name, value} setting...]
  cat <<YAML
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: $1
  labels: {$CSI_OWNER_LABEL: $NS}
  annotations:
    openebs.io/cas-type: cstor
    cas.openebs.io/config: |
$(printf '      - %s\n' "{name: StoragePoolClaim, value: $CSI_POOLS}" "{name: ReplicaCount, value: '$CSI_REPLICAS'}" "${@:2}")
provisioner: openebs.io/provisioner-iscsi
YAML
}
csi_snapshot_class() { # name
  cat <<YAML
---
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshotClass
metadata: {name: $1, labels: {$CSI_OWNER_LABEL: $NS}}
driver: $CSI_DRIVER
deletionPolicy: Delete
YAML
}

csi_claim() { # name size [field...]; CLASS and ACCESS override the class and the access mode
  cat <<YAML
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: $1, namespace: $NS}
spec:
  storageClassName: ${CLASS:-$NS}
  accessModes: [${ACCESS:-ReadWriteOnce}]
  resources: {requests: {storage: $2}}
$(printf '  %s\n' "${@:3}")
YAML
}
from_snapshot() { echo "dataSource: {apiGroup: snapshot.storage.k8s.io, kind: VolumeSnapshot, name: $1}"; }
from_claim() { echo "dataSource: {kind: PersistentVolumeClaim, name: $1}"; }

csi_snapshot() { # name claim
  cat <<YAML
---
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshot
metadata: {name: $1, namespace: $NS}
spec:
  volumeSnapshotClassName: $NS
  source: {persistentVolumeClaimName: $2}
YAML
}

# An idle busybox pod with the claim mounted at /data, or as the raw device /dev/data. NODE overrides uml1.
csi_pod() { csi_pod_with 'volumeMounts: [{name: data, mountPath: /data}]' "$@"; }             # name claim [field...]
csi_block_pod() { csi_pod_with 'volumeDevices: [{name: data, devicePath: /dev/data}]' "$@"; } # name claim [field...]
csi_pod_with() {
  cat <<YAML
---
apiVersion: v1
kind: Pod
metadata: {name: $2, namespace: $NS}
spec:
  nodeSelector: {kubernetes.io/hostname: ${NODE:-uml1}}
  automountServiceAccountToken: false
  terminationGracePeriodSeconds: 1
  containers:
  - name: main
    image: busybox:test
    command: [sleep, '100000']
    $1
  volumes: [{name: data, persistentVolumeClaim: {claimName: $3}}]
$(printf '  %s\n' "${@:4}")
YAML
}
