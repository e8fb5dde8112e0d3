#!/usr/bin/env bash
# Boots the newest kernel of a Debian release in QEMU, and has its iSCSI and NVMe/TCP initiators miss a revert.
#
#   tests/stock-kernel.sh SUITE [PROGRAM]      for example bookworm or trixie-backports; default: target/debug/ballast
#
# It needs root and the tools of `scripts/install-tools.sh --for system` and `--for migration`. The guest's root is this
# machine's, read-only. It runs stock-kernel-guest.sh, and reaches only the loopback of this test's network namespace.
set -euo pipefail
root=$(cd "$(dirname "$0")/.." && pwd)
suite=${1:?give a Debian suite, such as bookworm}
program=$(realpath -e "${2:-${CARGO_TARGET_DIR:-$root/target}/debug/ballast}")

fetch_kernel() { # directory
  local mirror apt package
  # shellcheck disable=SC2016
  mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | sed -n 1p)
  mkdir -p "$1/lists/partial" "$1/none"
  echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror $suite main" >"$1/sources.list"
  apt=(-o "Dir::Etc::sourcelist=$1/sources.list" -o "Dir::Etc::sourceparts=$1/none" -o "Dir::State::lists=$1/lists"
    -o "Dir::Cache=$1" -o Dir::State::status=/dev/null -o APT::Sandbox::User=root)
  apt-get -qq "${apt[@]}" update
  # Recent releases split the image and the modules into packages of their own.
  for package in $(apt-cache "${apt[@]}" depends --recurse --important linux-image-amd64 | grep -E '^linux-(image|binary|modules)-[0-9]'); do
    (cd "$1" && apt-get -qq "${apt[@]}" download "$package" && dpkg-deb --extract "$package"_*.deb files)
  done
  [ -d "$1/files/lib" ] || ln -s usr/lib "$1/files/lib"
}

if [ -z "${STOCK_KERNEL_WORK:-}" ]; then
  STOCK_KERNEL_WORK=$(mktemp -d "${TMPDIR:-/tmp}/ballast-stock-kernel.XXXXXX")
  export STOCK_KERNEL_WORK
  trap 'rm -rf "$STOCK_KERNEL_WORK"' EXIT
  trap 'exit 130' INT TERM
  fetch_kernel "$STOCK_KERNEL_WORK/kernel"
  unshare --net --pid --fork --kill-child --mount-proc timeout 1200 "$0" "$@"
  exit
fi

# From here on, every process ends with this one.
work=$STOCK_KERNEL_WORK kernel=$STOCK_KERNEL_WORK/kernel/files
version=$(basename "$kernel"/lib/modules/*)
export BALLAST_DATA_DIR=$work/data
ip link set lo up
depmod -b "$kernel" "$version"

# The initial RAM disk only mounts the two shares.
mkdir -p "$work"/initrd/{modules,host} "$work/share"
cp "$(command -v busybox)" "$work/initrd/"
number=10
for module in $(modprobe -d "$kernel" -S "$version" --show-depends -a virtio_pci 9pnet_virtio 9p | awk '$1 == "insmod" && !seen[$2]++ { print $2 }'); do
  number=$((number + 1))
  xzcat -f "$module" >"$work/initrd/modules/$number.ko"
done
cat >"$work/initrd/init" <<INIT
#!/busybox sh
for module in /modules/*; do /busybox insmod \$module; done
/busybox mount -t 9p -o trans=virtio,ro,cache=loose,msize=262144 host /host
/busybox mount -t 9p -o trans=virtio share "/host$work/share"
exec /busybox chroot /host /bin/bash "$root/tests/stock-kernel-guest.sh" "$work"
INIT
chmod +x "$work/initrd/init"
(cd "$work/initrd" && find . | busybox cpio -o -H newc 2>/dev/null) >"$work/initrd.cpio"

until_true() { until "$@" >/dev/null 2>&1; do kill -0 "${guest:-$$}"; sleep 0.2; done; }
has_hosts() { "$program" status -o json | jq -e --arg state "$1" 'all(.volumes[]; any(.hosts[]; .state == $state))'; } # state
start() {
  "$program" up "$@" >>"$work/up.log" 2>&1 &
  up=$!
  until_true "$program" status --check
}
reached() { until_true test -e "$work/share/$1"; } # step of the guest
report() {
  if [ "$1" = 0 ]; then echo "test Linux $version ... ok"; echo "test result: ok. 1 passed; 0 failed; 0 ignored"; return; fi
  sed "/Kernel panic/q" "$work/console.log" | tail -n 40
  tail -n 10 "$work/up.log"
  echo "test Linux $version ... FAILED"
  echo "test result: FAILED. 0 passed; 1 failed; 0 ignored"
}
trap 'report $?' EXIT
trap 'exit 1' TERM

start --pools 1 --pool-size 512Mi --cache 16Mi --portal 127.0.0.1:3260 --nvme-portal 127.0.0.1:4420 --volume iscsi=32Mi
"$program" volume create nvme 32Mi --protocol nvme >/dev/null
qemu-system-x86_64 -m 768 -smp 2 -display none -no-reboot -serial "file:$work/console.log" -initrd "$work/initrd.cpio" \
  -kernel "$(find "$kernel/" -type f -name 'vmlinuz*' | head -n 1)" -append 'console=ttyS0 panic=-1 quiet' -nic user,model=virtio-net-pci \
  -virtfs local,path=/,mount_tag=host,security_model=none,readonly=on,multidevs=remap \
  -virtfs "local,path=$work/share,mount_tag=share,security_model=none" &
guest=$!

reached frozen
for volume in iscsi nvme; do "$program" volume snapshot create $volume empty >/dev/null; done
touch "$work/share/snapshots"
reached cut-off
# A restart ends the sessions sooner than their timeouts do.
kill "$up"
wait "$up"
start
until_true has_hosts absent
for volume in iscsi nvme; do "$program" volume revert $volume --snapshot empty >/dev/null; done
until_true has_hosts refused
touch "$work/share/reverted"
reached passed
