#!/usr/bin/env bash
# Kubernetes' external storage suite as a scenario: one verdict per spec. Started by tests/k8s/e2e.
# The node timeouts are long: the suite saturates the guests, and no spec expects a node to be declared lost.
#
# cluster: nodes=3 uml=2 node-grace=120 evict-after=300
# minutes: 210
# covers: crates/csi/ crates/share/ charts/ tests/k8s/e2e tests/k8s/external/ tests/k8s/tools/csi/
source "$K8S_LIB/scenario.sh"
source "$K8S_LIB/ballast.sh"
source "$K8S_LIB/csi.sh"
source "$K8S_LIB/tools.sh"

REPORT=$(realpath --canonicalize-missing "${E2E_REPORT:-$K8S_DIR/../../target/e2e}")
readonly REPORT HELPER_IMAGE=docker.io/library/e2e-helper:test
# Disruptive specs restart the kubelet over SSH, which these nodes do not run. The "any volume
# data source" spec deploys a volume populator from images that are not built here.
readonly SKIP="\[Disruptive\]|any volume data source${E2E_SKIP:+|$E2E_SKIP}"
# These specs ignore the driver's node selector, so they run while the nodes without an initiator are cordoned.
readonly UNSELECTED='read-write-once-pod|unused volumes in a pod|restoring snapshot to larger size pvc'

# Debian with agnhost. The storage specs use the nginx and DNS images only for a shell and dd.
load_helper_image() {
  local root=$SCRATCH/helper packages node
  [ ! -e "$STATE/images/e2e-helper.tar" ] || return 0
  read -ra packages <<<"$DEBIAN_TOOLS diffutils mount"
  debian_root "$root" "${packages[@]}" && cp "$BIN/agnhost" "$root/" || return 1
  image_pack "$root" "$HELPER_IMAGE" "$STATE/images/e2e-helper.tar" /agnhost
  for node in $UML_NODES; do
    image_load e2e-helper "$node" || { rm "$STATE/images/e2e-helper.tar"; return 1; }
  done
}

# Gives local images the names that the suite would pull.
tag_images() {
  local names name image node
  names=$("$BIN/e2e.test" --list-images) || return 1
  for name in $names; do
    case $name in
      registry.k8s.io/*/agnhost:* | */glibc-dns-testing:* | */nginx:*) image=$HELPER_IMAGE ;;
      */busybox:*) image=docker.io/library/busybox:test ;;
      */pause:*) image=$PAUSE_IMAGE ;;
      *) continue ;;
    esac
    for node in $UML_NODES; do
      node_exec "$node" ctr --namespace k8s.io image tag --force "$image" "$name" || return 1
    done
  done
}

run_specs() { # report-name skip
  inside_network control "$BIN/ginkgo" -v --no-color --silence-skips --procs "${E2E_PROCS:-4}" --timeout "${E2E_MINUTES}m" \
    --focus "External.Storage.*(${E2E_FOCUS:-})" --skip "$2" --output-dir "$REPORT" --json-report "report-$1.json" \
    "$BIN/e2e.test" -- --provider=skeleton --kubeconfig="$STATE/admin.kubeconfig" --kubectl-path="$BIN/kubectl" \
    --storage.testdriver="$K8S_DIR/external/driver.yaml" --disable-log-dump >>"$REPORT/e2e.log" 2>&1
}

run_suite() {
  local status=0
  run_specs selected "$SKIP|$UNSELECTED" || status=$?
  if [ -z "${E2E_FOCUS:-}" ] || [[ $UNSELECTED =~ $E2E_FOCUS ]]; then
    kubectl cordon --selector ballast.test/kind=machine
    E2E_FOCUS=$UNSELECTED run_specs unselected "$SKIP" || status=$?
    kubectl uncordon --selector ballast.test/kind=machine
  fi
  return $status
}

# Prints verdict, name and reason for each storage spec in focus.
spec_results() {
  jq -r --arg unselected "$UNSELECTED" --arg focus "External.Storage.*(${E2E_FOCUS:-})" '
    .[].SpecReports[]
    | (.ContainerHierarchyTexts + [.LeafNodeText] | join(" ")) as $name
    | select($name | test($focus))
    | select(($name | test($unselected)) == (input_filename | endswith("unselected.json")))
    | [({passed: "PASS", skipped: "SKIPPED", pending: "SKIPPED"}[.State] // "FAIL"),
       ($name | sub(".*Testpattern: "; "[")),
       if .State == "passed" then "\(.RunTime / 1e9 | round) s" else (.Failure.Message // "not run")[:300] end]
    | @tsv' "$REPORT"/report-*.json | sort --reverse
}

check "the suite is built" "$K8S_DIR/build" e2e
tools_provide e2e
csi_begin csi-e2e
check "the suite's images are loaded" load_helper_image
check "the suite's images are tagged" tag_images
check "the NFS image is loaded" csi_load_nfs_image

mkdir -p "$REPORT"
rm -f "$REPORT"/report-*.json "$REPORT/e2e.log"
say "running the suite; follow it in $REPORT/e2e.log"
status=0
run_suite || status=$?
spec_results >"$REPORT/specs.tsv"
while IFS=$'\t' read -r result name reason; do verdict "$result" "$name" "$reason"; done <"$REPORT/specs.tsv"
awk '{ n[$1]++ } END { printf "e2e specs: PASS %d, FAIL %d, SKIPPED %d\n", n["PASS"], n["FAIL"], n["SKIPPED"] }' "$REPORT/specs.tsv"
check "at least one spec passed" grep -q ^PASS "$REPORT/specs.tsv"
csi_end
exit $status
