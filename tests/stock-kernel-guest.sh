#!/usr/bin/env bash
# The first process of the guest of stock-kernel.sh. Each side creates a file in the share when it has finished a step.
set -euxo pipefail
export PATH=/usr/sbin:/usr/bin:/sbin:/bin
readonly WORK=$1 HOST=10.0.2.2 NAME=2016-09.com.openebs.cstor VOLUMES=(iscsi nvme)

mount -t proc proc /proc
mount -t sysfs sysfs /sys
mount -t devtmpfs devtmpfs /dev
for directory in /run /etc/iscsi /etc/nvme; do mount -t tmpfs tmpfs $directory; done
mkdir -p /run/lock/iscsi /run/{iscsi,nvme}
modprobe -d "$WORK/kernel/files" -a virtio_net iscsi_tcp sd_mod nvme-tcp ext4 crc32c_generic || true
ip link set lo up
ip address add 10.0.2.15/24 dev eth0
ip link set eth0 up
echo "InitiatorName=iqn.2016-09.io.ballast.tests:guest" >/etc/iscsi/initiatorname.iscsi
echo 'node.session.timeo.replacement_timeout = 45' >/etc/iscsi/iscsid.conf
cat /proc/sys/kernel/random/uuid >/etc/nvme/hostid
echo "nqn.2014-08.org.nvmexpress:uuid:$(</etc/nvme/hostid)" >/etc/nvme/hostnqn
iscsid
iscsiadm -m node -o new -T iqn.$NAME:iscsi -p $HOST

until_exists() { { set +x; until compgen -G "$1"; do sleep 0.2; done; set -x; } 2>/dev/null; } # pattern
disk() { if [ "$1" = iscsi ]; then until_exists '/dev/sd?'; else until_exists '/dev/nvme*n[0-9]'; fi; } # volume
attach() {
  iscsiadm -m node --login
  nvme connect -t tcp -a $HOST -s 4420 -n nqn.$NAME:nvme --reconnect-delay 1 --ctrl-loss-tmo -1
}

attach
for volume in "${VOLUMES[@]}"; do
  mkfs.ext4 -q "$(disk "$volume")"
  mount "$(disk "$volume")" "/run/$volume"
  fsfreeze -f "/run/$volume"
done
touch "$WORK/share/frozen"
until_exists "$WORK/share/snapshots"
for volume in "${VOLUMES[@]}"; do
  fsfreeze -u "/run/$volume"
  for number in 1 2 3 4; do mkdir "/run/$volume/$number" && seq 9999 >"/run/$volume/$number/file"; done
  sync -f "/run/$volume"
done
ip link set eth0 down
touch "$WORK/share/cut-off"
until_exists "$WORK/share/reverted"
ip link set eth0 up

# The old mounts cannot write.
for volume in "${VOLUMES[@]}"; do
  if dd if=/dev/zero of="/run/$volume/late" bs=64k count=1 conv=fsync; then exit 1; fi
  umount "/run/$volume"
done
# New attachments work without an administrator, and show the snapshots.
iscsiadm -m node --logout || true
nvme disconnect -n nqn.$NAME:nvme
attach
for volume in "${VOLUMES[@]}"; do
  e2fsck -f -n "$(disk "$volume")"
  mount "$(disk "$volume")" "/run/$volume"
  [ "$(ls "/run/$volume")" = lost+found ]
  dd if=/dev/zero of="/run/$volume/new" bs=64k count=1 conv=fsync
done
touch "$WORK/share/passed"
sleep infinity
