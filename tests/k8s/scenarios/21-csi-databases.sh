#!/usr/bin/env bash
# MongoDB (on xfs) and MySQL (on ext4) keep every acknowledged row through an online expansion, a snapshot, a restore
# into a second database, and kill -9 of the targets and the leading pool, all while clients write.
#
# DATABASES ("mongodb mysql") selects the engines. ROW_RATE (50) limits each client's 4 KiB rows per second.
#
# cluster: nodes=3 uml=1
# minutes: 30
# covers: crates/client/ crates/csi/ crates/pool/ crates/replica/ crates/target/ tests/k8s/workloads/mysql.sh
# covers: tests/k8s/workloads/mongodb.sh
source "$K8S_LIB/scenario.sh"
source "$K8S_LIB/ballast.sh"
source "$K8S_LIB/csi.sh"
source "$K8S_DIR/workloads/clients.sh"

declare -rA FILE_SYSTEM=([mongodb]=xfs [mysql]=ext4)
read -ra engines <<<"${DATABASES:-mongodb mysql}"
for engine in "${engines[@]}"; do
  [ -n "${PORT[$engine]:-}" ] || { complain "DATABASES may name mongodb and mysql, not $engine"; exit 2; }
done
conda_client >/dev/null || { skipped "MongoDB and MySQL" "no conda client (scripts/install-tools.sh)"; exit; }
[ "$CSI_REPLICAS" = 3 ] || { skipped "MongoDB and MySQL" "three nodes are needed for the pools"; exit; }

# A database's pod, claim and ledger share one name: ENGINE or ENGINE-restored.
database() { CLASS=$NS-$engine csi_claim "$@" && database_pod "$1"; } # name size [claim field...]
save_ledger() { head -n "$(rows "$engine")" "$SCRATCH/$engine" >"$SCRATCH/$1"; }

restarts_of() { kubectl -n "$SPACE" get pod "$1" -o 'jsonpath={.status.containerStatuses[0].restartCount}'; }
kill_and_await_restart() { # pod
  local before
  before=$(restarts_of "$1") && kill_process_of "$1" && keep_trying 120 prints $((before + 1)) restarts_of "$1"
}
verify_restored() { # further ledger...
  client "$engine-restored" verify "$SCRATCH/before-snapshot" "$@" --optional "$SCRATCH/after-snapshot"
}

exercise() {
  local restored=$engine-restored name
  check "$engine: the image is built and loaded" database_image_load "$engine" uml1
  check "$engine: a class is created" apply csi_class "$NS-$engine" "fsType: ${FILE_SYSTEM[$engine]}"
  check "$engine: a claim and a pod are created" apply database "$engine" 1Gi
  check "$engine: the database starts" database_starts "$engine"
  echo "$engine: version $(client "$engine" version)"
  start_writer "$engine" 1
  writes_continue "at first"

  check "$engine: the claim asks for 2Gi" expand_claim "$engine" 2Gi
  eventually 240 "$engine: it expands online" claim_is_expanded "$engine" 2Gi "$engine"
  check "$engine: its file system has grown" file_system_exceeds "$engine" 1800
  writes_continue "after the expansion"

  # The snapshot must hold every row of the first ledger, and no row beyond the second.
  save_ledger before-snapshot
  check "$engine: a snapshot is requested" apply csi_snapshot "$engine" "$engine"
  eventually 120 "$engine: the snapshot is ready" snapshot_is_ready "$engine"
  writes_continue "after the snapshot"
  save_ledger after-snapshot
  writes_continue "that the snapshot must not hold"
  check "$restored: a claim and a pod are created" apply database "$restored" 2Gi "$(from_snapshot "$engine")"
  check "$restored: the database starts" database_starts "$restored"
  check "$restored: it has the $(rows before-snapshot) rows acknowledged before the snapshot" verify_restored
  start_writer "$restored" 1000000000
  writes_continue "to both databases"

  for name in "$engine" "$restored"; do check "$name: kill -9 of the target" kill_and_await_restart "$(target_of "$name")"; done
  writes_continue "after the targets were killed"
  eventually 120 "$engine: the volume is healthy" volume_is_healthy "$engine"
  check "$engine: kill -9 of the leading pool" \
    kill_and_await_restart "$(pod_of "openebs.io/cstor-pool=$(volume_status "$engine" leader)")"
  writes_continue "after the pool was killed"

  # Verify after a crash and a fresh mount, so that no row can come from a cache.
  for name in "$engine" "$restored"; do
    eventually 180 "$name: the volume is healthy again" volume_is_healthy "$name"
    stop_writer "$name"
    check "$name: the file system is still writable" in_pod "$name" "grep ' /data ${FILE_SYSTEM[$engine]} rw' /proc/mounts; touch /data/probe"
    check "$name: kill -9 of the database" kill_database "$name"
  done
  eventually 120 "$engine: both volumes are unmounted" csi_nodes_are_clean
  for name in "$engine" "$restored"; do check "$name: a new pod is created" apply database_pod "$name"; done
  for name in "$engine" "$restored"; do check "$name: the database recovers" database_starts "$name"; done
  check "$engine: every acknowledged row is intact, and there is no other" client "$engine" verify "$SCRATCH/$engine"
  check "$restored: every acknowledged row is intact, and none of the source's later rows" verify_restored "$SCRATCH/$restored"
  check "$engine: the pods are deleted" k delete pods --all --timeout=120s
}

csi_begin csi-databases
check "the client is installed" database_client_install
for engine in "${engines[@]}"; do
  if [ "$engine" = mongodb ] && ! grep -qw avx /proc/cpuinfo; then
    skipped MongoDB "it needs a processor with AVX"
  else
    exercise
  fi
done
echo "allocated: $(pools_allocate)"
csi_end
