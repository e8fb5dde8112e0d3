#!/usr/bin/env bash
# Installs what Ballast needs and this machine lacks. It does nothing if everything is there.
#
#   scripts/install-tools.sh [--for PURPOSE] [--skip PART[,PART...]] [--arch amd64|arm64]
#
# The purposes are run, core (tests/run.sh), lint, system, k8s, semver, package, migration, bench, bench-all and arm64.
# The default is test, which includes all but semver, migration, bench-all and arm64. bench-all adds Ceph, MariaDB, sysbench
# and the operator's mocks to bench. --arch adds the compiler and Rust target for that architecture.
# --skip leaves out the tools of these parts of the tests:
#   browser chart cluster iscsi licences lint monitoring s3 system
#
# Packages need Debian 12's apt-get, as root or with sudo. Other programs go into target/tools, from
# conda-forge, PyPI and npm. The exit status is 1 if anything is still missing, and the last lines say what.
set -euo pipefail
cd "$(dirname "$0")/.."
source scripts/conda.sh
PATH=$PWD/target/tools:$PATH:/usr/local/go/bin

RUST_NEEDED=$(sed -n 's/^channel = "\(.*\)"$/\1/p' rust-toolchain.toml)
PYTHON_NEEDED=$(<.python-version)
readonly RUST_NEEDED PYTHON_NEEDED
readonly GCC_NEEDED=16
readonly NODE_NEEDED=26
readonly SEMVER_CHECKS=0.51.0
readonly RATTLER=0.30.2
readonly RUFF=0.17.8
readonly AZURITE=3.38.0
readonly ESLINT=10.17.0
readonly KUBERNETES_VALIDATE=1.37.0
# This release ignores If-None-Match, which the tests must survive.
readonly MINIO=2024.02.06.21.36.22
readonly PRIVATE_QEMU=target/tools/qemu # used when the installed qemu-img and its iSCSI module do not match
readonly PARTS="browser chart cluster iscsi licences lint monitoring s3 system"

purpose='test' skipped='' architecture=''
while [ $# -gt 0 ]; do
  case $1 in
    --for) purpose=${2:?--for needs a purpose (try --help)}; shift 2 ;;
    --arch) architecture=${2:?--arch needs amd64 or arm64}; shift 2 ;;
    --arch=*) architecture=${1#--arch=}; shift ;;
    --for=*) purpose=${1#--for=}; shift ;;
    --skip) skipped+=" ${2:?--skip needs some of: $PARTS}"; shift 2 ;;
    --skip=*) skipped+=" ${1#--skip=}"; shift ;;
    -h | --help) sed -n '2,13s/^# \{0,1\}//p' "$0"; exit 0 ;;
    *) echo "unknown argument: $1 (try --help)" >&2; exit 2 ;;
  esac
done
skipped=" $(tr 'A-Z,' 'a-z ' <<<"$skipped") "
for part in $skipped; do
  [[ " $PARTS " == *" $part "* ]] || { echo "unknown part: $part (one of: $PARTS)" >&2; exit 2; }
done
# A tier of the tests is the purpose test without the other tiers' parts.
tier=$purpose
case $tier in
  core) purpose='test' skipped+="browser chart cluster licences lint monitoring system " ;;
  lint) purpose='test' skipped+="browser cluster iscsi s3 system " ;;
  system) purpose='test' skipped+="chart cluster licences lint " ;;
esac
wants() { [[ $skipped != *" $1 "* ]]; } # part

say() { printf 'install-tools: %s\n' "$*"; }
have() { PATH=$PATH:/usr/sbin:/sbin command -v "$1" >/dev/null 2>&1; }

# What shows that a thing is there (a command, or a file when it has a slash) and the Debian package that brings it.
readonly BUILD="gcc:gcc /usr/include/stdio.h:libc6-dev curl:curl /etc/ssl/certs/ca-certificates.crt:ca-certificates"
readonly LIBISCSI="pkg-config:pkg-config /usr/include/iscsi/iscsi.h:libiscsi-dev iscsi-test-cu:libiscsi-bin jq:jq"
readonly PEERS="fio:fio tgtd:tgt ps:procps"
# The last line is for NVMe/TCP and scripts/uml-nvme.sh.
readonly KERNEL="linux.uml:user-mode-linux iscsid:open-iscsi mkfs.ext4:e2fsprogs mkfs.xfs:xfsprogs modprobe:kmod
  multipath:multipath-tools
  udevadm:udev ip:iproute2 ethtool:ethtool busybox:busybox-static strace:strace
  nvme:nvme-cli gcc-12:gcc-12 make:make flex:flex bison:bison bc:bc"
