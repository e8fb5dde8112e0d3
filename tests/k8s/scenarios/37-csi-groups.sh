#!/usr/bin/env bash
# Group snapshots of two volumes show one instant, also in schedules. A frozen file system always thaws.
#
# cluster: nodes=3 uml=1
# minutes: 15
# covers: crates/backup-k8s/ crates/client/ crates/csi/ crates/replica/
# covers: charts/ballast/templates/snapshot-controller.yaml
source "$K8S_LIB/scenario.sh"
source "$K8S_LIB/ballast.sh"
source "$K8S_LIB/csi.sh"
source "$K8S_LIB/csi-node.sh"
source "$K8S_LIB/backup.sh"

readonly NODE=uml1 GROUP_API=groupsnapshot.storage.k8s.io/v1

install_group_crds() {
  kubectl apply --server-side -f "$BIN/group-snapshot-crds.yaml" &&
    kubectl wait --for condition=Established -f "$BIN/group-snapshot-crds.yaml"
}
class() { # api kind name fsFreeze
  echo "--- {apiVersion: $1, kind: $2, metadata: {name: $NS-$3, labels: {$CSI_OWNER_LABEL: $NS}},
    driver: $CSI_DRIVER, deletionPolicy: Delete, parameters: {fsFreeze: '$4'}}" | sed 's/^--- /---\n/'
}
pod_with_two() { # name script: the claims NAME-a and NAME-b are at /a and /b
  cat <<YAML
---
apiVersion: v1
kind: Pod
metadata: {name: $1, namespace: $NS}
spec:
  nodeSelector: {kubernetes.io/hostname: $NODE}
  automountServiceAccountToken: false
  terminationGracePeriodSeconds: 1
  containers:
  - name: main
    image: busybox:test
    command: [sh, -ec, '$2']
    volumeMounts: [{name: a, mountPath: /a}, {name: b, mountPath: /b}]
  volumes:
  - {name: a, persistentVolumeClaim: {claimName: $1-a}}
  - {name: b, persistentVolumeClaim: {claimName: $1-b}}
YAML
}
workloads() {
  class $GROUP_API VolumeGroupSnapshotClass plain false
  class $GROUP_API VolumeGroupSnapshotClass frozen true
  class snapshot.storage.k8s.io/v1 VolumeSnapshotClass frozen true
  csi_class "$NS-a" 'rewindWindow: 10m'
  csi_class "$NS-b" 'fsType: xfs'
  CLASS=$NS-a csi_claim writer-a 1Gi
  CLASS=$NS-b csi_claim writer-b 1Gi
  # shellcheck disable=SC2016
  pod_with_two writer 'n=0; while n=$((n + 1)); do for v in a b; do echo $n | dd of=/$v/n conv=notrunc,fsync status=none; done; done'
}

group() { # name class
  echo "{apiVersion: $GROUP_API, kind: VolumeGroupSnapshot, metadata: {name: $1, namespace: $NS},
    spec: {volumeGroupSnapshotClassName: $NS-$2, source: {selector: {matchLabels: {app: writer}}}}}"
}
members() { # group: lines of a claim and its ready snapshot
  k get volumesnapshots -o json | jq -r --arg group "$1" '.items[] | select(.status.volumeGroupSnapshotName == $group and .status.readyToUse)
    | .spec.source.persistentVolumeClaimName + " " + .metadata.name'
}
group_is_ready() { k get volumegroupsnapshot "$1" -o 'jsonpath={.status}' && [ "$(members "$1" | wc -l)" = 2 ]; }
copy_of() { # group
  local claim snapshot
  members "$1" | while read -r claim snapshot; do
    CLASS=$NS-${claim#writer-} csi_claim "$1-${claim#writer-}" 1Gi "$(from_snapshot "$snapshot")"
  done
  pod_with_two "$1" 'exec sleep 100000'
}
# shellcheck disable=SC2016
has_no_gap() { in_pod "$1" 'a=$(cat /a/n) b=$(cat /b/n); echo "$a $b"; [ "$b" -gt 0 ] && [ "$a" -ge "$b" ] && [ "$a" -le $((b + 1)) ]'; }

# shellcheck disable=SC2016
writer() { in_pod writer 'n=$(cat /a/n); sleep 2; [ "$(cat /a/n)" '"$1"' "$n" ]'; } # -gt if it runs, -eq if it is blocked
on_volume() { kubectl -n "$SPACE" "$1" cstorvolume "$(volume_of writer-a)" "${@:2}"; } # verb argument...
node_replied() { on_volume get -o 'jsonpath={.metadata.annotations.openebs\.io/frozen}' | grep -F "\"$1\"" | grep -F "$2"; } # token text
request() { on_volume annotate --overwrite "openebs.io/freeze={\"token\": \"$1\", \"step\": \"$2\"}"; } # token step
# What a controller leaves behind if it dies during a freeze.
freeze_and_abandon() { # token
  on_volume label --overwrite "openebs.io/freeze-node=$(printf %s $NODE | sha256sum | cut -c1-32)" &&
    request "$1" prepare && keep_trying 120 node_replied "$1" ready &&
    request "$1" freeze && keep_trying 20 node_replied "$1" frozen && writer -eq
}
guard_pid() { node_exec $NODE pgrep --full '^ballast csi freeze-guard'; }
guard_left_container() {
  local guard plugin
  guard=$(on_node "cat /proc/$(guard_pid)/cgroup") && plugin=$(on_node "cat /proc/$(plugin_pid)/cgroup") &&
    echo "$guard $plugin" && [[ $guard != "$plugin"* ]]
}
kill_both() { on_node 'kill -STOP "$@"; kill -KILL "$@"' "$(guard_pid)" "$(plugin_pid)"; }
plugin_is_back() { plugin_pid && pod_is_ready "$SPACE" "$(node_plugin_on $NODE)"; }

snapshot() { # name class [annotations]
  echo "{apiVersion: snapshot.storage.k8s.io/v1, kind: VolumeSnapshot, metadata: {name: $1, namespace: $NS, annotations: {${3:-}}},
    spec: {volumeSnapshotClassName: $2, source: {persistentVolumeClaimName: writer-a}}}"
}
snapshot_fails() { status_of "volumesnapshot/$1" error.message | grep -F "$2"; } # name text
schedule() { apply object VolumeSchedule "$1" "schedule: '* * * * *', keep: 1, selector: {matchLabels: {app: writer}}, $2"; }
scheduled_group_is_ready() {
  group_is_ready "$(k get volumegroupsnapshots -l openebs.io/schedule=groups -o 'jsonpath={.items[0].metadata.name}')"
}
two_backups_share_a_time() {
  k get volumebackups -o json | jq -e '[.items[].status] | ., (map(select(.phase == "Completed")) | group_by(.snapshotTime) | any(length == 2))'
}

