#!/usr/bin/env bash
# Measures sequential I/O on a shared volume, as a ratio to a ReadWriteOnce volume. The server runs on uml1,
# and both pods on uml2. ROUNDS (3) and MIB (256) set the amount.
#
# cluster: nodes=3 uml=2
# minutes: 15
# covers: crates/share/
source "$K8S_LIB/scenario.sh"
source "$K8S_LIB/ballast.sh"
source "$K8S_LIB/csi.sh"
source "$K8S_LIB/nfs.sh"

readonly ROUNDS=${ROUNDS:-3} MIB=${MIB:-256}

drop_caches() {
  local node
  for node in $UML_NODES; do node_exec "$node" sh -c 'sync; echo 3 >/proc/sys/vm/drop_caches'; done
}
# Prints MiB/s, by the guest's clock.
speed() { # pod dd-argument...
  drop_caches
  in_pod "$1" "read -r began _ </proc/uptime; dd bs=1M count=$MIB ${*:2} 2>/dev/null || exit; read -r ended _ </proc/uptime; echo \$began \$ended" |
    awk -v size="$MIB" '{ printf "%.1f", size / ($2 - $1) }'
}

csi_begin csi-shared-speed
check "the NFS image is loaded" csi_load_nfs_image
check "the server starts on uml1" only_schedule_on uml1
check "a shared claim and a ReadWriteOnce claim" eval 'apply shared_claim shared 2Gi && apply csi_claim single 2Gi'
for pod in shared single; do check "the $pod pod runs" start_pod pod_on uml2 $pod $pod; done
check "both can write" eval "in_pod shared 'yes | head -c 1048576 >/data/seed' && in_pod single 'touch /data/seed'"
for round in $(seq "$ROUNDS"); do
  for operation in write read; do
    if [ $operation = write ]; then arguments=(if=/dev/zero "of=/data/$round" conv=fsync); else arguments=("if=/data/$round" of=/dev/null); fi
    echo "$operation $(speed single "${arguments[@]}") $(speed shared "${arguments[@]}")" |
      awk '{ printf "%s: ReadWriteOnce %s MiB/s, shared %s MiB/s, ratio %.2f\n", $1, $2, $3, $3 / $2 }'
  done
done
expect "the shared volume has the data" $((MIB << 20)) in_pod shared 'stat -c %s /data/1'
check "servers may start anywhere" schedule_anywhere
csi_end
