#!/usr/bin/env bash
# The node plugin on a node whose default CHAP algorithm is unusable, as MD5 is in FIPS mode, and
# whose record database holds another driver's unreadable record. It changes the node's open-iscsi
# settings.
#
# cluster: nodes=3 uml=1 alone
# minutes: 15
# covers: crates/csi/src/node/
# shellcheck source=/dev/null
source "$K8S_LIB/scenario.sh"
source "$K8S_LIB/ballast.sh"
source "$K8S_LIB/csi.sh"
source "$K8S_LIB/csi-node.sh"

NODE=$(awk '{ print $NF }' <<<"$UML_NODES")
export NODE REPLICAS=1
readonly FOREIGN=iqn.2000-01.test.other:disk ORPHAN=${IQN_PREFIX}orphan

create_record() { # iqn user
  local record="iscsiadm -m node -T $1 -p 127.0.0.1:3260"
  on_node "$record -o new; $record -o update -n node.session.auth.username -v $2"
}
restore_node() { on_node "rm -rf /etc/iscsi/nodes/$FOREIGN; sed -i /chap_algs/d /etc/iscsi/iscsid.conf"; }

csi_begin csi-initiator
before_exit restore_node

# The target does not support SHA-1.
check "the node offers only SHA-1" on_node 'echo "node.session.auth.chap_algs = SHA1" >>/etc/iscsi/iscsid.conf'
check "an orphaned node record" create_record "$ORPHAN" "csi-$(printf '%032d' 0)"
check "another driver's record" create_record $FOREIGN admin
check "it gets an unknown setting" on_node "echo 'node.future = 1' >>/etc/iscsi/nodes/$FOREIGN/127.0.0.1,3260"
check "iscsiadm can no longer list records" on_node '! iscsiadm -m node'
check "the plugin is killed" signal_plugin KILL
eventually 120 "the orphan is swept" on_node "test ! -e /etc/iscsi/nodes/$ORPHAN"
check "the other record is kept" on_node "test -e /etc/iscsi/nodes/$FOREIGN"

check "a claim" apply csi_claim data 1Gi
check "a pod" apply csi_pod writer data
eventually 180 "the pod runs" pod_is_ready "$NS" writer
check "it writes" in_pod writer 'echo data >/data/file; sync -f /data'
check "the node's settings are restored" restore_node
csi_end
