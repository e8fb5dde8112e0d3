# shellcheck shell=bash
# An S3 server (SeaweedFS) on the control machine's network, which only this cluster can reach.
# Source this after scenario.sh. Its data is in $SCRATCH, so it survives cluster_replace.

PATH=$PATH:${CARGO_TARGET_DIR:-$K8S_DIR/../../target}/tools
readonly S3_ENDPOINT=http://$CONTROL_ADDRESS:8333 S3_BUCKET=backups S3_ACCESS_KEY=test-access S3_SECRET_KEY=test-secret
readonly S3_DIR=$SCRATCH/s3

s3_request() { # method path [curl option...]
  inside_network control curl --disable --silent --show-error --fail --noproxy '*' --max-time 20 --request "$1" \
    --aws-sigv4 aws:amz:us-east-1:s3 --user "$S3_ACCESS_KEY:$S3_SECRET_KEY" \
    --header 'x-amz-content-sha256: UNSIGNED-PAYLOAD' "${@:3}" "$S3_ENDPOINT/$2"
}
s3_is_ready() {
  s3_request PUT "$S3_BUCKET" || true
  s3_request PUT "$S3_BUCKET/probe" --data-binary ready && s3_request GET "$S3_BUCKET/probe"
}

# The server is killed when the scenario's shell ends, so do not call this through `check`.
s3_start() {
  mkdir -p "$S3_DIR"
  jq -n --arg accessKey "$S3_ACCESS_KEY" --arg secretKey "$S3_SECRET_KEY" \
    '{identities: [{name: "test", credentials: [{$accessKey, $secretKey}], actions: ["Admin"]}]}' >"$S3_DIR/s3.json"
  env -i --chdir "$S3_DIR" PATH="$PATH" HOME="$S3_DIR" TMPDIR="$S3_DIR" \
    nsenter --net="/run/netns/$(namespace_of control)" setpriv --pdeathsig KILL \
    weed -logtostderr=true server -ip="$CONTROL_ADDRESS" -ip.bind="$CONTROL_ADDRESS" -dir=. \
    -master.telemetry=false -master.peers=none -master.volumeSizeLimitMB=4096 -volume.max=32 -volume.minFreeSpace=0 \
    -filer -filer.localSocket=filer.sock \
    -s3 -s3.port=8333 -s3.config=s3.json -s3.iam=false -s3.port.iceberg=0 -s3.localSocket=s3.sock \
    </dev/null >>"$STATE/control/log/weed.log" 2>&1 &
  s3_pid=$!
  eventually 120 "the S3 server is ready" s3_is_ready
}
s3_stop() {
  kill -KILL "$s3_pid"
  wait "$s3_pid" 2>/dev/null || true
}

s3_delete_matching() { # regular expression
  local keys key
  keys=$(s3_request GET "$S3_BUCKET" | grep -oP '(?<=<Key>)[^<]+' | grep -E -- "$1") || return 1
  for key in $keys; do s3_request DELETE "$S3_BUCKET/$key" || return 1; done
}
