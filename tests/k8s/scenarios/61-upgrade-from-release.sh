#!/usr/bin/env bash
# A rolling upgrade from an earlier release, with each chart's default image. MySQL writes to two replicas meanwhile,
# and other pods to an in-tree and a CSI volume of three. A release without CSI gets no CSI volume, and one without
# TLS moves to TLS afterwards, under the same load. If the release has today's pool format, the upgrade is then undone.
#
# KEEP_OLD_IMAGE=1 is the negative control: the new tag gets the old binary, so "the image was replaced" must fail.
#
# cluster: nodes=3 uml=1 alone
# minutes: 40
# covers: crates/api/ crates/ballast/ crates/client/ crates/csi/ crates/ndm/ crates/operator/ crates/planner/
# covers: crates/pool/ crates/replica/ crates/rpc/ crates/shard/ crates/target/ charts/ Cargo.toml scripts/build-release.sh
# covers: examples/csi-storageclass.yaml tests/k8s/workloads/mysql.sh
# release: f3a4345
source "$K8S_LIB/scenario.sh"
source "$K8S_LIB/ballast.sh"
source "$K8S_LIB/csi.sh"
source "$K8S_DIR/workloads/clients.sh"
source "$K8S_DIR/workloads/lines.sh"

readonly NS=release-upgrade OLD_CHART=$RELEASE_DIR/charts/ballast NEW_CHART=$K8S_DIR/../../charts/ballast
if [ -z "$UML_NODES" ] || [ ! -e "$BIN/csi-sanity" ] || ! conda_client >/dev/null; then
  skipped "an upgrade" "needs a User-Mode Linux node, the CSI sidecars and a conda client"
  exit
fi

readonly OPERATOR=app.kubernetes.io/component=operator
readonly COMPONENTS=("$OPERATOR" app.kubernetes.io/component={provisioner,ndm} app=cstor-pool openebs.io/target=cstor-target)
readonly CSI_COMPONENTS=(app=ballast-csi-{controller,node})

release_has() { chart_has_value "$OLD_CHART" "$1"; } # csi|tls

# ---- images ----

default_image() { # chart
  local repository tag
  repository=$(sed -n '/^image:/,/^$/s/^  repository: *//p' "$1/values.yaml" | tr -d \")
  tag=$(sed -n 's/^appVersion: *//p' "$1/Chart.yaml" | tr -d \")
  echo "${repository:?}:${tag:?}"
}
# The name under which containerd stores an image.
full_name() { # image
  case $1 in
    *[.:]*/* | localhost/*) echo "$1" ;;
    */*) echo "docker.io/$1" ;;
    *) echo "docker.io/library/$1" ;;
  esac
}
load_old_image() { image_provide_ballast "$RELEASE_DIR/ballast" "$(full_name "$OLD_IMAGE")" release && image_load release; }
# Like a pull with IfNotPresent, this leaves a node alone if it has an image of that name.
pull_new_image() {
  local origin=$BALLAST_IMAGE name node present
  name=$(full_name "$NEW_IMAGE")
  [ -z "${KEEP_OLD_IMAGE:-}" ] || origin=$(full_name "$OLD_IMAGE")
  for node in $ALL_NODES; do
    present=$(node_exec "$node" ctr --namespace k8s.io image list --quiet) || return 1
    grep -qxF "$name" <<<"$present" || node_exec "$node" ctr --namespace k8s.io image tag "$origin" "$name" || return 1
  done
}

