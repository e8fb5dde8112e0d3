#!/usr/bin/env bash
# Measures the operator against a mock API server, pools and targets, on sockets in a network namespace of its own.
# It fails if the operator exceeds the chart's memory limit, writes while idle, or reports a fault.
#
#   benches/operator.sh [OPTION...]     see --help
#
#   BALLAST_BIN  the binary (a release build)
#   PYTHON       version 3.11 or newer, with aiohttp, grpc and protobuf (/usr/bin/python3)
set -euo pipefail
cd "$(dirname "$0")/.."
source benches/lib/common.sh

require ip protoc unshare
[ -n "${BALLAST_BIN:-}" ] || cargo build --release -p ballast
ballast=$(realpath "${BALLAST_BIN:-target/release/ballast}")
limit=$(sed -n '/^operator:/,/^[a-z]/s/.*limits: {memory: \([0-9]*\)Mi}/\1/p' charts/ballast/values.yaml)

dir=$(mktemp -d)
trap '[ $? = 0 ] || [ ! -e "$dir/operator.log" ] || tail -n 10 "$dir/operator.log" >&2; rm -rf "$dir"' EXIT
protoc --proto_path crates/api/proto --python_out "$dir" crates/api/proto/*.proto
env --chdir "$dir" PYTHONPATH="$dir" GRPC_VERBOSITY=NONE OUTER_NETWORK="$(readlink /proc/self/ns/net)" \
  unshare --map-root-user --net --pid --mount-proc --kill-child \
  "${PYTHON:-/usr/bin/python3}" -B "$PWD/benches/operator/measure.py" --ballast "$ballast" --limit-mib "$limit" "$@"
