#!/usr/bin/env bash
# Trims on schedule and on request free space in every pool. A VolumeAttributesClass changes a volume in use.
#
# cluster: nodes=3 uml=1
# minutes: 15
# covers: crates/csi/ crates/pool/ crates/target/ crates/operator/src/volumes/
source "$K8S_LIB/scenario.sh"
source "$K8S_LIB/ballast.sh"
source "$K8S_LIB/csi.sh"

readonly FILE_MIB=64
# A volume's log keeps the blocks of its last 128 MiB of writes.
readonly LOG_MIB=144

attributes() { # name parameters
  cat <<YAML
---
apiVersion: storage.k8s.io/v1
kind: VolumeAttributesClass
metadata: {name: $NS-$1, labels: {$CSI_OWNER_LABEL: $NS}}
driverName: $CSI_DRIVER
parameters: {$2}
YAML
}
workloads() {
  attributes small 'replicaCount: "1"'
  attributes large "replicaCount: '$CSI_REPLICAS', maxIOPS: '20'"
  attributes unlimited 'maxIOPS: none'
  attributes impossible 'replicaCount: "5"'
  csi_class "$NS-xfs" 'fsType: xfs' 'trimIntervalDays: none'
  # Both are large enough to be trimmed in several steps.
  csi_claim ext4 10Gi
  CLASS=$NS-xfs csi_claim xfs 10Gi
  csi_claim block 1Gi 'volumeMode: Block' "volumeAttributesClassName: $NS-small"
  csi_pod ext4 ext4
  csi_pod xfs xfs
  csi_block_pod block block
}
annotate() { kubectl -n "$SPACE" annotate cstorvolume "$(volume_of "$1")" --overwrite "$2"; } # claim key=value
used_mib() { # of each pool
  csi_pools | jq -r '.items[].status.capacity.used' | numfmt --from=iec --to-unit=1Mi | paste -sd' '
}
usage_is_steady() {
  local earlier
  earlier=$(used_mib) && sleep 15 && [ "$(used_mib)" = "$earlier" ]
}
every_pool_changed() { # earlier used_mib, operator, MiB
  jq -en --argjson before "[${1// /,}]" --argjson now "[$(used_mib | tr ' ' ,)]" \
    "[\$now, \$before] | ., (transpose | all(.[0] - .[1] $2 $3))"
}
has_event() { # claim reason
  kubectl -n "$SPACE" get events --field-selector "involvedObject.name=$(volume_of "$1"),reason=$2" -o name | grep .
}
kept_digest() { in_pod "$1" 'set -o pipefail; dd if=/data/kept bs=1M iflag=direct status=none | md5sum'; }
use_class() { k patch pvc block --patch "{\"spec\": {\"volumeAttributesClassName\": \"$NS-$1\"}}"; }
has_class() { prints "$NS-$1" k get pvc block -o 'jsonpath={.status.currentVolumeAttributesClassName}'; }
healthy_replicas() {
  kubectl -n "$SPACE" get cstorvolumereplicas -l "openebs.io/persistent-volume=$(volume_of block)" -o json |
    jq -r '[.items[].status.phase] | if all(. == "Healthy") then length else . end'
}
# 100 reads take at least 4 s at 20 per second. Without a limit, the check is retried until a run is faster.
reads_take() { # operator seconds
  in_pod block "start=\$(date +%s); dd if=/dev/data of=/dev/null bs=4k count=100 iflag=direct; [ \$((\$(date +%s) - start)) $1 $2 ]"
}
after_resync() { resync_target && "$@"; }
resync_target() { kubectl -n "$SPACE" annotate pod "$(target_of block)" --overwrite "ballast.test/resync=$(date +%s%N)"; }

csi_begin csi-trim
check "three claims and their pods are created" apply workloads
for pod in ext4 xfs block; do eventually 240 "the $pod pod runs" pod_is_ready "$NS" $pod; done

for claim in ext4 xfs; do
  eventually 120 "$claim: the pools have finished freeing space" usage_is_steady
  before=$(used_mib)
  check "$claim: two files are written" in_pod $claim "dd if=/dev/urandom of=/data/kept bs=1M count=4 conv=fsync
    mkdir /data/a; for n in \$(seq $((FILE_MIB / 4))); do mkdir /data/a/\$n; cp /data/kept /data/a/\$n/; done; sync"
  digest=$(kept_digest $claim)
  check "$claim: later writes replace them in the log" in_pod $claim \
    "for n in \$(seq $((LOG_MIB / 4))); do cat /data/kept; done >/data/later; sync"
  eventually 90 "$claim: every pool stores all that" every_pool_changed "$before" '>=' $((FILE_MIB + LOG_MIB))
  before=$(used_mib)
  check "$claim: the copies are deleted" in_pod $claim 'rm -r /data/a'
  if [ $claim = ext4 ]; then
    check "its last trim was eight days ago" annotate $claim "openebs.io/trimmed={\"at\": \"$(date -ud '8 days ago' +%FT%TZ)\"}"
  else
    check "a trim is requested" annotate $claim "openebs.io/trim=$(date +%s)"
  fi
  eventually 120 "$claim: the trim is reported" has_event $claim Trimmed
  eventually 180 "$claim: every pool has freed the space" every_pool_changed "$before" '<=' $((-FILE_MIB * 9 / 10))
  expect "$claim: the other file is intact" "$digest" kept_digest $claim
done

expect "a new volume takes its class's replica count" 1 healthy_replicas
digest=$(in_pod block 'head -c 4194304 /dev/urandom | tee /tmp/pattern | md5sum')
check "it is written" in_pod block 'dd if=/tmp/pattern of=/dev/data bs=1M conv=fsync'
target=$(target_of block)
check "the claim asks for more replicas than there are pools" use_class impossible
eventually 60 "that is infeasible" prints Infeasible k get pvc block -o 'jsonpath={.status.modifyVolumeStatus.status}'
check "the claim asks for more replicas and a limit" use_class large
eventually 60 "the class applies" has_class large
eventually 180 "the replicas are rebuilt" prints "$CSI_REPLICAS" healthy_replicas
eventually 120 "reads are limited" after_resync reads_take -ge 4
check "the claim asks for no limit" use_class unlimited
eventually 120 "the limit is lifted" after_resync reads_take -le 2
check "the claim asks for one replica" use_class small
eventually 180 "the others are removed" prints 1 healthy_replicas
expect "the data is intact" "$digest" in_pod block 'dd if=/dev/data bs=1M count=4 iflag=direct status=none | md5sum'
expect "the target has not restarted" "$target" target_of block
check "the workloads are deleted" csi_delete_workloads
check "the classes are deleted" kubectl delete volumeattributesclasses -l "$CSI_OWNER_LABEL=$NS" --wait=false
csi_end