# Prints the pod, name, image and readiness of each Ballast container.
containers() { # [selector]
  kubectl -n "$SPACE" get pods --selector "${1:-}" -o json | jq -r '
    .items[] | select(.status.phase != "Succeeded") | . as $pod | .spec.containers[] | select(.image | contains("ballast:"))
      | .name as $name | [$pod.metadata.name, $name, .image, any($pod.status.containerStatuses[]?; .name == $name and .ready)]
      | @tsv'
}
all_are_ready_with() { # image
  local found
  found=$(containers) && [ -n "$found" ] || return 1
  awk -v image="$1" '$3 != image || $4 != "true" {print; waiting = 1} END {exit waiting}' <<<"$found"
}
version_in() { kubectl -n "$SPACE" exec "$1" --container "$2" -- ballast --version </dev/null; } # pod container
# Asks the binary in every container, because a tag does not prove what an image holds.
all_report() { # version selector...: each selector must match a container
  local selector found pod container
  for selector in "${@:2}"; do
    [ -n "$(containers "$selector")" ] || { echo "no container matches $selector"; return 1; }
  done
  found=$(containers) || return 1
  while read -r pod container _; do
    prints "$1" version_in "$pod" "$container" || { echo "in $pod, container $container"; return 1; }
  done <<<"$found"
}
record_new_operator_version() {
  local pod container image
  while read -r pod container image _; do
    if [ "$image" = "$NEW_IMAGE" ] && version_in "$pod" "$container" >"$SCRATCH/operator-version"; then return; fi
  done < <(containers "$OPERATOR")
  echo "no operator runs $NEW_IMAGE"
  return 1
}
# The first operator with the new tag decides, so an old binary is found before any pool has to restart.
image_was_replaced() { keep_trying 180 record_new_operator_version && prints "$NEW_VERSION" cat "$SCRATCH/operator-version"; }

# ---- the chart ----

install_release() {
  local options
  prepare_for_chart "$OLD_CHART" && helm install openebs "$OLD_CHART" --namespace "$SPACE" --wait --timeout 5m "${options[@]}"
}
# The command of docs/operate/upgrades.md. A release without CSI has no values for this cluster's sidecars to reuse.
upgrade() {
  local options=(--reuse-values)
  release_has csi || prepare_for_chart "$NEW_CHART" || return 1
  helm upgrade openebs "$NEW_CHART" --namespace "$SPACE" "${options[@]}"
}
chart_has_rolled_out() {
  local workloads workload
  workloads=$(kubectl -n "$SPACE" get deployments,daemonsets --selector app.kubernetes.io/instance=openebs -o name) &&
    [ -n "$workloads" ] || return 1
  for workload in $workloads; do kubectl -n "$SPACE" rollout status "$workload" --timeout=5m || return 1; done
}

# The command of docs/operate/upgrades.md.
go_back() {
  first=$(rows mysql)
  check "the upgrade is rolled back" helm rollback openebs 1 --namespace "$SPACE"
  check "the release's workloads roll out" chart_has_rolled_out
  eventually 600 "every container is ready with $OLD_IMAGE again" all_are_ready_with "$OLD_IMAGE"
  eventually 60 "every container runs the release again" all_report "$OLD_VERSION" "${old_components[@]}"
  volumes_serve_on "after the rollback"
  echo "MySQL's longest pause during the rollback was $(longest_pause "$first")"
}
volumes_serve_on() { # when
  local pod
  writes_continue "$1"
  eventually 120 "the two-replica volume has a witness" tolerates_a_loss "$(volume_of mysql)"
  for pod in "${pods[@]}"; do
    lines_continue "$pod" "$1"
    eventually 120 "the volume of $pod is healthy" tolerates_a_loss "$(volume_of "$pod")"
  done
}
pool_format() { grep -o 'pool format [0-9]*' <<<"$1" || true; } # version

tls_mode() { kubectl -n "$SPACE" get secret ballast-tls-control -o json | jq -r '.data.mode | @base64d'; }
pools_refuse_plaintext() {
  local endpoint endpoints
  endpoints=$(kubectl get cstorpools -o 'jsonpath={.items[*].status.endpoint}') && [ "$(wc -w <<<"$endpoints")" = 3 ] || return 1
  for endpoint in $endpoints; do
    { kubectl -n "$SPACE" exec deployment/openebs-provisioner -- ballast pool list --at "$endpoint" 2>&1 || true; } |
      grep 'client certificate is required' || return 1
  done
}
move_to_tls() {
  expect "TLS stays off" off tls_mode
  first=$(rows mysql)
  check "TLS is enabled" helm upgrade openebs "$NEW_CHART" --namespace "$SPACE" --reuse-values \
    --set tls.enabled=true --set tls.propagationSeconds=100
  eventually 600 "it becomes required" prints required tls_mode
  eventually 150 "every pool refuses plaintext" pools_refuse_plaintext
  writes_continue "over TLS"
  eventually 120 "the two-replica volume is healthy" tolerates_a_loss "$(volume_of mysql)"
  echo "MySQL's longest pause during the move to TLS was $(longest_pause "$first")"
}

