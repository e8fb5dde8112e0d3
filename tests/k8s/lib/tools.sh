# shellcheck shell=bash
# Installs or builds the cluster's programs into a cache outside the checkout. Sourced, never run.
#
# There are three sets: kubernetes (with helm), csi (sidecars and csi-sanity) and e2e.
# KUBERNETES_FROM selects the origin of the first: conda, source or a directory.

source "$K8S_DIR/../../scripts/conda.sh"

readonly TOOL_NAMES="kube-apiserver kube-controller-manager kube-scheduler kubelet kube-proxy kubectl helm"
readonly CONDA_PACKAGES=(kubernetes-{server,node,client}"=1.34" kubernetes-helm=4)
# The csi and e2e programs mostly wait for the API server, so they are built for compile time.
readonly GO_UNOPTIMISED=(-trimpath '-gcflags=all=-N -l -dwarf=false' '-ldflags=-s -w')

if [ -z "${KUBERNETES_FROM:-}" ]; then
  if conda_client >/dev/null; then KUBERNETES_FROM=conda; else KUBERNETES_FROM=source; fi
fi
export KUBERNETES_FROM

# Why nothing can be run here, if so.
tools_lacking() {
  local program
  [ "$(id -u)" = 0 ] || { echo "not root (namespaces, mounts and control groups are needed)"; return; }
  for program in etcd containerd ctr runc iptables ip nsenter unshare openssl cc busybox apt-get dpkg-deb mkfs.ext4 sysctl; do
    have $program || { echo "$program is not installed (scripts/install-tools.sh --for k8s)"; return; }
  done
  [ -x /usr/lib/cni/bridge ] || { echo "no CNI plugins in /usr/lib/cni (scripts/install-tools.sh --for k8s)"; return; }
  unshare --mount --net --pid --fork true 2>/dev/null || { echo "namespaces cannot be created here"; return; }
  tools_complete kubernetes && return
  case $KUBERNETES_FROM in
    conda) conda_client >/dev/null ;;
    source) go_is_usable ;;
  esac || echo "no Kubernetes binaries: run scripts/install-tools.sh --for k8s, or set KUBERNETES_FROM to a directory or to 'source' (needs Go 1.27)"
}

# Fails if Go is missing, or is older than the modules require and cannot download a newer toolchain.
go_is_usable() { go -C "$K8S_DIR/tools/csi" list -m >/dev/null 2>&1; }
tools_available() { tools_complete "$1" || go_is_usable; } # csi|e2e

tools_directory() { # set
  local modules=$K8S_DIR/tools
  case $1:$KUBERNETES_FROM in
    kubernetes:conda) echo "$K8S_CACHE/conda-$(tools_key <<<"${CONDA_PACKAGES[*]}")/bin" ;;
    kubernetes:source) echo "$K8S_CACHE/source-$(cat "$modules"/{kubernetes,helm}/go.mod | tools_key)" ;;
    kubernetes:*) echo "$KUBERNETES_FROM" ;;
    *) echo "$K8S_CACHE/$1-$(cat "$modules"/csi/{go.mod,e2e/*.go} | tools_key)" ;;
  esac
}
tools_key() { sha256sum | cut -c1-16; }

tools_files() { # set
  case $1 in
    kubernetes) echo "$TOOL_NAMES" ;;
    csi) echo "$SIDECARS csi-sanity snapshot-crds.yaml group-snapshot-crds.yaml" ;;
    e2e) echo "agnhost ginkgo e2e.test" ;;
  esac
}
tools_missing() { # set
  local directory name
  directory=$(tools_directory "$1")
  for name in $(tools_files "$1"); do [ -s "$directory/$name" ] || echo "$name"; done
}
tools_complete() { [ -z "$(tools_missing "$1")" ]; } # set

# Adds a set to BIN, which nodes see as /run/ballast-k8s/bin. Symbolic links would dangle there.
tools_provide() { # set
  local directory name
  directory=$(tools_directory "$1")
  for name in $(tools_files "$1"); do
    [ -e "$BIN/$name" ] || ln --logical "$directory/$name" "$BIN/" 2>/dev/null || cp "$directory/$name" "$BIN/" || return 1
  done
}

tools_build() { # set
  local directory
  directory=$(tools_directory "$1")
  tools_complete "$1" && return
  timed "$1 programs ready" "build_$1" "$directory" || return 1
  tools_complete "$1" || { complain "missing from $directory: $(tools_missing "$1" | xargs)"; return 1; }
}

build_kubernetes() { # directory
  local version minor flag flags='-s -w'
  case $KUBERNETES_FROM in
    conda) conda_create "${1%/bin}" "${CONDA_PACKAGES[@]}" ;;
    source)
      version=$(go_in kubernetes list -m -f '{{.Version}}' k8s.io/kubernetes) || return 1
      IFS=. read -r _ minor _ <<<"$version"
      # Without these the programs call themselves v0.0.0, and refuse to work with one another.
      for flag in gitVersion="$version" gitMajor=1 gitMinor="$minor"; do flags+=" -X k8s.io/component-base/version.$flag"; done
      say "building Kubernetes $version and helm (once; about twenty minutes on two cores)"
      go_in kubernetes build -trimpath -ldflags "$flags" -o "$1/" tool && go_in helm build -trimpath -ldflags '-s -w' -o "$1/" tool
      ;;
    *) complain "missing from $1: $(tools_missing kubernetes | xargs)"; return 1 ;;
  esac
}

build_csi() { # directory
  local client packages
  say "building the CSI sidecars and csi-sanity (once)"
  mapfile -t packages < <(go_in csi list tool | grep -F /kubernetes-csi/)
  go_in csi build "${GO_UNOPTIMISED[@]}" -o "$1/" "${packages[@]}" || return 1
  client=$(go_in csi list -m -f '{{.Dir}}' github.com/kubernetes-csi/external-snapshotter/client/v8) || return 1
  sed --separate '1i ---' "$client"/config/crd/snapshot.storage.k8s.io_*.yaml >"$1/snapshot-crds.yaml" &&
    sed --separate '1i ---' "$client"/config/crd/groupsnapshot.storage.k8s.io_*.yaml >"$1/group-snapshot-crds.yaml"
}

build_e2e() { # directory
  say "building Kubernetes' e2e suite (once)"
  go_in csi build "${GO_UNOPTIMISED[@]}" -o "$1/" github.com/onsi/ginkgo/v2/ginkgo k8s.io/kubernetes/test/images/agnhost &&
    go_in csi test -c -vet=off "${GO_UNOPTIMISED[@]}" -o "$1/e2e.test" ./e2e
}

go_in() { # module below tools/, argument...
  CGO_ENABLED=0 GOGC=${GOGC:-400} nice go -C "$K8S_DIR/tools/$1" "${@:2}" 2> >(grep -v '^go: downloading' >&2)
}
