# shellcheck shell=bash
# Helpers for shared file volumes. Source this after csi.sh.

if [ "$(wc -w <<<"$UML_NODES")" -lt 2 ]; then
  skipped "shared volumes" "needs two User-Mode Linux nodes"
  exit
fi

shared_claim() { ACCESS=ReadWriteMany csi_claim "$@"; }
server_selector() { echo "app=ballast-nfs,openebs.io/persistent-volume=$(volume_of "$1")"; } # claim
server_of() { pod_of "$(server_selector "$1")"; }
server_status() { # claim field
  kubectl -n "$SPACE" get cstorvolume "$(volume_of "$1")" -o json |
    jq -er ".metadata.annotations[\"openebs.io/nfs-server\"] | fromjson | .$2"
}
server_runs_on() { prints Running server_status "$1" state && prints "$2" server_status "$1" node; } # claim node
only_schedule_on() { # guest
  kubectl cordon --selector "ballast.test/kind=uml,kubernetes.io/hostname!=$1" && kubectl uncordon "$1"
}
schedule_anywhere() { kubectl uncordon --selector ballast.test/kind=uml; }

# Like csi_pod, but also runs on a cordoned node.
pod_on() { NODE=$1 csi_pod "$2" "$3" "nodeName: $1" "${@:4}"; } # node name claim [field...]
start_pod() { apply "$@" && keep_trying 300 pod_is_ready "$NS" "$3"; } # manifest node name ...

# As root on the node, without the CSI driver.
mount_by_hand() { # node address [port]
  node_exec "$1" sh -ec "mkdir -p /tmp/by-hand
    timeout -s KILL 20 mount -i -t nfs4 -o vers=4.1,addr=$2,port=${3:-2049},timeo=20,retrans=1,noresvport by-hand:/ /tmp/by-hand
    ls /tmp/by-hand; umount /tmp/by-hand"
}
cannot_mount() { ! mount_by_hand "$@"; }