# ---- volumes beside MySQL's ----

in_tree_volume() {
  pools_and_class cstor-pool 3 3 | sed '1,/^---/d'
  CLASS=cstor-pool csi_claim files 256Mi
  csi_pod files files
}
csi_volume() {
  cat "$K8S_DIR/../../examples/csi-storageclass.yaml"
  CLASS=cstor-csi csi_claim csi-files 256Mi
  csi_pod csi-files csi-files
}

OLD_IMAGE=$(default_image "$OLD_CHART")
NEW_IMAGE=$(default_image "$NEW_CHART")
OLD_VERSION=$("$RELEASE_DIR/ballast" --version)
NEW_VERSION=$("$STATE/ballast-program" --version)
readonly OLD_IMAGE NEW_IMAGE OLD_VERSION NEW_VERSION
echo "from $RELEASE, $OLD_IMAGE, $OLD_VERSION; to $NEW_IMAGE, $NEW_VERSION"
check "--version tells the two binaries apart" test "$OLD_VERSION" != "$NEW_VERSION"

check "the release's image is loaded" load_old_image
check "the release installs" install_release
eventually 60 "a device on each node" devices_are_there 3
check "the walkthrough's pools and class" walkthrough_pools
eventually 120 "three pools are healthy" pools_are_healthy 3
kernel_log=$(($(node_exec uml1 dmesg | wc -l) + 1))
start_mysql openebs-sparse-sc

pods=(files) classes=(cstor-pool) old_components=("${COMPONENTS[@]}")
check "an in-tree volume with three replicas" apply in_tree_volume
if release_has csi; then
  pods+=(csi-files) classes+=(cstor-csi) old_components+=("${CSI_COMPONENTS[@]}")
  eventually 120 "the node plugin is registered" csi_nodes_are_registered
  check "a CSI volume with three replicas" apply csi_volume
fi
for pod in "${pods[@]}"; do
  eventually 180 "the pod $pod runs" pod_is_ready $NS "$pod"
  start_lines "$pod"
done
eventually 60 "every container is ready with $OLD_IMAGE" all_are_ready_with "$OLD_IMAGE"
eventually 60 "every container runs the release" all_report "$OLD_VERSION" "${old_components[@]}"
if release_has tls; then expect "the release requires TLS" required tls_mode; fi

check "the nodes pull $NEW_IMAGE unless they have it" pull_new_image
first=$(rows mysql)
check "the chart is upgraded" upgrade
check "the image was replaced" image_was_replaced
check "the chart's workloads roll out" chart_has_rolled_out
eventually 600 "every container is ready with $NEW_IMAGE" all_are_ready_with "$NEW_IMAGE"
eventually 60 "every container runs the new binary" all_report "$NEW_VERSION" "${COMPONENTS[@]}" "${CSI_COMPONENTS[@]}"
volumes_serve_on "after the upgrade"
echo "MySQL's longest pause during the upgrade was $(longest_pause "$first")"

if release_has tls; then
  expect "TLS stays required" required tls_mode
  eventually 150 "every pool refuses plaintext" pools_refuse_plaintext
else
  move_to_tls
fi
if [ "$(pool_format "$OLD_VERSION")" = "$(pool_format "$NEW_VERSION")" ]; then go_back; fi

for pod in "${pods[@]}"; do verify_lines "$pod"; done
check "their pods are deleted" k delete pods "${pods[@]}"
verify_mysql "$kernel_log"
check "their classes are deleted" kubectl delete storageclasses "${classes[@]}"
remove_walkthrough $NS
