#!/usr/bin/env bash
# MySQL on a local PV and on an iSCSI PV is imported, with kill -9 of the command at each step. Every row arrives, and
# the old volumes are unchanged. Also: file attributes, a raw block volume into an encrypted class, a killed pod, a source
# that does not fit, the refusals, a dry run, an abort, the way back, and deleting the old volume.
#
# cluster: nodes=3 uml=1
# minutes: 15
# covers: crates/kubectl/ crates/mover/ tests/k8s/workloads/mysql.sh
source "$K8S_LIB/scenario.sh"
source "$K8S_LIB/ballast.sh"
source "$K8S_LIB/csi.sh"
source "$K8S_LIB/foreign.sh"
source "$K8S_DIR/workloads/clients.sh"

conda_client >/dev/null || { skipped "MySQL" "no conda client (scripts/install-tools.sh)"; exit; }
have setfacl || { skipped "imports" "acl, attr and libcap2-bin are not installed (scripts/install-tools.sh)"; exit; }

readonly DATABASES=(local iscsi) PLUGIN=$SCRATCH/plugins/kubectl-ballast
PATH=$SCRATCH/plugins:$PATH
declare -A checksums=()

install_plugin() {
  # shellcheck disable=SC2016
  mkdir "$SCRATCH/plugins" && node_exec node1 sh -c 'cat "/proc/$(pgrep -o -x ballast)/exe"' >"$PLUGIN" && chmod +x "$PLUGIN"
}
import() { kubectl ballast import "$@" --namespace "$NS" 2>&1 | tee "$SCRATCH/output"; }
says() { import "${@:2}" && tr '\n' ' ' <"$SCRATCH/output" | grep -F -- "$1"; }       # text argument...
is_refused() { ! import "${@:2}" && grep -qF -- "$1" "$SCRATCH/output"; }             # text argument...
versions() { k get pv,pvc -o 'jsonpath={.items[*].metadata.resourceVersion}'; }
volume_field() { kubectl get pv "$1" -o "jsonpath=$2"; }
no_helper_is_left() { prints "" k get pods,pvc -l openebs.io/import -o name; }

# The command prints each step before it takes it. It is killed when it prints one that no earlier run has printed,
# a random few milliseconds later, so the kill lands before, during or after the request.
import_with_kills() { # claim class
  local log=$SCRATCH/$1.steps pipe=$SCRATCH/$1.pipe line step pid status kills=0
  mkfifo "$pipe" && : >"$log" || return 1
  while [ $kills -lt 80 ]; do
    kubectl ballast import "$1" --class "$2" --namespace "$NS" >"$pipe" 2>&1 &
    pid=$! status=0
    while read -r line; do
      step=${line%%:*}
      if grep -qxF -- "$step" "$log"; then continue; fi
      echo "$step" >>"$log"
      case $line in ballast:* | "PVC $1 now has"*) echo "$line"; cat; break ;; esac
      sleep "0.0$((RANDOM % 3))$((RANDOM % 10))"
      kill -KILL $pid 2>/dev/null || true # It may have finished.
      tail -n 1 | cut -d: -f1 >>"$log"    # Or it may have reached the next step.
      break
    done <"$pipe"
    wait $pid 2>/dev/null || status=$?
    [ $status = 137 ] || { echo "$1: ended with $status after $kills kills"; return $status; }
    kills=$((kills + 1))
  done
  return 1
}
was_killed_at_each_step() { # claim
  local step
  for step in "for the new volume" Taking "for the old volume" "Starting.*copy" "is complete" "Starting.*verify" "is verified" \
    Reserving "Deleting PVC import" "Deleting pod" "Deleting PVC $1" "on the new volume" "reclaim policy" Finishing; do
    grep -q -- "$step" "$SCRATCH/$1.steps" || { echo "missed: $step"; return 1; }
  done
}
# As Helm 4 does. It fails if another manager has the label.
apply_chart_label() { # claim value
  # With this annotation, kubectl would move the whole spec to the new manager.
  k annotate pvc "$1" kubectl.kubernetes.io/last-applied-configuration- || return
  printf '%s\n' --- "{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: $1, labels: {helm.sh/chart: $2}}}" |
    k apply --server-side --field-manager=helm -f -
}

