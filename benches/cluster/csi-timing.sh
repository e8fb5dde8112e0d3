#!/usr/bin/env bash
# Measures the time from creating a PVC and its pod until the pod is ready, for CSI and in-tree volumes, and the
# idle node plugin's memory. It prints the figures and sets no limit on them. ROUNDS (6) is the number of pairs.
#
# cluster: nodes=3 uml=1
# minutes: 15
# covers: crates/csi/ crates/operator/
source "$K8S_LIB/scenario.sh"
source "$K8S_LIB/ballast.sh"
source "$K8S_LIB/csi.sh"

readonly ROUNDS=${ROUNDS:-6}
[[ $ROUNDS =~ ^[1-9][0-9]?$ ]] || { complain "ROUNDS must be 1 to 99"; exit 2; }

classes() { csi_class "$NS-csi" && in_tree_class "$NS-in-tree"; }
workload() { CLASS=$NS-$1 csi_claim "$2" 1Gi && csi_pod "$2" "$2"; } # kind name

# Appends the seconds until the claim was bound and until the pod was ready to the kind's file.
measure() { # kind name
  local begun bound
  begun=$(date +%s%N)
  apply workload "$1" "$2" || return 1
  k wait "pvc/$2" --for 'jsonpath={.status.phase}=Bound' --timeout=180s || return 1
  bound=$(since "$begun")
  k wait "pod/$2" --for condition=Ready --timeout=300s || return 1
  echo "$bound $(since "$begun")" >>"$SCRATCH/$1"
}
remove() { csi_delete_workloads && keep_trying 180 csi_no_object_is_left && keep_trying 60 csi_nodes_are_clean; }

samples() { cut -d' ' -f"$2" "$SCRATCH/$1" | sort -n; } # kind column
median() { samples "$@" | awk '{v[NR] = $1} END {printf "%.1f", (v[int((NR + 1) / 2)] + v[int(NR / 2) + 1]) / 2}'; }

node_plugin_memory() {
  local pid
  pid=$(node_exec uml1 pgrep -f '^[^ ]*ballast csi node') || return 1
  node_exec uml1 cat "/proc/$pid/status" | awk '{mib[$1] = $2 / 1024}
    END {printf "%.1f MiB resident (%.1f MiB anonymous), peak %.1f MiB", mib["VmRSS:"], mib["RssAnon:"], mib["VmHWM:"]}'
}

csi_begin csi-timing
check "a class of each kind is created" apply classes
for round in $(seq "$ROUNDS"); do
  # Alternate the order, so that neither kind always follows the other's teardown.
  if ((round % 2)); then kinds=(csi in-tree); else kinds=(in-tree csi); fi
  for kind in "${kinds[@]}"; do
    check "round $round: the $kind pod runs" measure "$kind" "$kind-$round"
    check "round $round: it is removed" remove
  done
done

for kind in csi in-tree; do
  echo "$kind: median $(median $kind 1) s to a bound PVC, $(median $kind 2) s to a ready pod ($(samples $kind 2 | paste -sd' '))"
done
awk -v csi="$(median csi 2)" -v old="$(median in-tree 2)" 'BEGIN {printf "CSI / in-tree: %.2f\n", csi / old}'
memory=$(node_plugin_memory)
echo "idle node plugin: $memory"
echo "load average: $(cut -d' ' -f1-3 /proc/loadavg) on $(nproc) processors"
csi_end
