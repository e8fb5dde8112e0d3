#!/usr/bin/env bash
# Checks the chart, the examples and the making of the image, without a cluster.
#
#   tests/chart.sh
#
# Needs what scripts/install-tools.sh installs (helm, kubernetes-validate, promtool); what is missing is SKIPPED. Ends with a line
# in the form of `cargo test`.
set -uo pipefail
cd "$(dirname "$0")/.." || exit 1
PATH=$PATH:$PWD/target/tools
readonly CHART=charts/ballast
readonly PYTHON=target/tools/kubernetes-validate/bin/python
# The oldest and the newest Kubernetes whose schemas the manifests are held against.
readonly KUBERNETES="1.25 1.37"
readonly SNAPSHOT_API=--api-versions=snapshot.storage.k8s.io/v1
readonly OPENSHIFT_API=--api-versions=security.openshift.io/v1

work=$(mktemp -d "${TMPDIR:-/tmp}/ballast-chart.XXXXXX")
trap 'rm -rf "$work"' EXIT
trap 'exit 130' INT TERM
passed=0 failed=0 skipped=0

ok() { # name command...: quiet when it succeeds
  local name=$1; shift
  if "$@" >"$work/output" 2>&1; then
    echo "test $name ... ok"
    passed=$((passed + 1))
  else
    echo "test $name ... FAILED"
    sed 's/^/    /' "$work/output"
    failed=$((failed + 1))
  fi
}
skip() { # name reason
  echo "test $1 ... SKIPPED: $2"
  skipped=$((skipped + 1))
}
refused() { # words command...: it fails and says the words
  local words=$1; shift
  if "$@" >"$work/refusal" 2>&1; then echo "not refused: $*"; return 1; fi
  grep -qF -- "$words" "$work/refusal" || { echo "refused, but without '$words':"; cat "$work/refusal"; return 1; }
}
render() { # values file: as for each version of Kubernetes, which decides about some of the objects
  local version
  for version in $KUBERNETES; do
    mkdir -p "$work/rendered/$version"
    helm template demo $CHART --namespace openebs --kube-version "$version" --values "$1" \
      >"$work/rendered/$version/$(basename "$1" -values.yaml).yaml" || return 1
  done
}
no_wildcard() { # file...: also without Python, so that a rule with all rights never slips through
  awk '/^kind: / { role = /Role$/ } role { print FILENAME ": " $0 }' "$@" >"$work/roles" &&
    [ -s "$work/roles" ] && ! grep -E "[^*]\*([]\"', ]|$)" "$work/roles"
}
same() { # file file
  cmp "$1" "$2" && [ -s "$1" ]
}
renders() { # text [helm option...]
  helm template demo $CHART "${@:2}" >"$work/text" && grep -qF -- "$1" "$work/text"
}
omits() { # text [helm option...]
  helm template demo $CHART "${@:2}" >"$work/text" && ! grep -F -- "$1" "$work/text"
}
pool_port_rules() { # count [helm option...]
  [ "$(helm template demo $CHART --set networkPolicy.enabled=true "${@:2}" | grep -cF '{port: 12000}')" = "$1" ]
}
# `helm upgrade --reuse-values` replaces values.yaml with that of the installed release.
same_without_csi_values() { # [helm option...]
  local options=("$SNAPSHOT_API" --set snapshotController.enabled=true --set csiController.resizer.image=mirror/resizer:1)
  options+=("$@")
  rm -rf "$work/reused"
  cp -r $CHART "$work/reused"
  awk '/^[a-z]/ { drop = /^(csi|sharedVolumes|snapshotController|volumeSnapshotClass|tls|storageNetwork|networkPolicy|metrics|podFailover|placement)/ } !drop && !/^ *(keepFreePercent|systemCritical)/' $CHART/values.yaml >"$work/reused/values.yaml"
  helm template demo $CHART "${options[@]}" >"$work/fresh.yaml" &&
    helm template demo "$work/reused" "${options[@]}" | diff "$work/fresh.yaml" -
}
check_monitoring() { # sed script that spoils the rendered chart first
  mkdir -p "$work/monitoring" &&
    sed "$1" "$work/rendered/${KUBERNETES##* }/monitoring.yaml" >"$work/monitoring/chart.yaml" &&
    cp tests/monitoring/alerts.yaml "$work/monitoring/tests.yaml" &&
    $PYTHON tests/tools/monitoring.py "$work/monitoring/chart.yaml" "$work/monitoring"
}
crds_of() { grep -v '^#\|^---$\|^$\|helm.sh/resource-policy' | awk '/^apiVersion:/ { printf "\n" } { printf "%s\\n", $0 }' | grep 'kind: CustomResourceDefinition' | sort; }
renders_every_crd() {
  helm template demo $CHART --no-hooks --include-crds | crds_of >"$work/rendered-crds" &&
    cat $CHART/crds/*.yaml | crds_of >"$work/crds" && same "$work/crds" "$work/rendered-crds" ||
    { echo "run scripts/copy-shared-crds.sh"; return 1; }
}
helm_installs_only() { # the plurals of the CRDs that Helm applies unchecked
  diff <(printf '%s\n' "$@") <(helm show crds $CHART | sed -n 's/^    plural: //p' | sort)
}
job_names() { helm template demo $CHART "$@" | grep -A2 '^kind: Job$' | sed -n 's/^  name: //p'; } # [helm option...]
jobs_are_renamed_by() { # helm option...
  [ -n "$(job_names)" ] && diff <(job_names) <(job_names) && ! job_names "$@" | grep -Fx "$(job_names)"
}
job_names_fit_a_label() { ! job_names --set "fullnameOverride=$(printf '%060d' 0 | tr 0 x)" | grep '.\{64\}'; }
privileged_accounts_are() { # account...
  diff <(printf '%s\n' "$@") <(helm template demo $CHART "$OPENSHIFT_API" --show-only templates/rbac-openshift.yaml | sed -n 's/^    name: //p')
}
# A root with this machine's tools, of which one is replaced by a program that knows no options.
image_with_old() { # tool
  rm -rf "$work/old" "$work/old-image"
  image/rootfs.sh "$work/static" "$work/old" && cp "$work/static" "$work/old/usr/sbin/$1" &&
    image/rootfs.sh "$work/static" "$work/old-image" "$work/old"
}
package_is_whole() { # directory image
  (cd "$1" && sha256sum --check SHA256SUMS) && helm template demo "$1"/*.tgz >"$work/text" && grep -qF "image: $2" "$work/text"
}

if command -v helm >/dev/null; then
  for values in "$CHART"/ci/*-values.yaml; do
    name=$(basename "$values" -values.yaml)
    ok "helm lint, $name" helm lint --strict $CHART --namespace openebs --values "$values"
    ok "helm template, $name" render "$values"
  done
  ok "TLS can be turned off" renders --tls=false --set tls.enabled=false
  ok "a certificate lifetime that is too short is refused" refused "four times" helm template demo $CHART --set tls.lifetimeSeconds=60
  ok "network policies can be enabled" renders "kind: NetworkPolicy" --set networkPolicy.enabled=true
  storage=--set=storageNetwork.subnet=192.168.10.0/24
  ok "there is no storage network by default" omits --storage-network
  ok "one value sets a storage network" renders --storage-network=192.168.10.0/24 $storage
  ok "it may use IPv6" renders --storage-network=fd00:10::/64 --set storageNetwork.subnet=fd00:10::/64
  ok "it can be added to reused values" same_without_csi_values $storage
  ok "it needs TLS" refused "needs mutual TLS" helm template demo $CHART $storage --set tls.enabled=false
  ok "it must be a subnet" refused subnet helm template demo $CHART --set storageNetwork.subnet=192.168.10.1
  for subnet in fd00:::/64 fd00::1::/64 fd00:1:/64 fd00:1:2/64; do
    ok "$subnet is not one" refused subnet helm template demo $CHART --set storageNetwork.subnet=$subnet
  done
  ok "the pools' policy has one rule for their port" pool_port_rules 1
  ok "and one for the nodes with a storage network" pool_port_rules 2 $storage
  ok "without pod failover the operator may not delete pods" omits demo-pod-failover --set podFailover.enabled=false
  ok "rebalancing can be turned off" omits --rebalance --set placement.rebalance=false
  ok "storage pods are stopped last" renders --priority-class=system-node-critical
  ok "a PriorityClass of the user's is kept" omits system-node-critical --set priorityClasses.node.name=own
  ok "the SMART probe is switched on" renders --smart
  ok "an unknown key is refused" refused opertor helm template demo $CHART --set opertor.replicas=2
  ok "an unknown key of a part is refused" refused replica helm template demo $CHART --set operator.replica=2
  ok "a value out of range is refused" refused replicaCount helm template demo $CHART --set storageClass.replicaCount=9
  ok "a relative kubelet directory is refused" refused kubeletDir helm template demo $CHART --set csiNode.kubeletDir=kubelet
  ok "the kubelet directory may end in a slash" renders '"--kubelet-dir=/my kubelet"' --set 'csiNode.kubeletDir=/my kubelet/'
  ok "reused values get the CSI defaults" same_without_csi_values
  ok "CSI can be disabled" omits csi- "$SNAPSHOT_API" --set csi.enabled=false
  ok "an empty list overrides a CSI default" omits tolerationSeconds --set crds.render=false --set-json 'csiController.tolerations=[]'
  ok "a snapshot class when its CRD exists" renders "kind: VolumeSnapshotClass" "$SNAPSHOT_API"
  ok "no snapshot class otherwise" omits "kind: VolumeSnapshotClass"
  ok "the populator is registered when that API exists" renders "kind: VolumePopulator" --api-versions=populator.storage.k8s.io/v1beta1
  ok "it is not registered otherwise" omits "kind: VolumePopulator"
  ok "no metrics by default" omits BALLAST_METRICS
  ok "no monitoring objects by default" omits monitoring.coreos.com --set metrics.enabled=true
  ok "reused values get the monitoring defaults" same_without_csi_values --set 'metrics.podMonitors.enabled=true,metrics.rules.enabled=true,metrics.dashboard.enabled=true'
  ok "an alert can be left out" omits BallastScrubOverdue --set 'metrics.rules.enabled=true,metrics.rules.disabled={BallastScrubOverdue}'
  ok "an unknown alert is refused" refused "no alert Typo" helm template demo $CHART --set 'metrics.rules.enabled=true,metrics.rules.disabled={Typo}'
  ok "the backup age can be set" renders "vector(7200)" --set metrics.rules.enabled=true,metrics.rules.backupMaxAgeHours=2
  ok "equal host ports are refused" refused "must differ" helm template demo $CHART --set metrics.enabled=true,metrics.hostPorts.ndm=9501
  ok "a rendered install has every CRD once" renders_every_crd
  ok "Helm itself applies no CRD of cStor 3" helm_installs_only storagepoolclaims volumebackuplocations volumebackups volumebackupsources volumehistories volumerestores volumereverts volumeschedules volumestandbys
  ok "CRDs can be left out" omits "kind: CustomResourceDefinition" --set crds.render=false
  ok "rendered Jobs get new names with a new image" jobs_are_renamed_by --set image.tag=next
  ok "the default image has the version of the program" renders "image: ballast:$(scripts/version.sh)"
  ok "an upgrade that keeps the old tag is refused" refused "--set image.tag=" helm template demo $CHART --is-upgrade --set image.tag=0.1.0
  ok "an upgrade may use any other tag" renders "image: ballast:0.1.0-own" --is-upgrade --set image.tag=0.1.0-own
  ok "the NFS image does not inherit a digest" refused sharedVolumes.image helm template demo $CHART --set image.tag=1@sha256:ab
  ok "each image can have its own digest" renders nfs@sha256:cd --set image.tag=1@sha256:ab,sharedVolumes.image=nfs@sha256:cd
  ok "the CSI controller has no local storage" renders "emptyDir: {medium: Memory}" --show-only templates/csi-controller.yaml
  ok "endpoints are not restricted by default" omits demo-nfs-endpoints --kube-version 1.30
  ok "endpoints can be restricted" renders demo-nfs-endpoints --kube-version 1.30 --set sharedVolumes.restrictEndpoints=true
  ok "restricting endpoints needs admission policies" refused "Kubernetes 1.30" helm template demo $CHART --kube-version 1.29 --set sharedVolumes.restrictEndpoints=true
  ok "the names of Jobs fit a label" job_names_fit_a_label
  ok "pods have a fixed user" renders "runAsUser: 65534"
  ok "OpenShift assigns the user" omits "runAsUser: 65534" "$OPENSHIFT_API" --set snapshotController.enabled=true
  ok "OpenShift admits the privileged pods" privileged_accounts_are demo-data demo-ndm demo-csi-node demo-nfs
  ok "no OpenShift role elsewhere" omits securitycontextconstraints
  ok "no rule has a wildcard" no_wildcard "$work"/rendered/*/*.yaml
  if [ -x $PYTHON ]; then
    for version in $KUBERNETES; do
      ok "manifests against Kubernetes $version" $PYTHON tests/tools/manifests.py "$version" $CHART/crds examples "$work/rendered/$version"
    done
    ok "an alert without a test is noticed" refused "has no test" check_monitoring s/BallastPoolFull/BallastUntested/
    ok "a missing runbook section is noticed" refused "no section" check_monitoring 's/#scrub$/#nowhere/'
    ok "an unknown series is noticed" refused "unknown series free_bytes" check_monitoring s/ballast_pool_free_bytes/free_bytes/
    ok "alerts, dashboard and monitors agree with the manual" check_monitoring ''
    if command -v promtool >/dev/null; then
      ok "alert and dashboard queries parse" promtool check rules "$work/monitoring/rules.yaml" "$work/monitoring/queries.yaml"
      ok "every alert fires in its test" promtool test rules "$work/monitoring/tests.yaml"
    else
      skip "alert rules" "promtool is not installed (scripts/install-tools.sh)"
    fi
  else
    skip "manifests against Kubernetes' schemas, and monitoring" "kubernetes-validate is not installed (scripts/install-tools.sh)"
  fi
else
  skip "chart" "helm is not installed (scripts/install-tools.sh)"
fi

# Stands for the program: the image's making does not look inside.
if echo 'int main(void) { return 0; }' | gcc -static -x c -o "$work/static" - 2>"$work/output"; then
  ok "an image is made" image/build.sh --binary "$work/static" --tag example.com/ballast:1 --output "$work/1.tar"
  touch -d yesterday "$work/static"
  ok "an image is made again" image/build.sh --binary "$work/static" --tag example.com/ballast:1 --output "$work/2.tar"
  ok "the same program gives the same image" same "$work/1.tar" "$work/2.tar"
  ok "the image is whole" python3 tests/tools/image.py "$work/1.tar" example.com/ballast:1
  if command -v helm >/dev/null; then
    ok "a release is packaged" scripts/package.sh --binary "$work/static" --tag example.com/ballast:1 --output "$work/package"
    ok "a release is packaged under its version" scripts/package.sh --binary "$work/static" --output "$work/default"
    ok "its chart leaves no tag for --reuse-values to keep" grep -x '  tag: ""' <(helm show values "$work"/default/*.tgz)
    ok "its checksums hold and its chart names the image" package_is_whole "$work/package" example.com/ballast:1
  else
    skip "package" "helm is not installed (scripts/install-tools.sh)"
  fi
  ok "an old mkfs.ext4 is refused" refused "e2fsprogs 1.47" image_with_old mkfs.ext4
  ok "an old mkfs.xfs is refused" refused "xfsprogs 5.19" image_with_old mkfs.xfs
  ok "an unknown architecture is refused" refused "amd64 or arm64" scripts/package.sh --arch aarch65
  gcc -x c -o "$work/dynamic" - <<<'int main(void) { return 0; }'
  ok "a program that needs a loader is refused" refused "dynamic loader" image/build.sh --binary "$work/dynamic" --output "$work/3.tar"
else
  skip "image" "no static C program can be made here: $(head -n 1 "$work/output")"
fi

result=ok
[ $failed = 0 ] || result=FAILED
echo "test result: $result. $passed passed; $failed failed; $skipped ignored"
[ $failed = 0 ]
