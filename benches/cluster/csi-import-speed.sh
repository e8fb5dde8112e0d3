#!/usr/bin/env bash
# Measures the import of a block volume from tgt, as a ratio to the slower volume's speed under fio on the same node.
# A pass is timed by its container's start and end, to the second. ROUNDS (3) and MIB (1024) set the amount.
#
# cluster: nodes=3 uml=1
# minutes: 15
# covers: crates/mover/
source "$K8S_LIB/scenario.sh"
source "$K8S_LIB/ballast.sh"
source "$K8S_LIB/csi.sh"
source "$K8S_LIB/csi-node.sh"
source "$K8S_LIB/foreign.sh"

have fio || { skipped "import speed" "fio is not installed (scripts/install-tools.sh)"; exit; }

readonly ROUNDS=${ROUNDS:-3} MIB=${MIB:-1024}
NODE=uml1
PATH=$SCRATCH:$PATH

full_source() { # claim
  foreign_iscsi "$1" "${MIB}Mi" Block &&
    node_exec control dd if=/dev/urandom of="$FOREIGN_DIR/$1.img" bs=1M count="$MIB" conv=notrunc,fsync status=none &&
    keep_trying 60 claim_is_bound "$1"
}
attach() { apply csi_block_pod "$1" "$1" && keep_trying 180 pod_is_ready "$NS" "$1"; } # claim
sequential() { # device read|write: prints MiB/s
  on_node "fio --name=s --filename=\$(readlink -f $1) --rw=$2 --bs=1M --iodepth=8 --ioengine=libaio --direct=1 \
    --end_fsync=1 --clocksource=clock_gettime --output-format=json" | jq -e ".jobs[0].$2.bw_bytes / 1048576 | round"
}
watched_import() { # claim
  local watcher status=0
  kubectl -n "$NS" get pods -l openebs.io/import --watch -o json >"$SCRATCH/pods" 2>/dev/null &
  watcher=$!
  kubectl ballast import "$1" --class "$NS" --namespace "$NS" || status=$?
  kill $watcher
  return $status
}
report() { # copy|verify speed speed
  jq -enr --arg pass "$1" --argjson size "$MIB" --argjson slower $(($2 < $3 ? $2 : $3)) '
    first(inputs | select(.metadata.name | contains($pass)).status.containerStatuses[0].state.terminated // empty)
    | $size / ((.finishedAt | fromdate) - (.startedAt | fromdate))
    | "\($pass): \(round) MiB/s, slower volume \($slower) MiB/s, ratio \(100 * . / $slower | round / 100)"' "$SCRATCH/pods"
}

ln -s "$STATE/ballast-program" "$SCRATCH/kubectl-ballast"
csi_begin csi-import-speed
check "a volume of tgt is attached" eval 'full_source old && attach old'
for round in $(seq "$ROUNDS"); do
  check "an empty volume of Ballast" apply csi_claim "new-$round" "${MIB}Mi" 'volumeMode: Block'
  check "it is attached" attach "new-$round"
  check "a volume to import" full_source "data-$round"
  new=/dev/$(disk_of "new-$round")
  read_old=$(sequential "/dev/disk/by-path/*$FOREIGN_IQN:old-lun-1" read)
  write_new=$(sequential "$new" write)
  read_new=$(sequential "$new" read)
  check "it is imported" watched_import "data-$round"
  report copy "$read_old" "$write_new"
  report verify "$read_old" "$read_new"
done
check "the claims are deleted" csi_delete_workloads
check "the foreign volumes are removed" foreign_remove
sed -i '/^foreign-/d' "$SCRATCH/volumes"
csi_end
