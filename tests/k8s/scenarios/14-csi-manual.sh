#!/usr/bin/env bash
# Runs the README's kubectl and helm commands and the transcripts of docs/start/kubernetes.md as written. The shell blocks of
# docs/start/getting-started.md run on the User-Mode Linux node, which has a kernel initiator. In place of the "Build"
# block, the guest uses the binary in BALLAST_DIR (target/debug). The guest cannot see the host's /tmp or /var.
#
# cluster: nodes=3 uml=1 alone
# minutes: 15
# covers: crates/ballast/ crates/local/ charts/ README.md docs/start/kubernetes.md docs/start/getting-started.md
# covers: examples/storagepoolclaim-sparse.yaml examples/csi-storageclass.yaml examples/csi-pvc.yaml examples/csi-pod.yaml
source "$K8S_LIB/scenario.sh"
source "$K8S_LIB/manual.sh"

[ -n "$UML_NODES" ] || { skipped "the manual" "no User-Mode Linux node"; exit; }

readonly PAGE=start/kubernetes.md

blocks() { # page section-pattern
  awk -v wanted="^## ($2)$" '/^## / { on = $0 ~ wanted } /^```$/ { code = 0 } code && on; /^```sh$/ { code = 1 }' "$ROOT/docs/start/$1"
}
run_readme() {
  local script
  script=$(sed -n '/^    kubectl create namespace/,/^$/p' "$ROOT/README.md") && (cd "$ROOT" && bash -ex -c "$script") | grep -x hello
}

# Gives the local images the names that the chart uses by default.
tag_images() {
  local name local_name node
  # The defaults let the controller run on any node.
  for name in $SIDECARS; do
    for node in $UML_NODES; do image_load "$name" "$node" || return 1; done
  done
  for name in $(helm template "$ROOT/charts/ballast" | cat - "$ROOT/examples/csi-pod.yaml" | sed -n 's/^ *image: "\{0,1\}\([^"]*\)"\{0,1\}$/\1/p' | sort -u); do
    local_name=${name##*/}
    [[ $name == */* ]] || name=docker.io/library/$name
    for node in $ALL_NODES; do
      node_exec "$node" ctr --namespace k8s.io image tag --force "docker.io/library/${local_name%:*}:test" "$name" || return 1
    done
  done
}
getting_started() {
  node_exec uml1 env PATH="${BALLAST_DIR:-$ROOT/target/debug}:$PATH" TMPDIR=/run/ballast-k8s/disk timeout 600 bash -ex -c \
      "ballast --version; $(blocks getting-started.md 'Start|Write and read|Kill a pool|Snapshot and clone|Mount a volume|Stop')"
}

check "the images have the chart's default names" tag_images
check "pods run on the guest" run_pods_on_guests default
check "README.md" run_readme
follow $PAGE Uninstall
check "its namespace is deleted" kubectl delete namespace openebs --timeout=3m
for section in Install 'Create a volume' Uninstall; do follow $PAGE "$section"; done
check "the namespace is deleted" kubectl delete namespace openebs --timeout=3m
check "every transcript of the page has run" all_were_followed $PAGE
check "getting-started.md" getting_started
