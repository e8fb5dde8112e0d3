# shellcheck shell=bash
# The cluster's network: namespaces of its own, joined by one bridge. Sourced, never run.
#
#   namespace ...-control        namespace ...-node1         namespace ...-uml1        guest
#   bridge 10.77.0.1 <- node1 <-> eth0 10.77.0.11
#                    <- uml1 <-------------------------> eth0 <- bridge -> tap0 <-> eth0 10.77.0.101
#
# A node's pods have the addresses 10.88.N.0/24, N being the last number of the node's own address. Nothing leads out:
# no interface of any of these namespaces reaches the machine's own network.

readonly CONTROL_ADDRESS=10.77.0.1
# With IP_FAMILY=6, pods and Services have IPv6 addresses only (fd88:N::/64, fd96::/112); nodes have both kinds.
readonly IP_FAMILY=${IP_FAMILY:-4}
if [ "$IP_FAMILY" = 6 ]; then
  readonly API_ADDRESS=fd77::1 SERVICE_RANGE=fd96::/112 FIRST_SERVICE=fd96::1 POD_RANGE=fd88::/16 ANYWHERE=::/0
else
  readonly API_ADDRESS=$CONTROL_ADDRESS SERVICE_RANGE=10.96.0.0/16 FIRST_SERVICE=10.96.0.1 POD_RANGE=10.88.0.0/16 ANYWHERE=0.0.0.0/0
fi

namespace_of() { echo "ballast-k8s-$ID-$1"; }
inside_network() { # node command...: runs it with the node's network, and nothing else of it
  local namespace
  namespace=$(namespace_of "$1")
  shift
  nsenter --net="/run/netns/$namespace" "$@"
}

node_number() { # node1 -> 11, uml1 -> 101
  case $1 in
    node*) echo $((10 + ${1#node})) ;;
    uml*) echo $((100 + ${1#uml})) ;;
  esac
}
node_address() { echo "10.77.0.$(node_number "$1")"; }
pod_gateway() { if [ "$IP_FAMILY" = 6 ]; then echo "fd77::$(node_number "$1")"; else node_address "$1"; fi; }
pod_range() { if [ "$IP_FAMILY" = 6 ]; then echo "fd88:$(node_number "$1")::/64"; else echo "10.88.$(node_number "$1").0/24"; fi; }

network_up() {
  local control node
  control=$(namespace_of control)
  ip netns add "$control"
  ip -n "$control" link set lo up
  ip -n "$control" link add cluster type bridge
  ip -n "$control" addr add "$CONTROL_ADDRESS/24" dev cluster
  ip -n "$control" link set cluster up
  # Frames between nodes are none of this namespace's business.
  inside_network control sysctl -qw net.bridge.bridge-nf-call-iptables=0
  # The nodes' default route leads here, and what belongs to nobody is refused at once instead of timing out.
  inside_network control sysctl -qw net.ipv4.ip_forward=1
  ip -n "$control" route add unreachable default
  if [ "$IP_FAMILY" = 6 ]; then
    ip -n "$control" addr add "$API_ADDRESS/64" dev cluster nodad
    inside_network control sysctl -qw net.bridge.bridge-nf-call-ip6tables=0
  fi
  for node in $ALL_NODES; do
    ip -n "$control" route add "$(pod_range "$node")" via "$(pod_gateway "$node")"
  done
}

# The cable between the bridge and a node, whose namespace is made anew: a machine that boots has no old rules.
network_attach() { # node
  local control namespace
  control=$(namespace_of control) namespace=$(namespace_of "$1")
  network_detach "$1"
  ip netns add "$namespace"
  ip -n "$control" link add "$1" type veth peer name eth0 netns "$namespace"
  ip -n "$control" link set "$1" master cluster up
  ip -n "$namespace" link set lo up
}
network_detach() { # node
  local control namespace
  control=$(namespace_of control) namespace=$(namespace_of "$1")
  ip -n "$control" link delete "$1" 2>/dev/null || true
  [ ! -e "/run/netns/$namespace" ] || ip netns delete "$namespace"
}

# What a node must do to be part of it, as input for `ip -batch`.
network_commands() { # node
  local other
  echo "link set lo up"
  echo "link set eth0 up"
  echo "addr add $(node_address "$1")/24 dev eth0"
  echo "route add default via $CONTROL_ADDRESS"
  if [ "$IP_FAMILY" = 6 ]; then
    echo "addr add $(pod_gateway "$1")/64 dev eth0 nodad"
    echo "route add ::/0 via $API_ADDRESS"
  fi
  for other in $ALL_NODES; do
    [ "$other" = "$1" ] || echo "route add $(pod_range "$other") via $(pod_gateway "$other")"
  done
}

# A second bridge, which a scenario can add. It reaches no guest, and a node that boots loses its eth1.
readonly STORAGE_RANGE=10.78.0.0/24
storage_network_up() { inside_network control ip link add storage up type bridge; }
storage_network_cut() { inside_network control ip link set storage down; } # the nodes keep their carrier
storage_network_mend() { inside_network control ip link set storage up; }
storage_network_attach() { # node
  ip -n "$(namespace_of control)" link add "$1-storage" type veth peer name eth1 netns "$(namespace_of "$1")" &&
    inside_network control ip link set "$1-storage" master storage up &&
    inside_network "$1" ip link set eth1 up &&
    storage_network_address "$1" "$(node_number "$1")"
}
storage_network_address() { # node last-number
  inside_network "$1" ip -4 addr flush dev eth1 &&
    inside_network "$1" ip addr add "${STORAGE_RANGE%.*}.$2/24" dev eth1
}
storage_network_down() {
  local node
  for node in $ALL_NODES; do inside_network control ip link delete "$node-storage" 2>/dev/null || true; done
  inside_network control ip link delete storage
}

network_down() {
  local namespace
  for namespace in /run/netns/ballast-k8s-"$ID"-*; do
    [ ! -e "$namespace" ] || ip netns delete "${namespace##*/}" || true
  done
}
