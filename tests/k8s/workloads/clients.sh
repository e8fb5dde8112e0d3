# shellcheck shell=bash
# Database pods on uml1, and clients that record each acknowledged row in a ledger. Source this after
# csi.sh. A database's pod, claim and ledger share one name, and $engine is mongodb or mysql.

source "$K8S_DIR/workloads/databases.sh"

declare -rA PORT=([mongodb]=27017 [mysql]=3306)
declare -A writers=()
engine=mysql

database_pod() { # name
  cat <<YAML
---
apiVersion: v1
kind: Pod
metadata: {name: $1, namespace: $NS}
spec:
  nodeSelector: {kubernetes.io/hostname: uml1}
  restartPolicy: Never
  enableServiceLinks: false
  automountServiceAccountToken: false
  terminationGracePeriodSeconds: 1
  securityContext: {runAsUser: 999, runAsGroup: 999, fsGroup: 999}
  containers:
  - name: database
    image: $engine:test
    readinessProbe: {tcpSocket: {port: ${PORT[$engine]}}, periodSeconds: 3, timeoutSeconds: 10}
    volumeMounts: [{name: data, mountPath: /data}]
  volumes: [{name: data, persistentVolumeClaim: {claimName: $1}}]
YAML
}
database_starts() { k wait "pod/$1" --for condition=Ready --timeout=600s || { k logs "$1" --tail=15; return 1; }; }

# Replaces the calling shell, so that a background client's PID is $!.
exec_client() { # name argument...
  local address
  address=$(k get pod "$1" -o 'jsonpath={.status.podIP}')
  exec nsenter --net="/run/netns/$(namespace_of control)" setpriv --pdeathsig KILL \
    "$CLIENT_PYTHON" "$K8S_DIR/workloads/rows.py" "$engine" "${address:?pod $1 has no address}" "${@:2}"
}
client() (exec_client "$@")
start_writer() { # name first-row
  : >"$SCRATCH/$1"
  exec_client "$1" write "$SCRATCH/$1" --first "$2" --rate "${ROW_RATE:-50}" &
  writers[$1]=$!
}
stop_writer() { # name
  local status=0
  kill "${writers[$1]}" || true
  wait "${writers[$1]}" || status=$?
  unset "writers[$1]"
  check "$1: no write failed" test $status = 0
  awk -v name="$1" 'NR > 1 && $2 - last > pause {pause = $2 - last} {last = $2}
    END {printf "%s: %d acknowledged rows, longest pause %.1f s\n", name, NR, pause}' "$SCRATCH/$1"
}
rows() { wc -l <"$SCRATCH/$1"; }
has_rows() { [ "$(rows "$1")" -ge "$2" ] || { echo "$(rows "$1") of $2 rows"; return 1; }; }
writes_continue() { # when
  local name
  for name in "${!writers[@]}"; do eventually 180 "$name: rows are written $1" has_rows "$name" $(($(rows "$name") + 100)); done
}
kill_database() { # name
  local container
  container=$(k get pod "$1" -o 'jsonpath={.status.containerStatuses[0].containerID}') &&
    node_exec uml1 ctr --namespace k8s.io tasks kill --signal 9 "${container#containerd://}" && k delete pod "$1" --timeout=120s
}

# ---- for scenarios with one MySQL on an in-tree volume ----

start_mysql() { # class
  check "the client is installed" database_client_install
  check "the image is built and loaded" database_image_load mysql uml1
  check "a namespace" fresh_namespace "$NS"
  CLASS=$1 check "a claim" apply csi_claim mysql 1Gi
  check "a pod" apply database_pod mysql
  check "the database starts" database_starts mysql
  start_writer mysql 1
  writes_continue "at first"
}
longest_pause() { # first row
  awk -v from="$1" 'NR > from && $2 - last > pause {pause = $2 - last} {last = $2} END {printf "%.1f s", pause}' "$SCRATCH/mysql"
}
kernel_saw_no_error() { ! node_exec uml1 dmesg | tail -n "+$1" | grep -iE 'read-only|ext4-fs.*error|I/O error|aborted journal'; } # first line

# Verifies after a crash and a fresh mount, so that no row can come from a cache.
verify_mysql() { # first line of the kernel's log
  stop_writer mysql
  check "the kernel saw no I/O error" kernel_saw_no_error "$1"
  check "kill -9 of the database" kill_database mysql
  eventually 120 "the volume is unmounted" csi_nodes_are_clean
  check "a new pod" apply database_pod mysql
  check "the database recovers" database_starts mysql
  check "every acknowledged row is intact, and there is no other" client mysql verify "$SCRATCH/mysql"
}
