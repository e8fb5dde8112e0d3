# shellcheck shell=bash
# Returns a cluster to the state in which it started, so that the next scenario can use it. Sourced, never run.

# Prints what a scenario could leave behind: objects, the nodes' settings, their addresses, and the guests' disks.
cluster_inventory() {
  local kinds node
  # A node's lease can appear after the node has become ready.
  kinds=$(kubectl api-resources --verbs=list -o name | grep -vE '^(events|componentstatuses)(\.|$)' | paste -sd,) &&
    kubectl get "$kinds" --all-namespaces --no-headers 2>/dev/null \
      -o custom-columns=KIND:.kind,NAMESPACE:.metadata.namespace,NAME:.metadata.name | tr -s ' ' |
    grep -v '^Lease kube-node-lease ' &&
    kubectl get nodes -o json | jq -r '.items[] | .metadata.name + " " + (
      (.metadata.labels | to_entries[] | "label \(.key)=\(.value)"),
      (.spec.taints[]? | "taint \(.key)"),
      (.status.conditions[] | select(.type == "Ready") | "ready \(.status)"))' || return 1
  for node in $ALL_NODES; do
    node_exec "$node" sh -c 'ip -o address show scope global | awk "\$2 ~ /^eth/ { print \$2, \$4 }"
      ls /run/ballast-k8s/stopped' | sed "s/^/$node /" || return 1
  done
  for node in $UML_NODES; do
    node_exec "$node" sh -c 'grep -vw "ubd.*" /proc/partitions; iscsiadm -m node 2>/dev/null; true' | sed "s/^/$node /" || return 1
  done
}

cluster_remember() { retry 30 record_inventory; }
record_inventory() {
  # A node keeps this taint for a moment after it has become ready.
  cluster_inventory >"$STATE/inventory" && ! grep -q 'taint node.kubernetes.io/not-ready' "$STATE/inventory"
}
inventory_is_unchanged() { cluster_inventory >"$STATE/inventory.now" && diff "$STATE/inventory" "$STATE/inventory.now"; }

# Removes what outlives the chart by design. Prints any other difference from the remembered state, and then fails.
cluster_restore() {
  local node
  kubectl delete namespace openebs --ignore-not-found --wait=false >/dev/null &&
    kubectl delete customresourcedefinitions --all --timeout=30s >/dev/null &&
    kubectl label nodes --all topology.cstor.openebs.io/nodeName- >/dev/null || return 1
  for node in $ALL_NODES; do node_exec "$node" rm -rf /var/openebs || return 1; done
  for node in $UML_NODES; do node_exec "$node" dmesg --clear || return 1; done
  retry 45 inventory_is_unchanged || inventory_is_unchanged
}
