#!/usr/bin/env bash
# Mutual TLS in a default install: every RPC in the proto files is refused without the right role. Under a
# writing pod, the certificates are renewed and the operator's CA is replaced by an external one.
#
# cluster: nodes=3 uml=1
# minutes: 15
# covers: crates/rpc/ crates/api/proto/ crates/operator/src/tls/ crates/replica/ crates/target/ charts/
source "$K8S_LIB/scenario.sh"
source "$K8S_LIB/ballast.sh"
source "$K8S_LIB/csi.sh"
source "$K8S_DIR/workloads/lines.sh"

readonly OK=0 PERMISSION_DENIED=7 UNAUTHENTICATED=16
readonly VALUES=(--set tls.lifetimeSeconds=400 --set tls.propagationSeconds=100 --set networkPolicy.enabled=true)

workloads() {
  csi_claim data 1Gi
  csi_claim other 1Gi
  csi_pod writer data
  # An ordinary pod, except that it borrows curl from its node.
  cat <<YAML
---
apiVersion: v1
kind: Pod
metadata: {name: client, namespace: $NS}
spec:
  nodeName: node1
  terminationGracePeriodSeconds: 1
  containers:
  - {name: main, image: "busybox:test", command: [sleep, '100000'], volumeMounts: [{name: node, mountPath: /node, readOnly: true}]}
  volumes: [{name: node, hostPath: {path: /}}]
YAML
}
methods() {
  awk '/^package / {package = substr($2, 1, length($2) - 1)} /^service / {service = $2}
    $1 == "rpc" {sub(/\(.*/, "", $2); print package "." service "/" $2}' "$K8S_DIR"/../../crates/api/proto/*.proto
}
secret_file() { kubectl -n "$SPACE" get secret "$1" -o json | jq -r --arg key "$2" '.data[$key] | @base64d'; }
copy_credentials() { # secret name
  local file
  for file in ca.crt tls.crt tls.key; do
    secret_file "$1" $file | node_exec node1 tee "/tmp/$2-$file" >/dev/null || return 1
  done
}
# Prints the gRPC status of a call from the client pod.
status_of() { # anonymous|credentials pool|target method [message in hex]
  local address=$pool message=${4:-} options
  [ "$2" = pool ] || address=$target
  options=(--http2-prior-knowledge "http://$address/$3")
  if [ "$1" != anonymous ]; then
    options=(--http2 --cacert "/tmp/$1-ca.crt" --cert "/tmp/$1-tls.crt" --key "/tmp/$1-tls.key"
      --connect-to "::$address" "https://$2.ballast.internal/$3")
  fi
  # curl can miss a response or a TLS alert that arrives before it has sent the whole request.
  : >"$SCRATCH/response"
  for _ in {1..20}; do
    printf '00%08x%s' $((${#message} / 2)) "$message" | busybox xxd -r -p |
      k exec -i client -- chroot /node curl --silent --max-time 10 --verbose --header content-type:application/grpc \
        --header te:trailers --data-binary @- "${options[@]}" >>"$SCRATCH/response" 2>&1 || true
    if sed -n 's/^.*grpc-status: \([0-9]*\).*/\1/p' "$SCRATCH/response" | grep -m 1 .; then return; fi
  done
  return 1
}
refused_everywhere_but() { # credentials status pattern-of-allowed-methods
  local method server count=0
  for method in $(methods | grep -vE "$3"); do
    server=pool
    [[ $method != *.Target* ]] || server=target
    prints "$2" status_of "$1" $server "$method" || { echo "$method"; return 1; }
    count=$((count + 1))
  done
  [ $count -gt 0 ]
}
volume_id() { kubectl -n "$SPACE" get cstorvolume "$(volume_of "$1")" -o 'jsonpath={.metadata.uid}' | tr -d -; }
create_ca() { # RSA in PKCS #1, as cert-manager writes it by default
  openssl genrsa -traditional -out "$SCRATCH/ca.key" 2048 &&
    openssl req -x509 -key "$SCRATCH/ca.key" -subj '/O=Example/CN=Storage CA' -days 1 -out "$SCRATCH/ca.crt" &&
    kubectl -n "$SPACE" create secret tls external-ca --cert "$SCRATCH/ca.crt" --key "$SCRATCH/ca.key"
}
certificate_differs() { [ "$(secret_file ballast-tls-pool tls.crt)" != "$1" ]; }
is_not_served() { ! status_of "$@" && grep -iE 'alert|reset' "$SCRATCH/response"; }

csi_begin csi-tls "${VALUES[@]}"
expect "a new install requires TLS" required secret_file ballast-tls-pool mode
first_certificate=$(secret_file ballast-tls-pool tls.crt)
check "two claims and two pods" apply workloads
for pod in writer client; do eventually 240 "the $pod pod runs" pod_is_ready "$NS" $pod; done
start_lines writer
pool=$(csi_pools | jq -r '.items[0].status.endpoint')
target=$(kubectl -n "$SPACE" get cstorvolume "$(volume_of data)" -o 'jsonpath={.spec.targetIP}'):7777

for server in pool target; do
  expect "a $server serves health checks to anyone" $OK status_of anonymous $server grpc.health.v1.Health/Check
done
check "all $(methods | wc -l) RPCs refuse a pod without credentials" refused_everywhere_but anonymous $UNAUTHENTICATED '^$'
# The certificates are short-lived, so each is copied just before its use.
check "a target's credentials are copied" copy_credentials "$(volume_of other)-target-tls" target
check "a target may only open volumes" refused_everywhere_but target $PERMISSION_DENIED 'Replica/Volume$'
check "a pool's are copied" copy_credentials ballast-tls-pool pool
check "a pool may only replicate" refused_everywhere_but pool $PERMISSION_DENIED '(Rebuild|Integrity|MapRepair|Copies|Points)/|Replica/(Peer|ReadCopy|InstallSnapshot)$'
check "the control plane's are copied" copy_credentials ballast-tls-control control
check "the control plane may not read or write data" refused_everywhere_but control $PERMISSION_DENIED \
  '\.(Pool|Target)[A-Za-z]*/|SnapshotReader/Changes$|StandbySnapshots/(View|ChangeSnapshot|PauseWrites|TakePaused|ResumeWrites)$'
expect "the control plane is served" $OK status_of control pool ballast.control.v1.PoolControl/Status
check "the target's are copied again" copy_credentials "$(volume_of other)-target-tls" target
expect "a target may ask about its volume" $OK status_of target pool ballast.replica.v1.Replica/Owner "0a10$(volume_id other)"
expect "but not about another" $PERMISSION_DENIED status_of target pool ballast.replica.v1.Replica/Owner "0a10$(volume_id data)"
expect "nor view its snapshots" $PERMISSION_DENIED status_of target pool ballast.control.v1.StandbySnapshots/View "0a10$(volume_id data)"
expect "nor open it" $PERMISSION_DENIED status_of target pool ballast.replica.v1.Replica/Volume "12120a10$(volume_id data)"

eventually 200 "the certificates are renewed" certificate_differs "$first_certificate"
check "unexpired credentials of the old CA are copied" copy_credentials ballast-tls-control old
check "an external CA is created" create_ca
check "the chart is told to use it" install_ballast --set ndm.sparse.size=$((8 << 30)) "${VALUES[@]}" --set tls.caSecret=external-ca
eventually 400 "only the external CA is trusted" prints "$(cat "$SCRATCH/ca.crt")" secret_file ballast-tls-control ca.crt
check "new credentials are copied" copy_credentials ballast-tls-control control
expect "a running pool accepts them" $OK status_of control pool ballast.control.v1.PoolControl/Status
check "the old certificate is paired with the new CA" node_exec node1 cp /tmp/control-ca.crt /tmp/old-ca.crt
eventually 120 "it is refused" is_not_served old pool ballast.control.v1.PoolControl/Status
echo "the longest pause during the rotation was $(longest_line_pause writer)"
check "no pool or target has restarted" prints 0 jq '[.items[].status.containerStatuses[].restartCount] | add' \
  <(kubectl -n "$SPACE" get pods -l 'app in (cstor-pool, cstor-volume-manager)' -o json)
check "a pool is killed, so that its peers reconnect" kill_process_of "$(pod_of app=cstor-pool)"
check "so is the target" kill_process_of "$(target_of data)"
lines_continue writer "with the new certificates"
eventually 120 "the volume is healthy" volume_is_healthy data
check "an administrator can use the operator's pod" kubectl -n "$SPACE" exec deployment/openebs-operator -- ballast pool list --at "$pool"
verify_lines writer
csi_end
check "the external CA is deleted" kubectl -n "$SPACE" delete secret external-ca
