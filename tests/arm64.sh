#!/usr/bin/env bash
# Runs the arm64 build under qemu-user on an x86-64 machine: `ballast up`, pools that move between the
# architectures, and the tools in the image. It needs a release build, so CI does not run it.
#
#   tests/arm64.sh [--arm64 PROGRAM] [--amd64 PROGRAM]
#
# A program that is not given is built, after `scripts/install-tools.sh --for arm64`. The arm64 one
# must be static. The test runs in its own user, mount, PID and network namespaces. It registers qemu
# only there, which needs Linux 6.7 or newer; on older kernels, install qemu-user-binfmt.
set -euo pipefail
root=$(cd "$(dirname "$0")/.." && pwd)
export PATH=$PATH:${CARGO_HOME:-$HOME/.cargo}/bin:$root/target/tools:/usr/sbin:/sbin
readonly NAMESPACES=(unshare --user --map-root-user --mount --net --pid --fork --kill-child --mount-proc)
readonly VOLUMES=iscsi://127.0.0.1:3260/iqn.2016-09.com.openebs.cstor

die() { echo "FAILED: $*" >&2; exit 1; }
skip() { echo "SKIPPED: $*"; exit 0; }

register_qemu() {
  # The ELF identification, and e_machine 183.
  local magic='\x7fELF\x02\x01\x01\x00\x00\x00\x00\x00\x00\x00\x00\x00\x02\x00\xb7\x00'
  local mask='\xff\xff\xff\xff\xff\xff\xff\x00\xff\xff\xff\xff\xff\xff\xff\xff\xfe\xff\xff\xff'
  mkdir binfmt
  mount -t binfmt_misc binfmt_misc binfmt 2>/dev/null || return 0
  printf '%s' ":arm64:M::$magic:$mask:$(command -v qemu-aarch64):" >binfmt/register
}

healthy() { # count: of volumes
  local deadline=$((SECONDS + 300))
  until [ "$("$amd64" volume list 2>/dev/null | grep -c Healthy)" = "$1" ]; do
    if ! kill -0 "$up" || [ $SECONDS -gt $deadline ]; then die "not $1 healthy volumes: $(cat up.log)"; fi
    sleep 1
  done
}
start() { # program volumes
  "$1" up --pool-size 2Gi >up.log 2>&1 &
  up=$!
  healthy "$2"
}
stop() { kill "$up" && wait "$up"; }
processes() { "$amd64" status --output json | jq -r '.processes[].pid'; }
# Leaves journals to replay. The supervisor is stopped first, so that it restarts nothing.
crash() {
  local pids
  mapfile -t pids < <(processes)
  kill -STOP "$up"
  kill -KILL "${pids[@]}" "$up"
  wait "$up" 2>/dev/null || true
}
# Header digests make the target compute CRC-32C, as the pools do for every block.
target_of() { echo "driver=iscsi,transport=tcp,portal=127.0.0.1:3260,target=${VOLUMES##*/}:$1,lun=0,header-digest=crc32c"; }
write() { timeout 300 qemu-img convert -n -f raw --target-image-opts "$2" "$(target_of "$1")"; } # volume file
holds() { # volume file: the file's bytes, then zeroes
  timeout 300 qemu-img compare -q --image-opts "driver=file,filename=$2" "$(target_of "$1")" || die "$1 differs from $2"
}

# The writer creates the pools, the reader continues with them, and the writer gets them back.
exchange() { # name writer reader
  mkdir "$1"
  cd "$1"
  head -c 16M /dev/urandom >first
  head -c 16M /dev/urandom >second
  start "$2" 1
  write demo first
  holds demo first
  "$2" volume snapshot create demo first >/dev/null
  stop

  start "$3" 1
  holds demo first
  write demo second
  "$3" volume clone demo first copy >/dev/null
  healthy 2
  holds copy first
  crash

  start "$2" 2
  holds demo second
  holds copy first
  "$2" volume verify demo >/dev/null
  stop
  cd ..
  echo "ok $1"
}

