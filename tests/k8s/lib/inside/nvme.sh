#!/usr/bin/env bash
# Loads the NVMe/TCP initiator into a User-Mode Linux guest.
set -euo pipefail

/run/modprobe -a t10-pi dh_generic hmac sha256 crc32c
for module in common core fabrics tcp; do
  [ -d /sys/module/nvme_$module ] || insmod /run/ballast-k8s/bin/nvme-$module.ko
done
