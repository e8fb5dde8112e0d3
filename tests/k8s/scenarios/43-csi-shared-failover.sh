#!/usr/bin/env bash
# Pods on two nodes append to one file under a lock while its NFS server is killed, moved, and loses its
# node. Measures each pause. Only nodes where the volume is published can mount it.
# The cluster has Kubernetes' default timeouts.
#
# cluster: nodes=3 uml=2 node-grace=50 evict-after=300
# minutes: 15
# covers: crates/csi/ crates/operator/ crates/share/ image/ charts/ballast/templates/rbac-nfs.yaml
source "$K8S_LIB/scenario.sh"
source "$K8S_LIB/ballast.sh"
source "$K8S_LIB/csi.sh"
source "$K8S_LIB/nfs.sh"

# The survivors run on uml2.
readonly SURVIVORS=(survivor holder thief xfs-holder)

load_locker() {
  local root=$SCRATCH/locker
  mkdir "$root" && cc -static -O -Wall -o "$root/locker" "$K8S_DIR/workloads/locker.c" &&
    image_pack "$root" docker.io/library/locker:test "$STATE/images/locker.tar" /locker && image_load locker uml1 uml2
}
locker() { # node name claim mode file
  pod_on "$1" "$2" "$3" 'restartPolicy: Never' | sed "s|busybox:test|locker:test|; s|command: .*|args: [$4, /data/$5, $2]|"
}
acks() { k logs "$1" | grep -c '^ack'; }
has_acks() { k logs "$1" | tail -n 3 && [ "$(acks "$1")" -ge "$2" ]; } # pod count
all_continue() { # pod...
  local pod before
  for pod in "$@"; do
    before=$(acks "$pod")
    keep_trying 150 has_acks "$pod" $((before + 4)) && pod_is_ready "$NS" "$pod" || return 1
  done
}
# The longest time between two acknowledgements of the pod that holds its lock, since the last call.
report_pause() { # what
  local pod
  for pod in holder xfs-holder; do
    k logs $pod >"$SCRATCH/$pod.now"
    awk -v seen="$(wc -l <"$SCRATCH/$pod.seen")" -v what="$1, $pod" '
      NR > seen && NR > 1 && $4 - last > pause { pause = $4 - last } { last = $4 }
      END { printf "%s: paused for %.1f s\n", what, pause / 1000 }' "$SCRATCH/$pod.now"
    mv "$SCRATCH/$pod.now" "$SCRATCH/$pod.seen"
  done
}
kill_servers() { kill_process_of "$(server_of data)" && kill_process_of "$(server_of xfs)"; }
has_restarted() { [ "$(kubectl -n "$SPACE" get pod "$(server_of "$1")" -o 'jsonpath={.status.containerStatuses[0].restartCount}')" -ge 1 ]; }
servers_run_on() { server_runs_on data "$1" && server_runs_on xfs "$1"; }

# Each "end" follows its own "begin". Only the pod that lost its power may have left a "begin" open, as its last line.
is_serialized() { # file
  awk '$1 == "begin" && $3 != ++count[$2] { print "out of order: " $0; exit 1 }
    $1 == "begin" { if (open != "") { if (who != "victim") { print "overlap: " $0; exit 1 } dead = 1 } open = $2 " " $3; who = $2 }
    $2 == "victim" && dead { print "overlap: " $0; exit 1 }
    $1 == "end" { if (open != $2 " " $3) { print "overlap: " $0; exit 1 } open = "" }
    $1 != "begin" && $1 != "end" { print "damaged: " $0; exit 1 }' "$1"
}
has_all_acknowledged() { # file log...
  awk 'NR == FNR { if ($1 == "end") stored[$2 " " $3]; next }
    $1 == "ack" && NF == 4 { count++; if (!(($2 " " $3) in stored)) { print "lost: " $0; exit 1 } }
    END { if (count < 10) exit 1 }' "$@"
}

