# shellcheck shell=dash
# Runs inside the guest (src/uml.sh), where the test calls these functions. The lines before this set NVME_MODULES,
# HOST_NQN, and the volume's NQN and ADDRESS.

MIB=1048576
STRANGER=nqn.2016-09.io.ballast.tests:stranger

must() { "$@" || fail "$*"; }
equal() { [ "$2" = "$3" ] || fail "$1 is '$2', not '$3'"; } # what found expected
prints() { [ "$($1)" = "$2" ]; }                            # function text

eventually() {
  for _ in $(seq 300); do "$@" && return 0; sleep 0.2; done
  fail "timed out: $*"
}

# --- connections

disk() { echo /dev/nvme*n1; }
controller() { echo /dev/nvme?; }
controllers() { find /sys/class/nvme -mindepth 1 | wc -l; }
size() { blockdev --getsize64 "$(disk)"; }
has_disk() { [ -b "$(disk)" ]; }

# "ADDRESS STATE ANA-STATE" of each controller, on one line.
paths() {
  local path
  for path in /sys/class/nvme/*; do
    sed 's/^traddr=\([^,]*\).*/\1/' "$path/address" "$path/state" "$path"/nvme*n1/ana_state | xargs
  done 2> /dev/null | sort | xargs
}

try_connect() { nvme connect -t tcp -a "$ADDRESS" -s 4420 -n "$NQN" --reconnect-delay=1 --ctrl-loss-tmo=-1 "$@"; }

connect() {
  must try_connect "$@"
  eventually has_disk
}

disconnect() {
  must nvme disconnect -n "$NQN"
  eventually prints controllers 0
}

accepted() {
  connect "$@"
  round_trip 1
  disconnect
}

refused() {
  if try_connect "$@"; then fail "connected with: $*"; fi
  eventually prints controllers 0
}

check_discovery() {
  nvme discover -t tcp -a "$ADDRESS" -s 4420 -o json > /run/found || fail "discovery"
  equal "the listed portal" "$(jq -r ".records[] | select(.subnqn == \"$NQN\") | .traddr, .trsvcid" /run/found | xargs)" "$ADDRESS 4420"
  if nvme discover -t tcp -a "$ADDRESS" -s 4420 --hostnqn $STRANGER | grep -F "$NQN"; then fail "a stranger sees the volume"; fi
  refused --hostnqn $STRANGER
}

# --- commands

check_identity() { # model uuid
  local path ids
  for path in /sys/class/nvme/*; do
    path=/dev/${path##*/}
    equal "the controller" "$(nvme id-ctrl "$path" -o json | jq -r '.mn, .subnqn' | xargs)" "$1 $NQN"
    ids=$(nvme ns-descs "$path" -n 1 | awk '$1 == "uuid" || $1 == "nguid" { gsub("-", ""); print $3 }' | xargs)
    equal "the identity at $path" "$ids" "$(echo "$2 $2" | tr -d -)"
  done
  equal "the number of controller ids" "$(sort -u /sys/class/nvme/*/cntlid | wc -l)" "$(controllers)"
  must has_disk
}

check_pages() { # MiB
  local page
  equal "the number of blocks" "$(nvme id-ns "$(disk)" -o json | jq .nsze)" $(($1 * MIB / 512))
  equal "the namespace list" "$(nvme list-ns "$(controller)" -o json | jq '.nsid_list[].nsid')" 1
  equal "the critical warning" "$(nvme smart-log "$(controller)" -o json | jq .critical_warning)" 0
  for page in error-log fw-log ana-log; do must nvme $page "$(controller)"; done
}

matches_pattern() { dd if="$(disk)" bs="$(stat -c %s /run/pattern)" count=1 iflag=direct status=none | cmp - /run/pattern; }
zero_pattern() { dd if=/dev/zero of=/run/pattern seek="$1" count="$2" conv=notrunc status=none; } # sector count

round_trip() { # MiB, in one system call
  head -c $(($1 * MIB)) /dev/urandom > /run/pattern
  must dd if=/run/pattern of="$(disk)" bs="$1M" oflag=direct conv=fsync status=none
  must matches_pattern
}

check_data() {
  round_trip 8
  must blkdiscard --force --offset $MIB --length $((2 * MIB)) "$(disk)"
  zero_pattern 2048 4096
  must matches_pattern
  # Not through the block layer, which would fall back to plain writes. Both ends are inside a 4 KiB block.
  must nvme write-zeroes "$(disk)" --start-block 8195 --block-count 999
  zero_pattern 8195 1000
  must matches_pattern
}

# --- a file system under load

files() { # seed option...
  local seed=$1
  shift
  fio --name=check --filename=/run/mnt/data --randseed="$seed" --thread --rw=randwrite --bsrange=4k-256k --size=16m --ioengine=libaio \
    --iodepth=8 --direct=1 --verify=crc32c --verify_fatal=1 --verify_state_save=0 --eta=never --output=/run/fio.log "$@"
}

