#!/usr/bin/env bash
# Builds the files of a release: the archive, the container image, the chart and their checksums.
#
#   scripts/package.sh [--arch amd64|arm64] [--output DIRECTORY] [--tag NAME:TAG] [--binary PROGRAM]
#                      [--sysroot ROOT] [--with-nfs]
#
# DIRECTORY defaults to target/package, and the tag to ballast:VERSION. The packaged chart uses that
# image by default. PROGRAM must be statically linked; without it, image/static.sh builds one.
# The architecture defaults to PROGRAM's, or this machine's. ROOT is passed to image/build.sh.
# --with-nfs adds the image of the NFS servers, whose packages it downloads.
set -euo pipefail
root=$(cd "$(dirname "$0")/.." && pwd)
export LC_ALL=C PATH=$PATH:${CARGO_HOME:-$HOME/.cargo}/bin:$root/target/tools
umask 022

die() { echo "package.sh: $*" >&2; exit 2; }

version=$("$root/scripts/version.sh")
output=$root/target/package tag=ballast:$version binary='' wanted='' sysroot='' nfs=''
while [ $# -gt 0 ]; do
  case $1 in
    --output) output=${2:?--output needs a directory}; shift 2 ;;
    --tag) tag=${2:?--tag needs NAME:TAG}; shift 2 ;;
    --binary) binary=${2:?--binary needs a path}; shift 2 ;;
    --with-nfs) nfs=1; shift ;;
    --arch) wanted=${2:?--arch needs amd64 or arm64}; shift 2 ;;
    --sysroot) sysroot=${2:?--sysroot needs a directory}; shift 2 ;;
    -h | --help) sed -n '2,10s/^# \{0,1\}//p' "$0"; exit 0 ;;
    *) die "unknown argument: $1 (try --help)" ;;
  esac
done
[[ $tag =~ ^[a-z0-9][a-z0-9._:/-]*:[A-Za-z0-9_][A-Za-z0-9._-]*$ ]] || die "--tag must be NAME:TAG, not '$tag'"
[[ $wanted =~ ^(amd64|arm64)?$ ]] || die "--arch must be amd64 or arm64, not '$wanted'"
grep -qxF "appVersion: $version" "$root/charts/ballast/Chart.yaml" ||
  die "appVersion in charts/ballast/Chart.yaml is not $version, the version in Cargo.toml"

if [ -z "$binary" ]; then
  "$root/scripts/install-tools.sh" --for package ${wanted:+--arch "$wanted"} >&2
  binary=$(cd "$root" && program=$(image/static.sh "$wanted") && realpath "$program")
fi
command -v helm >/dev/null || die "helm is not installed; run scripts/install-tools.sh --for package"
case $(readelf --file-header "$binary" | sed -n 's/^ *Machine: *//p') in
  *X86-64) architecture=amd64 ;;
  AArch64) architecture=arm64 ;;
  *) die "$binary is not an x86-64 or AArch64 program" ;;
esac

work=$(mktemp -d "${TMPDIR:-/tmp}/ballast-package.XXXXXX")
trap 'rm -rf "$work"' EXIT
mkdir "$work/release"
name=ballast-$version-linux-$architecture

"$root/image/build.sh" --arch "${wanted:-$architecture}" --binary "$binary" --tag "$tag" \
  ${sysroot:+--sysroot "$sysroot"} --output "$work/release/$name-image.tar" >/dev/null
if [ -n "$nfs" ]; then
  "$root/image/build.sh" --nfs --binary "$binary" --tag "${tag%:*}-nfs:${tag##*:}" \
    --output "$work/release/$name-nfs-image.tar" >/dev/null
fi

install -D -m 755 "$binary" "$work/$name/bin/ballast"
ln -s ballast "$work/$name/bin/kubectl-ballast"
ln -s ballast "$work/$name/bin/kubectl_complete-ballast"
install -D -m 644 "$root/examples/ballast.service" "$work/$name/lib/systemd/system/ballast.service"
# The program writes its own man pages, so one for another architecture needs an emulator.
emulator=$(command -v "qemu-$([ "$architecture" = arm64 ] && echo aarch64 || echo x86_64)" || true)
"$binary" man "$work/$name/share/man/man1" 2>/dev/null || { [ -n "$emulator" ] && "$emulator" "$binary" man "$work/$name/share/man/man1"; } ||
  echo "package.sh: the archive has no man pages, because $binary does not run here; install qemu-user" >&2
cp -r "$root"/{LICENSE,README.md,CHANGELOG.md,docs,examples} "$work/$name/"
tar --create --directory "$work" --sort=name --mtime=@0 --owner=0 --group=0 --numeric-owner "$name" |
  gzip --no-name >"$work/release/$name.tar.gz"

cp -r "$root/charts/ballast" "$work/chart"
# `helm upgrade --reuse-values` keeps this chart's defaults, so a tag here would outlive this version.
chart_tag=${tag##*:}
[ "$chart_tag" != "$version" ] || chart_tag=''
sed -i -e "/^image:/,/^[a-z]/ { s|^  repository:.*|  repository: \"${tag%:*}\"|; s|^  tag:.*|  tag: \"$chart_tag\"| }" \
  "$work/chart/values.yaml"
helm package "$work/chart" --destination "$work/release" >/dev/null
chart=$(basename "$work"/release/*.tgz)

mkdir -p "$output"
mv "$work/release"/* "$output/"
# Includes the other architecture's files, if an earlier run wrote them here.
(cd "$output" && sha256sum -- "ballast-$version"-linux-*.tar{,.gz} "$chart" >SHA256SUMS)
echo "$output:"
cat "$output/SHA256SUMS"
