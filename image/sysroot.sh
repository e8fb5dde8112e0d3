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
# Linux 6.19 needs nfs-ganesha 9.11 or newer, which Debian has only in this release's backports.
readonly NFS_RELEASE=trixie

die() { echo "sysroot.sh: $*" >&2; exit 1; }

packages=("${PACKAGES[@]}")
nfs=''
if [ "${1:-}" = --nfs ]; then nfs=1 packages=(base-files nfs-ganesha nfs-ganesha-vfs ca-certificates); shift; fi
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

# Prints an apt source on the mirror that this machine uses for the archive.
source_line() { # archive-label suite
  local mirror
  # shellcheck disable=SC2016 # apt expands it
  mirror=$(apt-get --config-file "$work/apt.conf" indextargets --format '$(REPO_URI)' "Label: $1" | sed -n 1p)
  [ -n "$mirror" ] || die "this machine's apt sources have no $1 mirror; use the Containerfile (image/README.md)"
  echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror $2 main"
}

# A third-party source may lack this architecture. The download shows whether that matters.
apt update || true
if [ -n "$nfs" ]; then
  {
    source_line Debian $NFS_RELEASE
    source_line Debian $NFS_RELEASE-backports
    source_line Debian-Security $NFS_RELEASE-security
  } >"$work/sources.list"
  cat >>"$work/apt.conf" <<CONF
Dir::Etc::SourceList "$work/sources.list";
Dir::Etc::SourceParts "-";
APT::Default-Release "$NFS_RELEASE-backports";
CONF
  apt update || die "cannot read Debian $NFS_RELEASE; is debian-archive-keyring up to date?"
fi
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
