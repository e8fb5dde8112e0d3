#!/usr/bin/env bash
# On a cluster without Ballast, MySQL on a local PV and on an iSCSI PV, a raw block volume and a shared directory are
# exported, with kills of the command and of its pod. The sources are unchanged. A new cluster restores them under
# their names, again with kills, and has every row. It replaces the cluster.
#
# cluster: nodes=3 uml=1 alone
# minutes: 30
# covers: crates/backup/ crates/backup-k8s/ crates/backup-volume/ crates/kubectl/ crates/mover/
# covers: tests/k8s/workloads/mysql.sh
source "$K8S_LIB/scenario.sh"
source "$K8S_LIB/ballast.sh"
source "$K8S_LIB/csi.sh"
source "$K8S_LIB/backup.sh"
source "$K8S_LIB/foreign.sh"
source "$K8S_DIR/workloads/clients.sh"

conda_client >/dev/null || { skipped "MySQL" "no conda client (scripts/install-tools.sh)"; exit; }
have setfacl || { skipped "exports" "acl, attr and libcap2-bin are not installed (scripts/install-tools.sh)"; exit; }

NS=csi-export
readonly OTHER=csi-export-other DATABASES=(local iscsi) PLUGIN=$STATE/ballast-program OWN=openebs.io/export
declare -A checksums=()
export BALLAST_BACKUP_REPOSITORY=s3://$S3_BUCKET/move AWS_ENDPOINT_URL=$S3_ENDPOINT BALLAST_BACKUP_PASSPHRASE=moving-day
export AWS_ACCESS_KEY_ID=$S3_ACCESS_KEY AWS_SECRET_ACCESS_KEY=$S3_SECRET_KEY
unset AWS_CA_BUNDLE AWS_SESSION_TOKEN AWS_ENDPOINT_URL_S3 BALLAST_BACKUP_PASSPHRASE_FILE {http,https,all}_proxy {HTTP,HTTPS,ALL}_PROXY

# Replaces the calling shell, so that a background command's PID is $!.
exec_ballast() {
  KUBECONFIG=$STATE/admin.kubeconfig exec nsenter --net="/run/netns/$(namespace_of control)" \
    setpriv --pdeathsig KILL "$PLUGIN" "$@"
}
ballast() { (exec_ballast "$@") 2>&1 | tee "$SCRATCH/output"; }
plugin() { ballast kubectl --namespace "$NS" "$@"; }
export_claims() { plugin export --image ballast:test "$@"; }
printed() { tr -s ' \n' ' ' <"$SCRATCH/output" | grep -qF -- "$1" || { cat "$SCRATCH/output"; return 1; }; }
says() { "${@:2}" && printed "$1"; }         # text command...
is_refused() { ! "${@:2}" && printed "$1"; } # text command...

# Runs the plugin until the condition holds.
killed_when() { # condition argument...
  local pid status=0
  (exec_ballast kubectl --namespace "$NS" "${@:2}") >"$SCRATCH/output" 2>&1 &
  pid=$!
  keep_trying 240 "$1" || status=1
  kill -KILL $pid || status=1
  wait $pid || true
  cat "$SCRATCH/output"
  return $status
}
mover_exists() { k get pods -l $OWN -o name | grep .; }
mover_works() { k logs -l $OWN --tail=-1 | grep -E 'Uploading|Restoring'; }
kill_mover() { k delete pods -l $OWN --timeout=120s; }
keys_are_hidden() { ! k get pods -l $OWN -o yaml | grep -F -e "$S3_SECRET_KEY" -e "$BALLAST_BACKUP_PASSPHRASE"; }
no_helper_is_left() { prints '' kubectl get pods,secrets,pvc,pv -A -l $OWN -o name; }
# Kills the command as soon as a volume is marked as verified, which is the start of the handover.
killed_in_handover() { # argument...
  local pid status=0
  (exec_ballast kubectl --namespace "$NS" "$@") >"$SCRATCH/output" 2>&1 &
  pid=$!
  read -r -t 240 < <(timeout 240 kubectl get pv -l $OWN --watch -o name 2>/dev/null) || status=1
  kill -KILL $pid || status=1
  wait $pid || true
  cat "$SCRATCH/output"
  return $status
}

