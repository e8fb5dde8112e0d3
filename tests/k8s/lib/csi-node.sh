# shellcheck shell=bash
# Inspects and disturbs the CSI node plugin on $NODE. Source this after csi.sh.

readonly IQN_PREFIX=iqn.2016-09.com.openebs.cstor: NQN_PREFIX=nqn.2016-09.com.openebs.cstor:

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
controllers_of() { # claim: their directories in sysfs, on one line
  local files
  files=$(on_node "grep -lFx $NQN_PREFIX$(volume_of "$1") /sys/class/nvme/*/subsysnqn") && xargs dirname <<<"$files" | xargs
}
nvme_disk_of() { # claim
  local file
  file=$(on_node "grep -lFx $NQN_PREFIX$(volume_of "$1") /sys/class/nvme-subsystem/*/subsysnqn") &&
    on_node "cd ${file%/*}; ls -d nvme*n[0-9]*"
}
has_two_paths() { # claim: exactly two controllers, both connected
  prints $'live\nlive' on_node "for controller in $(controllers_of "$1"); do cat \$controller/state; done"
}
set_nvme_timeout() { # claim seconds: how long I/O waits for a controller
  keep_trying 60 has_two_paths "$1" &&
    on_node "for controller in $(controllers_of "$1"); do echo $2 >\$controller/fast_io_fail_tmo; done"
}
keep_writes_queued() { # claim
  if [ "$CSI_PROTOCOL" = nvme ]; then set_nvme_timeout "$1" 3600; else on_node "echo 3600 >$(session_of "$1")/recovery_tmo"; fi
}

# A number that is 0 at first, and grows whenever the target refuses the node's credentials.
refusals() { # claim
  if [ "$CSI_PROTOCOL" = nvme ]; then
    # The kernel's log wraps, so this is the time of the latest.
    on_node dmesg | awk -F '[][]' -v text="Connect for subsystem $NQN_PREFIX$(volume_of "$1") is not allowed" \
      'index($0, text) { time = $2 } END { print int(time * 10) }'
  else
    grep -c "failed to authenticate with target $IQN_PREFIX$(volume_of "$1")" "$STATE/$NODE/log/iscsid.log" || true
  fi
}
refusals_exceed() { [ "$(refusals "$1")" -gt "$2" ]; } # claim number

disk_of() { # claim: the kernel's name
  local session
  if [ "$CSI_PROTOCOL" = nvme ]; then nvme_disk_of "$1"; return; fi
  session=$(session_of "$1") && on_node "ls $session/device/target*/*/block"
}
staging_of() { # claim
  echo "/var/lib/kubelet/plugins/kubernetes.io/csi/$CSI_DRIVER/$(volume_of "$1" | sha256sum | cut -d' ' -f1)/globalmount"
}
has_no_login() { # volume: no session, controller or node record
  local logins
  logins=$(on_node 'iscsiadm -m session || true; iscsiadm -m node || true; cat /sys/class/nvme/*/subsysnqn || true') &&
    ! grep -F -e "$IQN_PREFIX$1" -e "$NQN_PREFIX$1" <<<"$logins"
}

# Runs a function before the harness's own exit handler, which needs the scenario's exit status.
before_exit() { # function
  # shellcheck disable=SC2064,SC2154
  trap "status=\$?; set +e; $1 >/dev/null 2>&1; (exit \$status); scenario_ends" EXIT
}