# One of each kind of file and attribute, beside the database.
create_samples() {
  node_exec uml1 bash -ec "mkdir $FOREIGN_DIR/local/samples; cd \$_"'
    mkdir -p shared/deep; echo text >file; ln file shared/deep/second; ln -s ../missing link; touch "$(printf "odd\\n\\377")"
    mkfifo fifo; mknod null c 1 3; truncate -s 20G sparse; echo data | dd of=sparse bs=1M seek=9000 conv=notrunc status=none
    chown -h 1234:5678 file link fifo shared; chmod 6751 file; chmod 3770 shared; chmod 0 shared/deep
    setfattr -n user.note -v hello file shared; setfacl -m u:42:r fifo file; setfacl -d -m g:43:rx shared
    setcap cap_net_raw+ep file; touch -h -d "2001-02-03 04:05:06.789012345" file link shared'
}
# Uses other programs than the import's own verification.
describe_samples() { # directory on uml1
  node_exec uml1 bash -ec "cd $1/samples"'
    find . -printf "%p %y %U:%G %m %n %T@ %l\n" | sort | cat -v; stat -c "%t:%T" null; stat -c "%s" sparse
    find . -print0 | sort -z | xargs -0 getfattr -h -d -m - -e hex; cat file; [ file -ef shared/deep/second ]
    [ "$(stat -c %b sparse)" -lt 4096 ]; dd if=sparse bs=1M skip=9000 count=1 status=none | cksum'
}
mount_of() { node_exec uml1 findmnt -rno TARGET | grep -m1 "/$(volume_of "$1")/mount$"; }

write_blocks() {
  node_exec control sh -ec "for at in 0 17 31; do
    dd if=/dev/urandom of=$FOREIGN_DIR/raw.img bs=1M seek=\$at count=1 conv=notrunc status=none; done"
}
passphrase() { k create secret generic key --from-literal passphrase=import-test; }
encrypted_class() {
  csi_class "$NS-encrypted" 'encrypted: "true"' csi.storage.k8s.io/node-stage-secret-{name:\ key,namespace:\ "$NS"}
}
late_class() { csi_class "$NS-late" && echo "volumeBindingMode: WaitForFirstConsumer"; }
cannot_mount() { k get events --field-selector "involvedObject.name=$1" | grep -E 'FailedMount|non-existent persistentvolume'; }
pod_security() { kubectl label namespace "$NS" --overwrite "pod-security.kubernetes.io/enforce=$1"; }

# The command is killed once it has started the first pod, and that pod's process as soon as it runs.
kill_first_mover() { # claim
  local pod
  { kubectl ballast import "$1" --class "$NS" --namespace "$NS" --size 1Gi 2>&1 & echo $! >"$SCRATCH/pid"; } | grep -m1 'Waiting for pod'
  kill -KILL "$(<"$SCRATCH/pid")"
  pod=$(k get pods -l openebs.io/import -o name) &&
    node_exec uml1 timeout 240 bash -c "until pid=\$(pgrep -f '^/usr/local/bin/ballast mover copy'); do sleep 0.05; done; kill -KILL \$pid" &&
    k wait "$pod" --for 'jsonpath={.status.phase}=Failed' --timeout=120s
}
# The many files keep the pod scanning for a while.
overfill() {
  node_exec uml1 bash -ec "cd $FOREIGN_DIR/large; fallocate -l 1100M file; seq 5000 | xargs touch"
}

# The commands of docs/operate/import.md.
go_back() { # claim old-volume
  kubectl patch pv "$(volume_of "$1")" -p '{"spec":{"persistentVolumeReclaimPolicy":"Retain"}}' &&
    k delete pvc "$1" &&
    kubectl patch pv "$2" -p "{\"spec\":{\"claimRef\":{\"name\":\"$1\",\"uid\":null}}}" &&
    kubectl get pv "$2" -o json | jq '.metadata.annotations["openebs.io/import"] | fromjson | .claim | del(.metadata.uid)' |
    kubectl create -f -
}

csi_begin csi-import
check "the plugin is installed" install_plugin
check "the client is installed" database_client_install
check "the image is built and loaded" database_image_load mysql uml1
check "a local PV" foreign_local local 512Mi
check "an iSCSI PV" foreign_iscsi iscsi 512Mi
check "a raw iSCSI PV" foreign_iscsi raw 32Mi Block
check "it has data and zeroes" write_blocks
check "a class that waits for a pod" apply late_class
check "an encrypted class" apply encrypted_class
check "its passphrase" passphrase
check "a label from a chart" apply_chart_label local shop-1
check "a label and an annotation" eval 'k label pvc local app=shop && k annotate pvc local team=a'
for name in "${DATABASES[@]}"; do check "$name: a pod" apply database_pod "$name"; done
for name in "${DATABASES[@]}"; do check "$name: the database starts" database_starts "$name"; done
for name in "${DATABASES[@]}"; do start_writer "$name" 1; done
writes_continue "at first"

before=$(versions)
check "a claim in use is refused" is_refused "in use by pod local" local --class "$NS"
for name in "${DATABASES[@]}"; do
  stop_writer "$name"
  check "$name: kill -9 of the database" kill_database "$name"
done
check "sample files" create_samples
samples=$(describe_samples "$FOREIGN_DIR/local")
for name in "${DATABASES[@]}" raw; do
  eventually 120 "$name: the old volume is unmounted" foreign_is_idle "$name"
  checksums[$name]=$(foreign_checksum "$name")
done
check "the namespace is restricted" pod_security restricted
eventually 30 "Pod Security is named as the obstacle" is_refused "violates PodSecurity" local --class "$NS" --dry-run
check "the namespace is at the baseline level" pod_security baseline
eventually 30 "a dry run shows the plan" says "Would create a volume of 512Mi" local --class "$NS" --dry-run
expect "refusals and the dry run have changed nothing" "$before" versions