create_samples() {
  node_exec uml1 bash -ec "mkdir $FOREIGN_DIR/local/samples; cd $FOREIGN_DIR/local/samples"'
    mkdir -p group/empty; echo text >file; ln file group/link; ln -s /nowhere symlink; mkfifo fifo; mknod null c 1 3
    touch "$(printf "odd\377\nname")"; truncate -s 5G sparse; echo middle | dd of=sparse bs=1M seek=3000 conv=notrunc status=none
    chown -h 1234:5678 file symlink group; chmod 4750 file; chmod 2770 group; setcap cap_net_raw+ep file
    setfattr -n user.note -v 0x000a file; setfacl -m u:42:r sparse; setfacl -d -m g:43:rx group
    touch -h -d "2001-02-03 04:05:06.789012345" file symlink group'
}
describe_samples() { # directory on uml1
  # shellcheck disable=SC2016
  node_exec uml1 bash -ec "cd $1/samples"'
    find . -printf "%p %y %U:%G %m %T@ %l\n" | sort | cat -v; stat -c "%t:%T %s" null sparse
    find . -print0 | sort -z | xargs -0 getfattr -h -d -m - -e hex | cat -v; cat file; [ file -ef group/link ]
    [ "$(stat -c %b sparse)" -lt 4096 ]; dd if=sparse bs=1M skip=3000 count=1 status=none | cksum'
}
mount_of() { node_exec uml1 findmnt -rno TARGET | grep -m1 "/$(volume_of "$1")/mount$"; }
write_raw() { node_exec control dd if=/dev/urandom of="$FOREIGN_DIR/raw.img" bs=1M seek="$1" count=1 conv=notrunc status=none; }
create_shared() {
  fresh_namespace $OTHER && kubectl label namespace $OTHER team=a && NS=$OTHER ACCESS=ReadWriteMany foreign_local shared 64Mi &&
    node_exec uml1 sh -ec "echo shared >$FOREIGN_DIR/shared/file"
}
all_are_bound() { kubectl get pvc -A -o json | jq -e '[.items[].status.phase] | ., all(. == "Bound")'; }
# As Helm 4 does. It fails if another manager has the label.
apply_chart_label() { # claim value
  # With this annotation, kubectl would move the whole spec to the new manager.
  k annotate pvc "$1" kubectl.kubernetes.io/last-applied-configuration- || return
  printf '%s\n' --- "{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: $1, labels: {helm.sh/chart: $2}}}" |
    k apply --server-side --field-manager=helm -f -
}
give_owner() { # claim
  local uid
  uid=$(k create configmap owner -o 'jsonpath={.metadata.uid}') &&
    k patch pvc "$1" -p "metadata: {ownerReferences: [{apiVersion: v1, kind: ConfigMap, name: owner, uid: '$uid'}]}"
}

# A stand-in for the CRD of cStor 3, with a volume that has lost its PersistentVolume.
cstor_crd() {
  echo "{apiVersion: apiextensions.k8s.io/v1, kind: CustomResourceDefinition, metadata: {name: cstorvolumes.cstor.openebs.io},
    spec: {group: cstor.openebs.io, scope: Namespaced, names: {plural: cstorvolumes, kind: CStorVolume},
      versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]}}"
}
cstor_volume() { echo "{apiVersion: cstor.openebs.io/v1, kind: CStorVolume, metadata: {name: orphan, namespace: $NS}}"; }

# ---- the old cluster ----