# A volume as a mounted file system without the kernel's initiator, and a database on it. The server's package without "-core"
# would start one for the whole machine.
readonly MOUNTED="nbdfuse:libnbd-bin losetup:mount mariadbd:mariadb-server-core mariadb:mariadb-client-core sysbench:sysbench"
readonly CLUSTER="etcd:etcd-server containerd:containerd runc:runc crun:crun /usr/lib/cni/bridge:containernetworking-plugins
  iptables:iptables conntrack:conntrack openssl:openssl nsenter:util-linux mount:mount sysctl:procps socat:socat jq:jq tgtd:tgt
  cryptsetup:cryptsetup-bin dmsetup:dmsetup smartctl:smartmontools setfacl:acl setfattr:attr setcap:libcap2-bin
  iscsi-inq:libiscsi-bin"
readonly CEPH="ceph-mon:ceph-mon ceph-osd:ceph-osd rbd:ceph-common"
readonly BENCH="openssl:openssl python3:python3"
readonly MOCKS="protoc:protobuf-compiler ip:iproute2 /usr/lib/python3/dist-packages/aiohttp:python3-aiohttp
  /usr/lib/python3/dist-packages/grpc:python3-grpcio /usr/lib/python3/dist-packages/google/protobuf:python3-protobuf"
readonly COMMON="jq:jq python3:python3 xz:xz-utils setpriv:util-linux prlimit:util-linux"
readonly IMAGE="cryptsetup:cryptsetup-bin dmsetup:dmsetup mkfs.ext4:e2fsprogs losetup:mount smartctl:smartmontools
  mkfs.xfs:xfsprogs readelf:binutils"
readonly FILE_SYSTEMS="mkfs.ext4:e2fsprogs mkfs.xfs:xfsprogs"
readonly BROWSER="chromium:chromium chromedriver:chromium-driver"
readonly LINT="shellcheck:shellcheck git:git"
case $purpose in
  run) wanted=$BUILD ;;
  semver) wanted="$BUILD git:git" ;;
  bench) wanted="$BUILD $LIBISCSI $PEERS $BENCH" ;;
  bench-all) wanted="$BUILD $LIBISCSI $PEERS $BENCH $CEPH $MOCKS $MOUNTED mkfs.ext4:e2fsprogs" ;;
  test)
    wanted="$BUILD $COMMON"
    if [ "$tier" != lint ]; then wanted+=" $FILE_SYSTEMS"; fi
    if wants iscsi; then wanted+=" $LIBISCSI losetup:mount"; fi
    if wants system; then wanted+=" $LIBISCSI $PEERS $KERNEL $MOUNTED"; fi
    if wants cluster; then wanted+=" $KERNEL $CLUSTER $IMAGE"; fi
    if wants chart; then wanted+=" $IMAGE"; fi
    if wants browser; then wanted+=" $BROWSER"; fi
    if wants lint; then wanted+=" $LINT"; fi
    ;;
  migration) wanted="$BUILD qemu-system-x86_64:qemu-system-x86" ;;
  package) wanted="$BUILD $IMAGE" ;;
  k8s) wanted="$BUILD $COMMON $KERNEL $CLUSTER $IMAGE fio:fio" ;;
  arm64) wanted="$BUILD $IMAGE $COMMON qemu-aarch64:qemu-user unshare:util-linux ip:iproute2" architecture=arm64 ;;
  *) echo "unknown purpose: $purpose (try --help)" >&2; exit 2 ;;
esac
case $architecture in
  '') machine=$(uname -m) ;;
  amd64) machine=x86_64 ;;
  arm64) machine=aarch64 ;;
  *) echo "unknown architecture: $architecture (amd64 or arm64)" >&2; exit 2 ;;
