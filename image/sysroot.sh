#!/usr/bin/env bash
# Unpacks the Debian packages that image/rootfs.sh copies from, for any architecture.
#
#   image/sysroot.sh [--nfs] amd64|arm64 DIRECTORY
#
# It uses this machine's apt sources with its own package lists. It installs nothing, runs no
# package scripts and needs no root. DIRECTORY must be empty or missing.
set -euo pipefail
export LC_ALL=C
umask 022

readonly PACKAGES=(base-files ca-certificates cryptsetup-bin dmsetup e2fsprogs mount smartmontools tar util-linux xfsprogs)

die() { echo "sysroot.sh: $*" >&2; exit 1; }

packages=("${PACKAGES[@]}")
if [ "${1:-}" = --nfs ]; then packages=(base-files nfs-ganesha nfs-ganesha-vfs ca-certificates); shift; fi
if [ $# != 2 ] || [[ ! $1 =~ ^(amd64|arm64)$ ]]; then
  sed -n '2,7s/^# \{0,1\}//p' "$0" >&2
  exit 2
fi
architecture=$1 root=$2
command -v apt-get >/dev/null || die "apt-get is needed; elsewhere, pass --sysroot or use the Containerfile"
mkdir -p "$root"
[ -z "$(ls -A "$root")" ] || die "$root is not empty"

work=$(mktemp -d "${TMPDIR:-/tmp}/ballast-sysroot.XXXXXX")
trap 'rm -rf "$work"' EXIT
mkdir -p "$work"/{lists,cache/archives}/partial
: >"$work/status"
# Read after apt.conf.d, whose hooks would act on this machine's own cache.
cat >"$work/apt.conf" <<CONF
#clear APT::Architectures;
#clear APT::Update::Pre-Invoke;
#clear APT::Update::Post-Invoke;
#clear APT::Update::Post-Invoke-Success;
APT::Architecture "$architecture";
APT::Architectures { "$architecture"; };
APT::Install-Recommends "false";
APT::Sandbox::User "$(id -un)";
Acquire::Languages "none";
Dir::Cache "$work/cache";
Dir::State "$work";
Dir::State::Lists "$work/lists";
Dir::State::Status "$work/status";
CONF
apt() { apt-get -qq --config-file "$work/apt.conf" "$@" >&2; }

# A third-party source may lack this architecture. The download shows whether that matters.
apt update || true
apt install --download-only --yes "${packages[@]}" ||
  die "this machine's apt sources have no $architecture packages; pass --sysroot (image/README.md)"

# rootfs.sh reads each file's package and version from this database.
database=$root/var/lib/dpkg
mkdir -p "$database/info"
echo 1 >"$database/info/format"
for package in "$work"/cache/archives/*.deb; do
  name=$(dpkg-deb --field "$package" Package)
  [ "$(dpkg-deb --field "$package" Multi-Arch)" != same ] || name+=:$architecture
  dpkg-deb --fsys-tarfile "$package" |
    tar --extract --verbose --no-same-owner --keep-directory-symlink --directory "$root" |
    sed 's|^\./$|/.|; s|^\./|/|; s|/$||' >"$database/info/$name.list"
  { dpkg-deb --field "$package"; printf 'Status: install ok installed\n\n'; } >>"$database/status"
done

# The result of update-ca-certificates.
mkdir -p "$root/etc/ssl/certs"
awk 1 "$root"/usr/share/ca-certificates/mozilla/*.crt >"$root/etc/ssl/certs/ca-certificates.crt"