s3_start
check "the CRDs of group snapshots are installed" install_group_crds
csi_begin csi-groups --set csi.groupSnapshots=true
check "a writer alternates between ext4 and XFS" apply workloads
check "its claims are labelled" k label pvc writer-a writer-b app=writer
eventually 240 "it runs" pod_is_ready "$NS" writer
eventually 60 "it writes" writer -gt

for name in plain frozen; do
  check "$name: a group snapshot is requested" apply group $name $name
  eventually 180 "$name: both members are ready" group_is_ready $name
  eventually 20 "$name: the writer continues" writer -gt
  check "$name: the members are restored" apply copy_of $name
  eventually 240 "$name: the copies are mounted" pod_is_ready "$NS" $name
  check "$name: they show no gap" has_no_gap $name
  has_no_gap $name
  check "$name: the copies are deleted" k delete pod/$name pvc/$name-a pvc/$name-b
done
check "the node confirmed the freeze" node_replied thawed thawed

check "a controller dies during a freeze" freeze_and_abandon one
check "the guard is outside the plugin's container" guard_left_container
eventually 40 "the file system thaws at the limit" writer -gt
eventually 20 "the node reports that" node_replied one "at the limit"

check "a second freeze" freeze_and_abandon two
check "the plugin hangs" signal_plugin STOP
eventually 40 "the guard thaws without it" writer -gt
check "a frozen snapshot is requested" apply snapshot late "$NS-frozen"
eventually 90 "it fails without the plugin" snapshot_fails late "no reply"
check "the plugin is killed" signal_plugin KILL
eventually 240 "the snapshot succeeds when the plugin is back" snapshot_is_ready late

check "a third freeze" freeze_and_abandon three
check "the plugin's pod is deleted by force" kubectl -n "$SPACE" delete pod "$(node_plugin_on $NODE)" --force --grace-period=0
eventually 20 "the file system thaws" writer -gt
eventually 120 "the plugin is back" plugin_is_back

check "a fourth freeze" freeze_and_abandon four
check "the guard and the plugin are killed" kill_both
eventually 120 "the next plugin thaws" writer -gt

check "a location is created" create_location
check "a schedule of group snapshots" schedule groups "snapshot: {}, group: {volumeGroupSnapshotClassName: $NS-plain}"
check "a schedule of group backups" schedule backups "backup: {location: s3}, group: {}"
eventually 180 "a scheduled group is ready" scheduled_group_is_ready
eventually 240 "two backups show the same instant" two_backups_share_a_time
check "the schedules are deleted" k delete volumeschedules --all
check "their backups are deleted" k delete volumebackups --all

second=$(date -ud '20 seconds ago' +%FT%TZ)
check "a snapshot of a past second is requested" apply snapshot past "$NS" "openebs.io/snapshot-time: '$second'"
check "and one from before the window" apply snapshot ancient "$NS" "openebs.io/snapshot-time: '2020-01-01T00:00:00Z'"
eventually 60 "the first is ready" snapshot_is_ready past
expect "it has that time" "$second" status_of volumesnapshot/past creationTime
eventually 60 "the second is refused" snapshot_fails ancient OutOfRange
snapshot_fails ancient OutOfRange

check "the groups are deleted" k delete volumegroupsnapshots --all --timeout=120s
check "their classes are deleted" kubectl delete volumegroupsnapshotclasses -l "$CSI_OWNER_LABEL=$NS"
check "the location is deleted" kubectl -n "$SPACE" delete volumebackuplocation/s3 secret/s3
s3_stop
csi_end
