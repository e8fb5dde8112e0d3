# shellcheck shell=bash disable=SC2154 # select_contender sets the variables
# The pattern `mysql`: sysbench's oltp_read_write on MariaDB. sysbench.sh does one run.

mysql_run() {
  local pids
  grep -qs ^iscsi: "$dir/urls" || skip "it has no iSCSI volume"
  [ "$span" -ge $((256 << 20)) ] || skip "the database needs a volume of 256 MiB"
  [ "$(id -u)" = 0 ] || skip "mounting needs root"
  [[ -e /dev/fuse && -e /dev/loop-control ]] || skip "there is no /dev/fuse or no /dev/loop-control"
  require mariadbd mariadb mariadb-install-db sysbench qemu-nbd nbdfuse losetup mkfs.ext4 unshare
  mapfile -t pids < <(contender pids)
  # The private namespace takes the mounts with it, however the run ends.
  unshare --mount --propagation private benches/lib/sysbench.sh "$work/mysql" "$(head -n 1 "$dir/urls")" "$RUN_SECONDS" "${pids[@]}"
}