children_are_emulated() {
  local pid count=0
  mkdir children
  cd children
  start "$arm64" 1
  for pid in $(processes); do
    [[ $(readlink "/proc/$pid/exe") == *qemu* ]] || die "process $pid does not run under qemu"
    count=$((count + 1))
  done
  [ $count = 4 ] || die "$count processes instead of three pools and a target"
  stop
  cd ..
  echo "ok the pools and the target run under qemu"
}

# qemu prefers the image's libraries, and this machine has no others for arm64.
image_tools_work() {
  local layer tool
  mkdir image rootfs
  tar --extract --directory image --file package/*-linux-arm64-image.tar
  [ "$(jq -r '.manifests[0].platform.architecture' image/index.json)" = arm64 ] || die "the image is not for arm64"
  layer=$(jq -r '.[0].Layers[0]' image/manifest.json)
  tar --extract --directory rootfs --file "image/$layer"
  in_image() { QEMU_LD_PREFIX=$PWD/rootfs "rootfs/usr/sbin/$1" "${@:2}"; }
  for tool in ext4 xfs; do
    truncate --size 1G $tool.img
    in_image mkfs.$tool -q $tool.img
    [ "$(in_image blkid -p -s TYPE -o value $tool.img)" = $tool ] || die "mkfs.$tool has made no file system"
  done
  in_image e2fsck -fn ext4.img >/dev/null 2>&1
  for tool in cryptsetup losetup smartctl xfs_growfs; do in_image $tool -V >/dev/null; done
  echo "ok the image's tools"
}

if [ "${1:-}" = --inside ]; then
  amd64=$2 arm64=$(echo "$PWD"/ballast-*-linux-arm64/bin/ballast)
  ip link set lo up
  register_qemu
  qemu-aarch64 "$arm64" --version >/dev/null
  "$arm64" --version >/dev/null 2>&1 || skip "this kernel has no binfmt_misc for user namespaces; install qemu-user-binfmt"
  image_tools_work
  # ARMv8.0, without the later atomic instructions.
  export QEMU_CPU=cortex-a53
  children_are_emulated
  exchange amd64-to-arm64 "$amd64" "$arm64"
  # qemu 7 reports this page size to the program. Later versions may ignore it.
  QEMU_CPU=neoverse-n1 QEMU_PAGESIZE=65536 exchange arm64-to-amd64 "$arm64" "$amd64"
  exit
fi

arm64='' amd64=''
while [ $# -gt 0 ]; do
  case $1 in
    --arm64) arm64=$(realpath -e "${2:?--arm64 needs a path}"); shift 2 ;;
    --amd64) amd64=$(realpath -e "${2:?--amd64 needs a path}"); shift 2 ;;
    *) sed -n '2,9s/^# \{0,1\}//p' "$0" >&2; exit 2 ;;
  esac
done
[ "$(uname -m)" = x86_64 ] || skip "this is not an x86-64 machine"
"${NAMESPACES[@]}" true || skip "user namespaces are not allowed"
"$root/scripts/install-tools.sh" --for arm64
# scripts/install-tools.sh unpacks this copy if the installed qemu has no iSCSI driver.
qemu=$root/target/tools/qemu/usr
if [ -d "$qemu" ]; then
  QEMU_MODULE_DIR=$(echo "$qemu"/lib/*/qemu)
  export QEMU_MODULE_DIR PATH=$qemu/bin:$PATH
fi
if [ -z "$amd64" ]; then
  # --examples selects the same features as the tests do, so nothing is built twice.
  (cd "$root" && cargo build --locked --package ballast --bins --examples)
  amd64=$(cd "$root" && realpath "${CARGO_TARGET_DIR:-target}/debug/ballast")
fi

work=$(mktemp -d "${TMPDIR:-/tmp}/ballast-arm64.XXXXXX")
trap 'rm -rf "$work"' EXIT
trap 'exit 130' INT TERM
"$root/scripts/package.sh" --arch arm64 ${arm64:+--binary "$arm64"} --output "$work/package" >/dev/null
cd "$work"
tar --extract --file package/*-linux-arm64.tar.gz
"${NAMESPACES[@]}" "$root/tests/arm64.sh" --inside "$amd64"