esac
is_cross_build() { [ "$machine" != "$(uname -m)" ]; }
if is_cross_build; then
  wanted+=" $machine-linux-gnu-gcc:gcc-${machine/_/-}-linux-gnu"
  wanted+=" /usr/$machine-linux-gnu/lib/libc.a:libc6-dev-$architecture-cross"
fi

there() { case $1 in /*) [ -e "$1" ] ;; *) have "$1" ;; esac }
missing_packages() {
  local entry
  for entry in $wanted; do there "${entry%%:*}" || printf '%s\n' "${entry#*:}"; done | sort -u
}

as_root=()
if [ "$(id -u)" != 0 ]; then as_root=(sudo); fi
can_install() { have apt-get && { [ "$(id -u)" = 0 ] || have sudo; }; }
lists_fresh=
apt_install() {
  if [ -z "$lists_fresh" ]; then
    "${as_root[@]}" apt-get update -qq || say "the package lists could not be renewed; going on with the old ones"
    lists_fresh=1
  fi
  "${as_root[@]}" env DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "$@" >/dev/null
}

install_packages() {
  local missing package
  missing=$(missing_packages)
  [ -n "$missing" ] || return 0
  if ! can_install; then
    say "missing, and there is no apt-get or no root here. Install what Debian calls: ${missing//$'\n'/ }"
    return 0
  fi
  say "installing ${missing//$'\n'/ }"
  # One at a time when the whole set fails, so that one package that cannot be had does not cost the others.
  # shellcheck disable=SC2086
  apt_install $missing || for package in $missing; do apt_install "$package" || say "could not install $package"; done
}

# qemu loads its iSCSI driver from a module that must be of the same build. A backported qemu-utils with Debian's own
# qemu-block-extra installs without complaint and then knows no iscsi:// at all, so the probe asks qemu itself.
qemu_knows_iscsi() { # the qemu-img to ask; only the loaded driver complains about the URL, before it connects
  local answer
  have "$1" || return 1
  answer=$(timeout 20 "$1" info iscsi:// 2>&1 || true)
  case $answer in *"Unknown protocol"*) return 1 ;; esac
}
private_qemu_works() {
  QEMU_MODULE_DIR=$(echo "$PWD/$PRIVATE_QEMU"/usr/lib/*/qemu) qemu_knows_iscsi "$PWD/$PRIVATE_QEMU/usr/bin/qemu-img"
}
install_qemu() {
  qemu_knows_iscsi qemu-img || private_qemu_works && return 0
  can_install || { say "missing: qemu-img with its iSCSI driver (Debian: qemu-utils and qemu-block-extra, one version)"; return 1; }
  local version
  version=$(dpkg-query -W -f '${Version}' qemu-utils 2>/dev/null || true)
  say "installing qemu-utils and qemu-block-extra"
  # "package=version" keeps a qemu that is already there; without one both come from the same release.
  apt_install "qemu-utils${version:+=$version}" "qemu-block-extra${version:+=$version}" 2>/dev/null || true
  qemu_knows_iscsi qemu-img && return 0
  install_private_qemu
}
install_private_qemu() { # leaves the installed qemu alone and unpacks a matching pair beside the build
  local version package
  version=$(apt-cache policy qemu-block-extra | sed -n 's/^  Candidate: //p')
  [ -n "$version" ] && [ "$version" != "(none)" ] || return 1
  say "the installed qemu-utils has no iSCSI driver of its version; unpacking $version into $PRIVATE_QEMU"
  apt_install libaio1 liburing2 libiscsi7 || return 1
  rm -rf "$PRIVATE_QEMU" && mkdir -p "$PRIVATE_QEMU/packages"
  (cd "$PRIVATE_QEMU/packages" && apt-get download -qq "qemu-utils=$version" "qemu-block-extra=$version") || return 1
  for package in "$PRIVATE_QEMU"/packages/*.deb; do dpkg -x "$package" "$PRIVATE_QEMU"; done
  rm -r "$PRIVATE_QEMU/packages"
  private_qemu_works
}

pip_install() { # environment requirement
  if [ ! -x "$1/bin/pip" ] && ! python3 -m venv "$1" >/dev/null 2>&1; then
    can_install && apt_install python3-venv && python3 -m venv "$1" || return 1
  fi
  say "installing $2 from PyPI"
  "$1/bin/pip" install --quiet "$2"
}

from_conda() { # package program...
  local package=$1 home=conda/$2 program
  shift
  conda_client >/dev/null || pip_install "$RATTLER_ENV" "py-rattler==$RATTLER" || return 1
  say "installing $package from conda-forge"
  conda_create "$PWD/target/tools/$home" "$package" || return 1
  for program; do
    [ -x "target/tools/$home/bin/$program" ] && ln -sf "$home/bin/$program" "target/tools/$program" || return 1
  done
  hash -r
}
is_at_least() { [ "$(printf '%s\n' "$1" "$2" | sort -V | head -n 1)" = "$2" ]; } # version minimum
install_program() { have "$2" || from_conda "$@"; } # package program

install_rustup() {
  local installer status=0
  installer=$(mktemp)
  say "no cargo; installing Rust for this user with rustup"
  curl --proto '=https' --tlsv1.2 -sSf https://sh.rustup.rs -o "$installer" &&
    sh "$installer" -y --default-toolchain "$RUST_NEEDED" >/dev/null || status=1
  rm -f "$installer"
  return $status
}
install_rust() {
  local version
  PATH=$HOME/.cargo/bin:$PATH
  if have rustup && ! cargo --version >/dev/null 2>&1; then
    rustup toolchain install "$RUST_NEEDED" --profile minimal --component clippy,rustfmt >/dev/null
  fi
  have cargo || install_rustup ||
    from_conda "rust=$RUST_NEEDED" cargo rustc rustdoc rustfmt cargo-fmt cargo-clippy clippy-driver || return 1
  version=$(cargo --version | cut -d' ' -f2)
  is_at_least "${version%%-*}" "$RUST_NEEDED" && return 0
  say "cargo is $version; Ballast needs $RUST_NEEDED or newer. Try: rustup update stable"
  return 1
}

install_python() {
  is_at_least "$(python3 -c 'import platform; print(platform.python_version())' 2>/dev/null)" "$PYTHON_NEEDED" ||
    from_conda "python=$PYTHON_NEEDED" python3
}

# The C programs of the tests link Debian's libraries, so conda-forge's compiler gets this machine as its system root.
install_gcc() {
  local home=$PWD/target/tools/conda/gcc platform=linux-64
  is_at_least "$(gcc -dumpfullversion 2>/dev/null)" "$GCC_NEEDED" && return 0
  [ "$(uname -m)" = x86_64 ] || platform=linux-$(uname -m)
  install_conda_client || return 1
  say "installing GCC $GCC_NEEDED from conda-forge"
  conda_create "$home" "gcc_impl_$platform=$GCC_NEEDED" || return 1
  cat >target/tools/gcc <<END
#!/bin/sh
exec "$home/bin/$(uname -m)-conda-linux-gnu-gcc" --sysroot=/ "\$@"
END
  chmod +x target/tools/gcc && hash -r
}

install_rust_target() {
  local target=$machine-unknown-linux-gnu
  [ -d "$(rustc --print target-libdir --target "$target")" ] && return 0
  say "installing Rust's standard library for $target"
  have rustup && rustup target add "$target"
}

# conda-forge's Prometheus lacks promtool. Debian's is only unpacked, because installing it starts a server.
install_promtool() {
  local directory=target/tools/promtool-package
  have promtool && return 0
  can_install || return 1
  say "unpacking promtool from Debian's prometheus package"
  [ -n "$lists_fresh" ] || "${as_root[@]}" apt-get update -qq || true
  rm -rf $directory && mkdir -p $directory && (cd $directory && apt-get download -qq prometheus) &&
    dpkg -x $directory/*.deb $directory && mv $directory/usr/bin/promtool target/tools/ && rm -r $directory
}

install_kubernetes_validate() {
  local environment=target/tools/kubernetes-validate
  [ -x $environment/bin/kubernetes-validate ] || pip_install $environment "kubernetes-validate==$KUBERNETES_VALIDATE"
}
install_ruff() {
  [ -x target/tools/ruff ] && return 0
  pip_install target/tools/ruff-environment "ruff==$RUFF" && ln -sf ruff-environment/bin/ruff target/tools/ruff
}
from_npm() { # package version program
  "target/tools/$3" --version >/dev/null 2>&1 && return 0
  { have npm && is_at_least "$(node --print process.versions.node 2>/dev/null)" "$NODE_NEEDED"; } ||
    from_conda "nodejs>=$NODE_NEEDED" node npm || return 1
  say "installing $1 $2 from npm"
  npm install --loglevel error --no-audit --no-fund --ignore-scripts --prefix "target/tools/$1-package" "$1@$2" >/dev/null &&
    ln -sf "$1-package/node_modules/.bin/$3" "target/tools/$3"
}
install_minio() { install_program "minio-server=$MINIO" minio || from_conda minio-server minio; }

install_nextest() {
  cargo nextest show-config version >/dev/null 2>&1 || from_conda 'cargo-nextest>=0.9.100' cargo-nextest
}
install_semver_checks() {
  local home=target/tools/semver-checks-$SEMVER_CHECKS
  if [ ! -x "$home/bin/cargo-semver-checks" ]; then
    say "building cargo-semver-checks $SEMVER_CHECKS"
    # Unoptimised: the build would take far longer than the checks.
    CARGO_PROFILE_DEV_DEBUG=false cargo install --quiet --locked --debug --root "$home" "cargo-semver-checks@$SEMVER_CHECKS" || return 1
  fi
  ln -sf "${home##*/}/bin/cargo-semver-checks" target/tools/
}

