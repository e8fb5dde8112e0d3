#!/usr/bin/env bash
# Runs sysbench once on MariaDB on an iSCSI volume, and prints the result in iobench's format.
# It overwrites the volume, and must run in a private mount namespace.
#
#   sysbench.sh DIRECTORY URL SECONDS SERVER-PID...
#
# The stack is that of tests/src/disk.rs, which needs no iSCSI support in the kernel:
# ext4, a loop device with direct I/O, nbdfuse, qemu-nbd and libiscsi.
set -euo pipefail
shopt -s inherit_errexit nullglob
source benches/lib/common.sh
readonly dir=$1 url=$2 seconds=$3 servers=("${@:4}")
# About 50 MiB of tables against a buffer pool of 16 MiB, so that reads reach the volume too.
readonly TABLES=2 ROWS=100000 THREADS=8
readonly SERVER=(--no-defaults --user=root --innodb-buffer-pool-size=16M --innodb-log-file-size=32M)

sql() { mariadb --no-defaults --user=root --socket="$dir/socket" --execute "$1"; }

oltp() {
  sysbench oltp_read_write --db-driver=mysql --mysql-user=root --mysql-db=sbtest --mysql-socket="$dir/socket" \
    --tables=$TABLES --table-size=$ROWS --rand-type=uniform "$@"
}

start_server() { # data-directory
  spawn mariadbd mariadbd "${SERVER[@]}" --skip-networking --innodb-flush-log-at-trx-commit=1 --innodb-flush-method=O_DIRECT \
    --datadir="$1" --tmpdir="$dir" --socket="$dir/socket" --pid-file="$dir/pid"
  wait_for 60 sql 'SELECT 1'
}

# Every run starts from a copy of these files.
create_template() {
  rm -rf "$dir/draft"
  mariadb-install-db "${SERVER[@]}" --auth-root-authentication-method=normal --skip-test-db --datadir="$dir/draft" \
    --tmpdir="$dir" >"$dir/install.log" 2>&1
  start_server "$dir/draft"
  sql 'CREATE DATABASE sbtest'
  oltp --threads=$TABLES prepare >>"$dir/install.log"
  stop TERM mariadbd
  mv "$dir/draft" "$dir/template"
}

bridge_started() { [ -S "$dir/nbd" ] || ! alive "$(<"$dir/run/qemu-nbd")"; }

mount_volume() {
  local device qemu=(qemu-nbd) private=target/tools/qemu/usr
  # scripts/install-tools.sh unpacks this copy if the installed qemu has no iSCSI driver.
  [ ! -x $private/bin/qemu-nbd ] || qemu=(env "QEMU_MODULE_DIR=$(echo $private/lib/*/qemu)" "$private/bin/qemu-nbd")
  rm -f "$dir/nbd"
  spawn qemu-nbd "${qemu[@]}" --persistent --shared=8 --format=raw --cache=none --socket "$dir/nbd" "$url"
  wait_for 30 bridge_started
  if grep -q 'Unknown protocol' "$dir/qemu-nbd.log"; then skip "qemu-nbd has no iSCSI driver (scripts/install-tools.sh --for bench-all)"; fi
  : >"$dir/unit"
  spawn nbdfuse nbdfuse "$dir/unit" "nbd+unix:///?socket=$dir/nbd"
  wait_for 30 test -s "$dir/unit"
  # MariaDB writes its log in physical sectors, which both targets report as 4 KiB. A loop device has only one sector size.
  device=$(losetup --find --show --direct-io=on --sector-size 4096 "$dir/unit")
  # While the device is open, detaching only marks it. The kernel frees it with its last user.
  exec 3<"$device"
  losetup --detach "$device"
  mkfs.ext4 -q -F -N 1024 -J size=16 -E nodiscard,lazy_itable_init=0 "$device" >&2
  mount -o noatime "$device" "$dir/mount"
  exec 3<&-
}

finish() {
  local status=$?
  trap '' INT TERM
  [[ $status == @(0|"$SKIP") ]] || tail -n 8 "$dir"/*.log >&2
  exec 3<&-
  stop KILL mariadbd
  timeout -s KILL 30 umount "$dir/mount" 2>/dev/null || true
  stop KILL
}

mkdir -p "$dir/mount"
trap finish EXIT
trap 'exit 130' INT TERM
[ -d "$dir/template" ] || create_template
mount_volume
cp -a "$dir/template" "$dir/mount/data"
sync --file-system "$dir/mount"
start_server "$dir/mount/data"

before=$(cpu_us "${servers[@]}")
# sysbench takes whole seconds, and 0 means no limit.
oltp --threads=$THREADS --time="$(jq -n "$seconds | ceil")" --histogram run >"$dir/sysbench.log"
awk -v cpu=$(($(cpu_us "${servers[@]}") - before)) '
  function percentile(share,    i, seen) {
    for (i = 1; i < buckets && (seen += count[i]) < share * total; i++) {}
    return milliseconds[i] * 1000
  }
  /^ *[0-9.]+ \|/ { milliseconds[++buckets] = $1; count[buckets] = $NF; total += $NF }
  $1 == "transactions:" { transactions = $2; rate = substr($3, 2) }
  $1 == "avg:" { mean = $2 * 1000 }
  END {
    printf "{\"iops\": %f, \"mean_us\": %f, \"p50_us\": %f, \"p99_us\": %f, \"p999_us\": %f, \"server_cpu_us\": %f}\n",
      rate, mean, percentile(0.5), percentile(0.99), percentile(0.999), cpu / transactions
  }' "$dir/sysbench.log"
