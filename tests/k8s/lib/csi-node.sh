# shellcheck shell=bash
# Inspects and disturbs the CSI node plugin on $NODE. Source this after csi.sh.

readonly IQN_PREFIX=iqn.2016-09.com.openebs.cstor:

on_node() { node_exec "$NODE" sh -ec "$1" sh "${@:2}"; } # script [argument...]

# The plugin shares the node's PID namespace.
plugin_pid() { node_exec "$NODE" pgrep --oldest --full '^ballast csi node'; }
signal_plugin() { # signal
  local pid
  pid=$(plugin_pid) && node_exec "$NODE" kill "-$1" "$pid"
}

session_of() { # claim: its directory in sysfs
  local file
  file=$(on_node "grep -lFx $IQN_PREFIX$(volume_of "$1") /sys/class/iscsi_session/*/targetname") && dirname "$file"
}
disk_of() { # claim: the kernel's name
  local session
  session=$(session_of "$1") && on_node "ls $session/device/target*/*/block"
}
staging_of() { # claim
  echo "/var/lib/kubelet/plugins/kubernetes.io/csi/$CSI_DRIVER/$(volume_of "$1" | sha256sum | cut -d' ' -f1)/globalmount"
}
has_no_login() { # volume: neither a session nor a node record
  local logins
  logins=$(on_node 'iscsiadm -m session || true; iscsiadm -m node || true') && ! grep -F "$IQN_PREFIX$1" <<<"$logins"
}

# Runs a function before the harness's own exit handler, which needs the scenario's exit status.
before_exit() { # function
  # shellcheck disable=SC2064,SC2154
  trap "status=\$?; set +e; $1 >/dev/null 2>&1; (exit \$status); scenario_ends" EXIT
}