go_is_recent() { go -C tests/k8s/tools/csi list -m >/dev/null 2>&1; }
# An older Go downloads the toolchain that the modules require.
install_go() { go_is_recent || { from_conda 'go-nocgo>=1.26' go && go_is_recent; }; }
install_conda_client() { conda_client >/dev/null || pip_install "$RATTLER_ENV" "py-rattler==$RATTLER"; }

failures=()
# Goes on after a failure, so that one run names everything that is missing.
need() { # what part command...
  [ -z "$2" ] || wants "$2" || return 0
  "${@:3}" && return 0
  if [ -n "$2" ] && [ "$purpose" = test ]; then failures+=("$1; to test without it, add --skip $2"); else failures+=("$1"); fi
}

install_packages
mkdir -p target/tools
case $purpose in run | test | k8s | semver | package | arm64) need "Rust $RUST_NEEDED (https://rustup.rs)" '' install_rust ;; esac
case $purpose in run | semver | package) ;; *) need "Python $PYTHON_NEEDED" '' install_python ;; esac
case $purpose in test | bench | bench-all) need "GCC $GCC_NEEDED" '' install_gcc ;; esac
if is_cross_build; then need "the Rust target $machine-unknown-linux-gnu, which needs rustup" '' install_rust_target; fi
case $purpose in test | k8s | migration | bench-all | arm64) need "qemu-img with its iSCSI driver" iscsi install_qemu ;; esac
case $purpose in test | package | arm64) need helm chart install_program kubernetes-helm=4 helm ;; esac
case $purpose in
  test | k8s)
    need "a conda client" cluster install_conda_client
    need "Go 1.27" cluster install_go
    need SeaweedFS s3 install_program seaweedfs weed
    [ "$tier" = lint ] || need Prometheus monitoring install_program prometheus prometheus
    ;;
esac
if [ "$purpose" = semver ]; then need cargo-semver-checks '' install_semver_checks; fi
if [ "$purpose" = test ]; then
  [ "$tier" = lint ] || need cargo-nextest '' install_nextest
  need cargo-deny licences install_program 'cargo-deny>=0.19,<0.21' cargo-deny
  need kubernetes-validate chart install_kubernetes_validate
  need ruff lint install_ruff
  need eslint lint from_npm eslint "$ESLINT" eslint
  need MinIO s3 install_minio
  need Azurite s3 from_npm azurite "$AZURITE" azurite-blob
  [ "$tier" = system ] || need promtool monitoring install_promtool
fi
left=$(missing_packages)
[ -z "$left" ] || failures+=("the Debian packages ${left//$'\n'/ }; --help lists the parts that can be skipped")
for failure in "${failures[@]}"; do say "FAILED to install $failure" >&2; done
[ ${#failures[@]} = 0 ] || exit 1
say "everything needed for '$tier' is there"