# Helm leaves the CRDs of earlier scenarios behind.
check "Ballast's CRDs are deleted" kubectl delete --ignore-not-found --timeout=60s -f "$K8S_DIR/../../charts/ballast/crds"
check "Ballast is not installed" prints '' kubectl get crds cstorpools.openebs.io --ignore-not-found -o name
check "the client is installed" database_client_install
check "the image is built and loaded" database_image_load mysql uml1
check "a namespace" fresh_namespace "$NS"
check "a local PV" foreign_local local 512Mi
check "an iSCSI PV" foreign_iscsi iscsi 512Mi
for name in "${DATABASES[@]}"; do check "$name: a pod" apply database_pod "$name"; done
s3_start
check "a raw iSCSI PV" foreign_iscsi raw 32Mi Block
check "it has data and zeroes" write_raw 17
check "a shared directory in another namespace" create_shared
check "the PVs carry cStor's label" kubectl label pv -l "$FOREIGN_LABEL" openebs.io/cas-type=cstor
check "a claim has a label" k label pvc local app=shop
check "and an annotation" k annotate pvc local team=a
check "a label from a chart" apply_chart_label local shop-1
check "and an owner" give_owner local
check "a CRD of cStor" apply cstor_crd
eventually 30 "a cStor volume without a PV" apply cstor_volume
check "the namespace is at the baseline level" kubectl label namespace "$NS" pod-security.kubernetes.io/enforce=baseline
for name in "${DATABASES[@]}"; do check "$name: the database starts" database_starts "$name"; done
for name in "${DATABASES[@]}"; do start_writer "$name" 1; done
writes_continue "at first"

eventually 60 "all claims are bound" all_are_bound
check "the preflight says that cStor must stay" says "NOT safe" plugin export --dry-run
cat "$SCRATCH/output"
for text in "pod iscsi uses it" "PVC $OTHER/shared: depends on cStor" "CStorVolume $NS/orphan" \
  "one copy of the data needs" "is new enough for Ballast"; do
  check "it names: $text" printed "$text"
done
check "a claim in use is refused" is_refused "pod local uses it" export_claims local
for name in "${DATABASES[@]}"; do
  stop_writer "$name"
  check "$name: kill -9 of the database" kill_database "$name"
done
check "sample files" create_samples
samples=$(describe_samples "$FOREIGN_DIR/local")
for name in "${DATABASES[@]}"; do
  eventually 120 "$name: the volume is unmounted" foreign_is_idle "$name"
  checksums[$name]=$(foreign_checksum "$name")
done

check "the export is killed before its pod runs" killed_when mover_exists export --image ballast:test -A
check "the pod does not show the keys" keys_are_hidden
check "it is killed during an upload" killed_when mover_works export --image ballast:test -A
check "its pod is killed too" kill_mover
check "the claim that was not reached has no export" is_refused "has no export" plugin restore local --image ballast:test --dry-run
check "the export completes" says "NOT safe" export_claims -A
cat "$SCRATCH/output"
check "the volume without a PV is deleted" k delete cstorvolumes.cstor.openebs.io orphan
check "the raw volume is written to" write_raw 31
check "the check finds that" is_refused "has changed since" export_claims raw --check
check "it is exported again" says "exporting it again" export_claims raw
check "the check says that cStor can go" says "It is safe to remove cStor" export_claims -A --check
eventually 60 "no pod or Secret is left" no_helper_is_left
for name in "${DATABASES[@]}"; do
  eventually 120 "$name: the volume is unmounted" foreign_is_idle "$name"
  expect "$name: the source is unchanged" "${checksums[$name]}" foreign_checksum "$name"
done
raw=$(node_exec control md5sum "$FOREIGN_DIR/raw.img" | cut -d' ' -f1)
archive=$(ballast backup list -o json | jq -r 'first(.backups[] | select(.labels["ballast.content"] == "tar") | .name | select(contains(".shared.")))')
check "an archive is refused as a volume" is_refused "does not hold a volume" ballast backup restore "$archive" volume
check "it can be saved to a file" ballast backup restore "$archive" --to-file "$SCRATCH/shared.tar"
expect "which tar reads" shared tar -xOf "$SCRATCH/shared.tar" ./file

