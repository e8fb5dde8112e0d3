#!/usr/bin/env bash
# A fourth pool joins three under a writing application. Measures the pools' usage afterwards, and the
# bytes that were moved.
#
# cluster: nodes=4 uml=1
# minutes: 15
# covers: crates/operator/ crates/planner/ crates/replica/
source "$K8S_LIB/scenario.sh"
source "$K8S_LIB/ballast.sh"
source "$K8S_LIB/csi.sh"
source "$K8S_DIR/workloads/lines.sh"

[ "$CSI_POOL_COUNT" = 4 ] || { skipped "rebalancing" "needs four pool nodes"; exit; }
# The data in each volume, in MiB.
readonly SIZES=(20 30 40 50 60 70 80 90)

workload() {
  local mounts=() volumes=() size
  for size in "${SIZES[@]}"; do
    csi_claim "v$size" 1Gi 'volumeMode: Block'
    mounts+=("{name: v$size, devicePath: /dev/v$size},") volumes+=("{name: v$size, persistentVolumeClaim: {claimName: v$size}},")
  done
  csi_pod_with "volumeDevices: [${mounts[*]}]" filler unused | sed "s|^  volumes:.*|  volumes: [${volumes[*]}]|"
  csi_claim writer 1Gi
  csi_pod writer writer
}
checksums() { in_pod filler "for size in ${SIZES[*]}; do dd if=/dev/v\$size bs=1M count=\$size iflag=direct 2>/dev/null | md5sum; done"; }
fill() { in_pod filler "for size in ${SIZES[*]}; do yes \$size | dd of=/dev/v\$size bs=1M count=\$size iflag=fullblock oflag=direct; done"; }
pool_on() { kubectl get cstorpools -l "kubernetes.io/hostname=$1" -o 'jsonpath={.items[0].metadata.name}'; }
# Prints each pool's used bytes and capacity.
usage() { csi_pools | jq -r '.items[].status.capacity | "\(.used) \(.total)"' | numfmt --from=iec --field=1,2 --invalid=ignore; }
is_even() {
  usage | awk '{ share = 100 * $1 / $2; if (share > most) most = share; if (NR == 1 || share < least) least = share }
    END { printf "usage is between %.1f%% and %.1f%%\n", least, most; exit most - least > 10 }'
}
# Every replica that is created raises its volume's last id.
replicas_created() { kubectl -n "$SPACE" get cstorvolumes -o json | jq '[.items[].status.lastReplicaID] | add'; }
is_at_rest() { local before && before=$(replicas_created) && sleep 75 && prints "$before" replicas_created; }
moved_bytes() { # the sizes of the replicas that replaced others
  kubectl -n "$SPACE" get cstorvolumereplicas -o json | jq -r '.items[] | select(.spec.founding | not).status.capacity.used' |
    numfmt --from=iec | awk '{ sum += $1 } END { print sum }'
}

csi_begin csi-rebalance --set ndm.sparse.size=$((1 << 30))
check "the fourth pool is closed" kubectl annotate csp "$(pool_on node4)" openebs.io/cordon=true
check "claims and pods" apply workload
for pod in filler writer; do eventually 400 "$pod runs" pod_is_ready "$NS" $pod; done
check "the volumes are filled" fill
before=$(checksums) created=$(replicas_created)
start_lines writer
is_even || true

check "the fourth pool is opened" kubectl annotate csp "$(pool_on node4)" openebs.io/cordon-
eventually 600 "usage is within 10 percentage points" is_even
eventually 400 "then nothing moves" is_at_rest
is_even
moved=$(moved_bytes) fair=$(usage | awk '{ sum += $1 } END { printf "%d", sum / NR }')
moves=$(($(replicas_created) - created))
echo "$moves moves copied $((moved >> 20)) MiB; the new pool's fair share is $((fair >> 20)) MiB"
expect "every move went to the new pool" "$moves" kubectl get csp "$(pool_on node4)" -o 'jsonpath={.status.replicas}'
check "at most 1.2 times that share was copied" test $((10 * moved)) -le $((12 * fair))
expect "the data is intact" "$before" checksums
verify_lines writer
echo "the longest pause was $(longest_line_pause writer)"
csi_end
