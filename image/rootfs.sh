#!/usr/bin/env bash
# Assembles the image's root: ballast, the programs that it runs, and their libraries.
#
#   image/rootfs.sh [--nfs] BINARY DIRECTORY [SYSROOT]
# With --nfs, it is the root of the NFS image, which has nfs-ganesha instead of the other programs.
# Tools and libraries are copied from SYSROOT (default: /), which must have BINARY's architecture.
set -euo pipefail
export LC_ALL=C
umask 022

readonly TOOLS=(blkid cryptsetup dmsetup dumpe2fs e2fsck fsfreeze fstrim losetup mkfs.ext4 mkfs.xfs resize2fs smartctl tar xfs_growfs)
readonly CA_BUNDLE=/etc/ssl/certs/ca-certificates.crt

nfs=''
if [ "${1:-}" = --nfs ]; then nfs=1; shift; fi
if [ $# -lt 2 ] || [ $# -gt 3 ]; then
  sed -n '2,6s/^# \{0,1\}//p' "$0" >&2
  exit 2
fi
binary=$1 root=$2 sysroot=${3:-}
sysroot=${sysroot%/}
copied=()

die() { echo "rootfs.sh: $*" >&2; exit 1; }
machine_of() { readelf --file-header "$1" | sed -n 's/^ *Machine: *//p'; }

# Prints the path, relative to the sysroot, of the first match.
locate() { # name directory...
  local directory
  for directory in "${@:2}"; do
    if [ -e "$sysroot$directory/$1" ]; then echo "$directory/$1"; return; fi
  done
  return 1
}

copy() { # path in the sysroot, path in the image
  [ ! -e "$root$2" ] || return 0
  [ "$(machine_of "$sysroot$1")" = "$machine" ] ||
    die "$sysroot$1 is not built for $machine; pass a sysroot of that architecture (image/README.md)"
  install -D -m 755 "$sysroot$1" "$root$2"
  copied+=("$1")
  copy_libraries "$root$2"
}

# Uses readelf because ldd cannot inspect programs of another architecture.
copy_libraries() { # ELF file
  local loader name path
  loader=$(readelf --program-headers "$1" | sed -n 's/.*program interpreter: \(.*\)]/\1/p')
  for name in $(readelf --dynamic "$1" | sed -n 's/.*(NEEDED).*\[\(.*\)]/\1/p') $loader; do
    path=$(locate "${name##*/}" {/usr,}/lib/"$triplet" {/usr,}/lib64 {/usr,}/lib /usr/lib/ganesha) ||
      die "$name, which ${1##*/} needs, is not in $sysroot/"
    if [ "$name" = "$loader" ]; then copy "$path" "$loader"; else copy "$path" "$path"; fi
  done
}

# Searches the program for an option's name, because it may be of another architecture.
require_option() { # tool option release
  grep -qaF "$2" "$root/usr/sbin/$1" ||
    die "$1 in $sysroot/ lacks the option $2, so the image could not format volumes." \
      "Use $3 or newer, or build with the Containerfile (image/README.md)"
}

# Ships each Debian package's licence, and its version where vulnerability scanners look for it.
record_packages() {
  local query=(dpkg-query --admindir="$sysroot/var/lib/dpkg") packages package name
  # With a merged /usr, dpkg knows only one of the two paths of each file.
  packages=$("${query[@]}" --search "${copied[@]}" "${copied[@]#/usr}" 2>/dev/null |
    sed -n 's/^\([^ ]*\): .*/\1/p' | sort -u) || true
  if [ -z "$packages" ]; then
    echo "rootfs.sh: no dpkg database in $sysroot/; the image will not include the tools' licences" >&2
    return
  fi
  mkdir -p "$root/var/lib/dpkg/status.d" "$root/usr/share"
  cp -r "$sysroot/usr/share/common-licenses" "$root/usr/share/"
  install -D -m 644 "$sysroot/usr/lib/os-release" "$root/etc/os-release"
  for package in $packages; do
    name=${package%:*}
    "${query[@]}" --status "$package" >"$root/var/lib/dpkg/status.d/$name"
    if [ -e "$sysroot/usr/share/doc/$name/copyright" ]; then
      install -D -m 644 {"$sysroot","$root"}"/usr/share/doc/$name/copyright"
    fi
  done
}

machine=$(machine_of "$binary")
case $machine in
  *X86-64) triplet=x86_64-linux-gnu ;;
  AArch64) triplet=aarch64-linux-gnu ;;
  *) die "$binary is not an x86-64 or AArch64 program" ;;
esac

install -D -m 755 "$binary" "$root/usr/local/bin/ballast"
copy_libraries "$binary"
if [ -n "$nfs" ]; then
  [ -e "$sysroot/usr/bin/ganesha.nfsd" ] || die "nfs-ganesha is not in $sysroot/; see image/README.md"
  copy /usr/bin/ganesha.nfsd /usr/sbin/ganesha.nfsd
  # Loaded at run time: the file system back end, and what glibc needs to cancel a thread.
  for name in ganesha/libfsalvfs.so libgcc_s.so.1; do
    path=$(locate $name {/usr,}/lib/"$triplet") || die "$name is not in $sysroot/; see image/README.md"
    copy "$path" "$path"
  done
  install -D -m 644 "$sysroot/etc/netconfig" "$root/etc/netconfig"
  ln -sfn /proc/self/mounts "$root/etc/mtab"
  record_packages
  exit
fi
for tool in "${TOOLS[@]}"; do
  path=$(locate "$tool" {/usr,}/sbin {/usr,}/bin) ||
    die "$tool is not in $sysroot/; install the packages listed in image/README.md"
  copy "$path" "/usr/sbin/$tool"
done
# The newest options that crates/csi/src/node/linux/file_system.rs always passes.
require_option mkfs.ext4 assume_storage_prezeroed "e2fsprogs 1.47"
require_option mkfs.xfs nrext64 "xfsprogs 5.19"
install -D -m 644 "$(dirname "$0")/mke2fs.conf" "$root/etc/mke2fs.conf"
# Backups verify HTTPS endpoints with these.
[ -s "$sysroot$CA_BUNDLE" ] || die "$sysroot$CA_BUNDLE is missing; install ca-certificates"
install -D -m 644 "$sysroot$CA_BUNDLE" "$root$CA_BUNDLE"
copied+=(/usr/share/ca-certificates)
# e2fsprogs and xfsprogs read this to find out whether a device is mounted.
ln -sfn /proc/self/mounts "$root/etc/mtab"
record_packages