csi_begin csi-shared-failover --set 'operator.nodeSelector.ballast\.test/kind=machine'
check "the images are loaded" eval 'csi_load_nfs_image && load_locker'
check "an XFS class" apply csi_class "$NS-xfs" 'fsType: xfs'
check "a shared claim" apply shared_claim data 1Gi
CLASS=$NS-xfs check "and one with XFS" apply shared_claim xfs 1Gi
check "another claim, so that the disks' numbers differ between the nodes" apply csi_claim other 1Gi
check "servers start on uml2" only_schedule_on uml2
check "a pod has the other claim" start_pod pod_on uml2 other other

check "a pod on uml2 holds a lock" start_pod locker uml2 holder data hold held
address=$(server_status data address)
check "uml2 can mount the export by hand" mount_by_hand uml2 "$address"
expect "a directory delegation is refused as not supported" 10004 \
  node_exec uml2 /usr/bin/python3 -c "$(<"$K8S_DIR/../tools/dir_delegation.py")" "$address" 2049
check "uml1, where the volume is not published, cannot" cannot_mount uml1 "$address"
pod_address=$(kubectl -n "$SPACE" get pod "$(server_of data)" -o 'jsonpath={.status.podIP}')
check "nor from the pod's address" cannot_mount uml1 "$pod_address"
check "nor from nfs-ganesha's own port" cannot_mount uml1 "$pod_address" 20490

check "a pod holds a lock on XFS" apply locker uml2 xfs-holder xfs hold held
eventually 120 "the first holder writes" has_acks holder 1
check "a pod on uml1 appends" apply locker uml1 victim data append shared
check "a pod on uml2 appends to the same file" apply locker uml2 survivor data append shared
check "a pod on uml1 tries to take the held lock" apply locker uml1 far-thief data steal held
check "and one on uml2" apply locker uml2 thief data steal held
for pod in "${SURVIVORS[@]}" victim far-thief; do eventually 240 "$pod works" has_acks "$pod" 3; done
touch "$SCRATCH"/{holder,xfs-holder}.seen
report_pause "without a fault"

check "the servers are killed" kill_servers
eventually 60 "they restart" eval 'has_restarted data && has_restarted xfs'
check "all pods continue" all_continue "${SURVIVORS[@]}" victim far-thief
report_pause "servers killed"

check "servers start on uml1" only_schedule_on uml1
check "their pods are deleted" kubectl -n "$SPACE" delete pods -l app=ballast-nfs
eventually 180 "they move" servers_run_on uml1
check "all pods continue" all_continue "${SURVIVORS[@]}" victim far-thief
report_pause "servers moved"

check "servers may start anywhere" schedule_anywhere
timeout 60 kubectl -n "$NS" logs --follow victim >"$SCRATCH/victim" 2>/dev/null &
follower=$!
eventually 30 "the acknowledgements on uml1 are recorded" grep -q ack "$SCRATCH/victim"
check "uml1 loses power" node_stop uml1
eventually 180 "the servers move" servers_run_on uml2
check "the pods on uml2 continue" all_continue "${SURVIVORS[@]}"
report_pause "node lost"
wait $follower || true

k logs survivor >"$SCRATCH/survivor"
check "a reader starts" start_pod pod_on uml2 reader data
for file in shared held; do in_pod reader "cat /data/$file" >"$SCRATCH/$file"; done
check "no two pods held the lock at once" is_serialized "$SCRATCH/shared"
check "no acknowledged append is lost" has_all_acknowledged "$SCRATCH"/{shared,victim,survivor}
check "nor one under the held lock" has_all_acknowledged "$SCRATCH"/{held,holder.seen}
echo "appends: $(grep -c '^end victim' "$SCRATCH/shared") from uml1, $(grep -c '^end survivor' "$SCRATCH/shared") from uml2"

check "uml1 boots" node_start uml1
check "a new pod there reads the file" eval "start_pod pod_on uml1 late data && in_pod late 'grep -q victim /data/shared'"
check "its pods are deleted" k delete pods late victim far-thief --timeout=120s
eventually 120 "the volume is published to one node" prints 1 server_status data clients
check "uml1 can no longer mount it" cannot_mount uml1 "$address"
csi_end
