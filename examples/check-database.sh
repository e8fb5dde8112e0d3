#!/usr/bin/env bash
# A check for `ballast volume rewind --find`. It recovers a copy of a database, and runs one query on it.
#
#   check-database.sh postgresql DIRECTORY DATABASE 'SELECT count(*) > 0 FROM orders'
#   check-database.sh mysql      DIRECTORY DATABASE 'SELECT count(*) > 0 FROM orders'
#   check-database.sh mongodb    DIRECTORY DATABASE 'db.orders.countDocuments({}) > 0'
#
# DIRECTORY is the server's data directory within the volume, which must hold ext4. The second is good if the query
# gives true, and bad if it gives anything else or fails. It is skipped if the server does not start.
#
# It needs qemu-img with iSCSI, e2fsprogs, the server's programs in PATH in the version that wrote the data, and twice
# the volume's data in free space under TMPDIR. It needs no root, and as root it runs the server as nobody.
set -uo pipefail
readonly GOOD=0 BAD=1 SKIP=125 BROKEN=126 START_SECONDS=300
PATH=$PATH:/usr/sbin:/sbin

finish() { echo "check-database: $2" >&2; exit "$1"; } # status message
first_of() { # program...
  local program
  for program; do command -v "$program" && return; done
  finish $BROKEN "$1 is not in PATH"
}

[ $# = 4 ] || finish $BROKEN "usage: check-database.sh postgresql|mysql|mongodb DIRECTORY DATABASE QUERY"
readonly ENGINE=$1 DIRECTORY=/${2#/} DATABASE=$3 QUERY=$4
case $ENGINE in
  postgresql) server=$(first_of postgres) ;;
  mysql) server=$(first_of mysqld mariadbd) && client=$(first_of mysql mariadb) ;;
  mongodb) server=$(first_of mongod) && client=$(first_of mongosh mongo) ;;
  *) finish $BROKEN "unknown database: $ENGINE" ;;
esac || exit $BROKEN
[[ $DIRECTORY != *[\"$'\n']* ]] || finish $BROKEN "DIRECTORY must not contain a quotation mark or a line break"
[ -n "${BALLAST_REWIND_URL:-}" ] || finish $BROKEN "run this with 'ballast volume rewind NAME --find'"

work=$(mktemp -d) && cd "$work" || exit $BROKEN
pid=''
trap '[ -z "$pid" ] || { kill -KILL "$pid"; wait "$pid"; } 2>/dev/null; rm -rf "$work"' EXIT
trap 'exit $BROKEN' TERM INT HUP

qemu-img convert -f raw -O raw "$BALLAST_REWIND_URL" image || finish $BROKEN "cannot read the clone"
# This replays the journal. Statuses below 4 mean success.
e2fsck -p -E journal_only image >&2
[ $? -lt 4 ] || finish $BAD "the volume has no intact ext4 file system"
debugfs -R "stat \"$DIRECTORY\"" image 2>/dev/null | grep -q 'Type: directory' || finish $BAD "there is no $DIRECTORY"
mkdir copy
# debugfs always exits with 0. Without root, it cannot set the owners.
problems=$(debugfs -R "rdump \"$DIRECTORY\" copy" image 2>&1 | grep -v '^debugfs \|changing ownership')
[ -z "$problems" ] || finish $BROKEN "cannot copy $DIRECTORY: $problems"
rm image
data=$work/copy
[ "$DIRECTORY" = / ] || data=$data/$(basename "$DIRECTORY")
rm -rf "$data"/{lost+found,mysql.sock}
# Recovery would follow a link to a tablespace or a log, and write to the live database.
links=$(find "$data" -type l -o -name '*.isl')
[ -z "$links" ] || finish $BROKEN "the database has files outside its directory: $links"
chmod 700 "$data"
as_owner=()
if [ "$(id -u)" = 0 ]; then
  chown -R nobody: "$work"
  as_owner=(setpriv --reuid nobody --regid "$(id -g nobody)" --clear-groups)
fi

not_started() { tail -n 5 log >&2; finish $SKIP "the server did not start"; }
start() { "${as_owner[@]}" "$server" "$@" >log 2>&1 & pid=$!; } # option...
wait_until() { # command...
  until "$@" >/dev/null 2>&1; do
    if ! kill -0 "$pid" 2>/dev/null || [ $SECONDS -gt "$deadline" ]; then not_started; fi
    sleep 0.5
  done
}
deadline=$((SECONDS + START_SECONDS))

case $ENGINE in
  postgresql)
    # Its own settings could archive its log, or make it a standby.
    rm -f "$data"/{postgresql.auto.conf,postmaster.pid,standby.signal,recovery.signal}
    echo 'fsync = off' >"$data/postgresql.conf"
    ask() { "${as_owner[@]}" "$server" --single -j -D "$data" "$1" <<<"$2" 2>>log; } # database query
    ask template1 'SELECT true' | grep -q '= "t"' || not_started
    result=$(ask "$DATABASE" "$QUERY" | sed -n 's/.* = "\(.*\)"\t(typeid.*/\1/p')
    grep -h 'ERROR\|FATAL' log >&2
    ;;
  mysql)
    start --no-defaults --datadir="$data" --socket="$work/socket" --pid-file="$work/pid" --skip-networking --skip-grant-tables \
      --loose-skip-slave-start --loose-mysqlx=0
    ask() { "$client" --no-defaults --socket="$work/socket" --batch --skip-column-names "$@"; }
    wait_until ask --execute 'SELECT 1'
    result=$(ask --database="$DATABASE" --execute "$QUERY")
    ;;
  mongodb)
    start --dbpath "$data" --bind_ip "$work/mongo.sock" --unixSocketPrefix "$work" --setParameter ttlMonitorEnabled=false
    ask() { HOME=$work "$client" --quiet "mongodb://${work//\//%2F}%2Fmongo.sock/$DATABASE" --eval "$1"; }
    wait_until ask 'db.runCommand({ping: 1})'
    result=$(ask "$QUERY")
    ;;
esac
case $result in
  t | true | 1) exit $GOOD ;;
  *) finish $BAD "the query gave '$result'" ;;
esac
