#!/usr/bin/env bash
# Builds the NVMe modules that Debian's User-Mode Linux lacks, and prints their directory.
#
#   scripts/uml-nvme.sh             builds them from Debian's kernel source, unless they are cached
#   scripts/uml-nvme.sh --cached    fails instead of building
#
# With NVME_AUTH=no, the host cannot authenticate, like that of Debian 12's own kernel.
# In the guest, run `modprobe -a t10-pi dh_generic configfs`, and then insmod nvme-common.ko, nvme-core.ko,
# nvme-fabrics.ko and nvme-tcp.ko, in this order. nvmet.ko and nvmet-tcp.ko are the kernel's own target.
set -euo pipefail
shopt -s inherit_errexit

readonly CACHE=${XDG_CACHE_HOME:-$HOME/.cache}/ballast-uml-nvme
if [ "${NVME_AUTH:-yes}" = no ]; then readonly AUTH=-d; else readonly AUTH=-e; fi
readonly OPTIONS=(-m NVME_TCP -e NVME_MULTIPATH "$AUTH" NVME_AUTH -m NVME_TARGET -m NVME_TARGET_TCP -e NVME_TARGET_AUTH)
# Modules need the compiler that built their kernel.
readonly COMPILER=gcc-12
readonly MODULES=(common/nvme-common.ko host/nvme-{core,fabrics,tcp}.ko target/nvmet{,-tcp}.ko)
# What `modules_prepare` and the modules read. The whole tree takes over a gigabyte.
readonly SOURCES=('*Kconfig*' Makefile Kbuild arch/um arch/x86 drivers/nvme include kernel scripts security/selinux/include
  tools/include)

die() { echo "uml-nvme: $*" >&2; exit 1; }

case $* in
  '' | --cached) ;;
  *) sed -n '2,9s/^# \{0,1\}//p' "$0" >&2; exit 2 ;;
esac

# The source must be exactly that of the kernel. Built-Using has the form "linux (= 6.1.176-1)".
package=$(dpkg-query -W -f '${Version} ${Built-Using}' user-mode-linux 2>/dev/null || true)
[[ $package =~ linux\ \(=\ (([0-9]+\.[0-9]+)[^\)]*)\) ]] || die "user-mode-linux is not installed (scripts/install-tools.sh)"
version=${BASH_REMATCH[1]} source=linux-source-${BASH_REMATCH[2]}
directory=$CACHE/$version-$(sha256sum <<<"$package ${OPTIONS[*]} ${MODULES[*]}" | cut -c 1-12)

build() {
  local program make=(make ARCH=um "CC=$COMPILER" "HOSTCC=$COMPILER")
  for program in make $COMPILER flex bison bc xz; do
    command -v "$program" >/dev/null || die "$program is not installed (scripts/install-tools.sh)"
  done
  echo "uml-nvme: building the NVMe modules of Linux $version"
  rm -rf "$CACHE/build"
  trap 'rm -rf "$CACHE/build"' EXIT
  mkdir -p "$CACHE/build/modules"
  cd "$CACHE/build"
  # Container images leave out /usr/share/doc, so the configuration comes from the package.
  apt-get download -qq -o APT::Sandbox::User="$(id -un)" "$source=$version" "user-mode-linux=${package%% *}" ||
    die "cannot download $source $version; run apt-get update, and upgrade user-mode-linux"
  dpkg-deb --fsys-tarfile "$source"_*.deb | tar -xO "./usr/src/$source.tar.xz" | tar -xJ --wildcards "${SOURCES[@]/#/$source/}"
  dpkg-deb --fsys-tarfile user-mode-linux_*.deb | tar -xO ./usr/share/doc/user-mode-linux/config.gz | gunzip >"$source/.config"
  cd "$source"
  scripts/config "${OPTIONS[@]}"
  # Without the kernel's Module.symvers, modpost takes each of its symbols for undefined.
  { "${make[@]}" olddefconfig modules_prepare && "${make[@]}" -j"$(nproc)" M=drivers/nvme KBUILD_MODPOST_WARN=1 modules; } \
    >../log 2>&1 || { tail -n 30 ../log; die "the build failed"; }
  cp "${MODULES[@]/#/drivers/nvme/}" ../modules
  mv ../modules "$directory"
}

if [ ! -d "$directory" ]; then
  [ $# = 0 ] || die "the NVMe modules are not built (scripts/uml-nvme.sh)"
  mkdir -p "$CACHE"
  exec 9>"$CACHE/lock"
  flock --wait 3600 9 || die "another build has not ended"
  [ -d "$directory" ] || build >&2
fi
echo "$directory"