load() {
  local seed=1 writer
  "$HERE/pauses" /run/mnt/pauses <> /run/ask 1<> /run/pause &
  writer=$!
  while true; do
    files $seed --do_verify=1 --fsync=64 || return 1
    [ ! -e /run/enough ] || break
    seed=$((seed + 1))
  done
  kill $writer
  wait $writer
  [ $? = 143 ] && umount /run/mnt && e2fsck -f -n "$(disk)" &&
    mount "$(disk)" /run/mnt && files $seed --verify_only && umount /run/mnt
}

has_written() {
  [ ! -s /run/verdict ] || { cat /run/load.log /run/fio.log; fail "the load has ended"; }
  dd if=/run/mnt/data bs=1M count=1 iflag=direct status=none | tr -d '\0' | grep -q .
}

start_load() {
  must mkfs.ext4 -q -F "$(disk)"
  must mount "$(disk)" /run/mnt
  files 0 --create_only=1 || { cat /run/fio.log; fail "fio cannot create its file"; }
  mkfifo /run/ask /run/pause
  { load; echo $? > /run/verdict; } > /run/load.log 2>&1 &
  eventually has_written
}

# In seconds, since the last call. It returns only once a write has completed.
longest_pause() {
  echo > /run/ask
  head -n 1 /run/pause
}

finish_load() {
  touch /run/enough
  eventually test -s /run/verdict
  cat /run/load.log /run/fio.log
  equal "the load's exit status" "$(cat /run/verdict)" 0
  if dmesg | grep -E "error, dev nvme|EXT4-fs (error|warning)|digest error|IDs don't match|Duplicate cntlid"; then
    fail "errors in dmesg"
  fi
}

reset() { must nvme reset "$(controller)"; }

take_growth() { # MiB; there is no rescan, so this needs the target's event
  eventually prints size $(($1 * MIB))
  must resize2fs "$(disk)"
}

# --- the harness's own client, against the kernel's target

NVMET=/sys/kernel/config/nvmet

start_nvmet() {
  local port subsystem="$NVMET/subsystems/$NQN"
  must insmod "$NVME_MODULES/nvmet.ko"
  must insmod "$NVME_MODULES/nvmet-tcp.ko"
  mount -t configfs configfs /sys/kernel/config
  truncate -s 64M /run/namespace
  mkdir -p "$subsystem/namespaces/1"
  echo 1 > "$subsystem/attr_allow_any_host"
  must modprobe -d /run/modules loop
  losetup --find --show /run/namespace > "$subsystem/namespaces/1/device_path"
  echo 1 > "$subsystem/namespaces/1/enable"
  for port in 4420 4421; do
    mkdir $NVMET/ports/$port
    echo tcp > $NVMET/ports/$port/addr_trtype
    echo ipv4 > $NVMET/ports/$port/addr_adrfam
    echo 127.0.0.1 > $NVMET/ports/$port/addr_traddr
    echo $port > $NVMET/ports/$port/addr_trsvcid
    open_port $port
  done
}

open_port() { ln -s "$NVMET/subsystems/$NQN" "$NVMET/ports/$1/subsystems/"; }
set_ana() { echo "$2" > "$NVMET/ports/$1/ana_groups/1/ana_state"; } # port state

tell_load() { echo "$1" >&3 && head -n 1 <&4 | jq -e "$2"; } # command filter
load_goes_on() { eventually tell_load stats ".ops > $(tell_load stats .ops) + 300"; }

check_own_client() {
  local url="nvme://127.0.0.1:4420,127.0.0.1:4421/$NQN"
  set_ana 4420 inaccessible
  rm -f /run/commands /run/reports
  mkfifo /run/commands /run/reports
  # The page cache is not atomic within a sector.
  "$HERE/checkload" --url "$url" --span 8M --depth 16 --allow-torn < /run/commands > /run/reports &
  exec 3> /run/commands 4< /run/reports
  head -n 1 <&4
  load_goes_on
  set_ana 4421 inaccessible
  eventually tell_load stats '.gap_since_mark_ms > 500'
  set_ana 4420 optimized
  load_goes_on
  rm "$NVMET/ports/4420/subsystems/$NQN"
  open_port 4420
  load_goes_on
  must tell_load pause .ok
  must tell_load verify-all .ok
  must tell_load quit '., .ok and .logins >= 3 and .reissued > 0'
  # More commands than a queue has entries, and then two sessions.
  must "$HERE/iobench" --url "$url" --span 8M --rw randrw --depth 200 --ops 1000 --sync each
  must "$HERE/iobench" --url "$url" --url "$url" --span 8M --rw randrw --bs 1M --depth 8 --ops 32
}

# --- the run

dmesg -n 1 # The console carries the responses to the test.
mkdir -p /etc/nvme
echo "$HOST_NQN" > /etc/nvme/hostnqn
must modprobe -d /run/modules -a t10-pi dh_generic configfs
for module in common core fabrics tcp; do must insmod "$NVME_MODULES/nvme-$module.ko"; done
answer_the_test &
# Beside the test's calls, so that it also works if one of them hangs.
until [ -e "$HERE/end" ]; do sleep 0.5; done
dmesg | tail -n 20
tail -n 4 /run/answer /run/load.log /run/fio.log
cat /sys/block/nvme*/stat
ls -l /run/mnt
ps -L --deselect --ppid 2 -o pid,etime,time,stat,comm
for pid in $(pidof fio); do cat "/proc/$pid"/task/*/syscall; done