# The raw volume's first import never gets a pod, and is aborted.
uid=$(k get pvc raw -o 'jsonpath={.metadata.uid}')
check "an unschedulable pod is explained" is_refused Unschedulable raw --class "$NS-late" --node node1 --timeout 25s
check "a pod is created for the claim meanwhile" apply csi_block_pod intruder raw
eventually 120 "it cannot get the old volume" cannot_mount intruder
check "the pod is deleted" k delete pod intruder
check "the import is aborted" import raw --abort
expect "the same claim is bound again" "$uid Bound" k get pvc raw -o 'jsonpath={.metadata.uid} {.status.phase}'
check "the abort has left nothing" no_helper_is_left

check "a local PV with more data than its size" eval 'foreign_local large 512Mi && overfill'
eventually 60 "its claim is bound" claim_is_bound large
check "kill -9 of its first pod" kill_first_mover large
check "a second pod finds that it does not fit" is_refused "the source needs" large --class "$NS"
check "the first one was reported as interrupted" grep "copy-0 was interrupted" "$SCRATCH/output"
check "that import is aborted" import large --abort

declare -A classes=([local]=$NS-late [iscsi]=$NS [raw]=$NS-encrypted) imports=() statuses=()
for name in "${!classes[@]}"; do
  import_with_kills "$name" "${classes[$name]}" >"$SCRATCH/$name.log" 2>&1 &
  imports[$name]=$!
done
for name in "${!classes[@]}"; do wait "${imports[$name]}" || statuses[$name]=$?; done
for name in "${!classes[@]}"; do
  grep -v " Killed " "$SCRATCH/$name.log"
  check "$name: the import finishes" test "${statuses[$name]:-0}" = 0
  check "$name: it was killed at each step" was_killed_at_each_step "$name"
  expect "$name: the claim is bound in the new class" "${classes[$name]} Bound" k get pvc "$name" -o 'jsonpath={.spec.storageClassName} {.status.phase}'
  expect "$name: the new volume has its class's policy" Delete volume_field "$(volume_of "$name")" '{.spec.persistentVolumeReclaimPolicy}'
  eventually 60 "$name: the old volume is retained" prints "Retain Released" volume_field "foreign-$name" '{.spec.persistentVolumeReclaimPolicy} {.status.phase}'
  eventually 120 "$name: it is unmounted" foreign_is_idle "$name"
  expect "$name: it is unchanged" "${checksums[$name]}" foreign_checksum "$name"
done
check "no temporary object is left" no_helper_is_left
expect "the claim keeps its label and annotation" "shop a" k get pvc local -o 'jsonpath={.metadata.labels.app} {.metadata.annotations.team}'
check "the chart can change its label" apply_chart_label local shop-2
expect "the CStorVolume names the claim" local \
  kubectl -n "$SPACE" get cstorvolume "$(volume_of local)" -o 'jsonpath={.metadata.labels.openebs\.io/persistent-volume-claim}'

# Without fsGroup, which would change the samples.
check "a pod on the imported files" apply csi_pod reader local
check "a pod on the imported blocks" apply csi_block_pod blocks raw
check "iscsi: a new pod" apply database_pod iscsi
eventually 240 "the first pod runs" pod_is_ready "$NS" reader
expect "owners, modes, times, links, attributes and holes are the same" "$samples" describe_samples "$(mount_of local)"
check "local: a new pod" apply database_pod local
eventually 240 "the second pod runs" pod_is_ready "$NS" blocks
expect "every block is the same" "$(node_exec control sh -c "md5sum <$FOREIGN_DIR/raw.img")" in_pod blocks "head -c $((32 << 20)) /dev/data | md5sum"
for name in "${DATABASES[@]}"; do
  check "$name: the database recovers on Ballast" database_starts "$name"
  check "$name: it has all $(rows "$name") rows, and no other" client "$name" verify "$SCRATCH/$name"
done

check "the old volume is deleted on request" says "was deleted" iscsi --delete-old
eventually 60 "it is gone" prints "" kubectl get pv foreign-iscsi --ignore-not-found -o name
check "a volume of Ballast is refused" is_refused "already" iscsi --class "$NS"

new=$(volume_of raw)
check "the pod on the blocks is deleted" k delete pod blocks
check "the claim goes back to its old volume" go_back raw foreign-raw
eventually 60 "it is bound there" prints "foreign-raw Bound" k get pvc raw -o 'jsonpath={.spec.volumeName} {.status.phase}'
check "the old volume can no longer be deleted by mistake" is_refused "no old volume" raw --delete-old
check "the copy is released" kubectl patch pv "$new" -p '{"spec":{"persistentVolumeReclaimPolicy":"Delete"}}'

check "the applications are deleted" k delete pods,pvc --all --timeout=180s
check "the foreign volumes are removed" foreign_remove
sed -i '/^foreign-/d' "$SCRATCH/volumes"
csi_end