# ---- the new cluster ----

s3_stop
check "the cluster is destroyed, and a new one starts" cluster_replace
s3_start
check "the image is loaded" image_load mysql uml1
csi_begin "$NS"
check "a passphrase" k create secret generic key --from-literal passphrase=export-test
check "an encrypted class" apply csi_class "$NS-encrypted" 'encrypted: "true"' \
  "csi.storage.k8s.io/node-stage-secret-name: key" "csi.storage.k8s.io/node-stage-secret-namespace: $NS"
readonly RESTORE=(restore -A --class-map "foreign=$NS" --node uml1)

check "a missing class is named" is_refused "foreign is not a StorageClass" plugin restore -A --dry-run
check "a dry run shows the plan" says "class $NS, 512Mi" plugin "${RESTORE[@]}" --dry-run
check "an empty claim takes a name" apply csi_claim raw 32Mi "volumeName: nothing"
check "it is not overwritten" is_refused "never overwrites" plugin restore raw --class "$NS"
check "it is deleted" k delete pvc raw

check "a pod that waits for its claim" apply database_pod iscsi
check "the restore is killed while it writes" killed_when mover_works restore iscsi --class "$NS" --node uml1
check "its pod is killed too" kill_mover
check "the claim does not exist yet" is_gone pvc/iscsi
check "the restore is killed in the handover" killed_in_handover restore iscsi --class "$NS" --node uml1
check "the raw volume is restored into the encrypted class" plugin restore raw --class "$NS-encrypted" --node uml1
check "one command restores the rest" says "raw AlreadyRestored" plugin "${RESTORE[@]}"
cat "$SCRATCH/output"
check "it names the owner that this cluster lacks" printed "the owner ConfigMap owner is left out"
check "the chart can change its label" apply_chart_label local shop-2
eventually 60 "no pod, Secret or temporary claim is left" no_helper_is_left
expect "the claim has its label, annotation and size" "shop a 512Mi" \
  k get pvc local -o 'jsonpath={.metadata.labels.app} {.metadata.annotations.team} {.spec.resources.requests.storage}'
expect "the volumes have the class's reclaim policy" "Delete Delete Delete Delete" \
  kubectl get pv -o 'jsonpath={.items[*].spec.persistentVolumeReclaimPolicy}'
expect "the other namespace has its label" a kubectl get namespace $OTHER -o 'jsonpath={.metadata.labels.team}'
expect "its claim is shared" ReadWriteMany kubectl -n $OTHER get pvc shared -o 'jsonpath={.status.accessModes[*]}'
check "a new claim of an old name does not supersede its export" is_refused "export of another PVC" export_claims raw

check "a pod without fsGroup" apply csi_pod files local
check "a pod for the raw volume" apply csi_block_pod raw raw
eventually 180 "the first runs" pod_is_ready "$NS" files
expect "the sample files have all their attributes" "$samples" describe_samples "$(mount_of local)"
check "it is deleted" k delete pod files
check "local: a pod" apply database_pod local
eventually 180 "the second runs" pod_is_ready "$NS" raw
expect "the raw volume has every byte" "$raw  -" in_pod raw "head -c $((32 << 20)) /dev/data | md5sum"
for name in "${DATABASES[@]}"; do
  check "$name: the database recovers on Ballast" database_starts "$name"
  check "$name: all $(rows "$name") acknowledged rows are intact, and there is no other" client "$name" verify "$SCRATCH/$name"
done
check "the NFS image is loaded" csi_load_nfs_image
NS=$OTHER check "a pod for the shared claim" apply csi_pod shared shared
eventually 240 "it runs" pod_is_ready $OTHER shared
NS=$OTHER expect "it reads the file" shared in_pod shared "cat /data/file"

NS=$OTHER check "the shared claim is deleted" csi_delete_workloads
check "its namespace is deleted" kubectl delete namespace $OTHER --wait=false
csi_end
