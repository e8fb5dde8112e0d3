#!/usr/bin/env bash
# Three pools and a target over loopback TCP, as in a cluster. Prints 4 KiB IOPS with TLS as a ratio of
# plaintext, and write IOPS during a rebuild as a ratio of normal.
#
#   benches/tcp.sh                                 builds the release binary
#   BALLAST=target/debug/ballast benches/tcp.sh    ROUNDS (3), RUN_SECONDS (4) and PORT (41000) can be set too
set -euo pipefail
cd "$(dirname "$0")/.."
readonly ROUNDS=${ROUNDS:-3} RUN_SECONDS=${RUN_SECONDS:-4} PORT=${PORT:-41000}
readonly URL=iscsi://127.0.0.1:$PORT/iqn.2016-09.com.openebs.cstor:v/0
scripts/install-tools.sh --for bench
if [ -z "${BALLAST:-}" ]; then
  cargo build --release -p ballast
  BALLAST=target/release/ballast
fi
mkdir -p target/tools
gcc -std=gnu11 -O2 -o target/tools/iobench tests/tools/iobench.c tests/tools/initiator.c -liscsi
work=$(mktemp -d "$PWD/target/tcp-bench.XXXXXX")
declare -A pids=()
stop() { for name; do kill "${pids[$name]}" || true; wait "${pids[$name]}" || true; unset "pids[$name]"; done; }
trap 'stop "${!pids[@]}"; rm -rf "$work"' EXIT

await() { for _ in {1..300}; do if "$@" >/dev/null 2>&1; then return; fi; sleep 0.2; done; echo "timed out: $*" >&2; return 1; }
status() { "$BALLAST" status --data-dir "$work/data" --output json | jq -e 'select(.volumes[0].state == "Healthy")'; }
iops() { target/tools/iobench --url "$URL" --rw "$1" --depth "$2" --span 1G --seconds "$RUN_SECONDS" | jq .iops; }
fill() { target/tools/iobench --url "$URL" --prefill --span 1G >/dev/null; }
certificate() { # directory names
  mkdir "$work/$1"
  cp "$work/ca.crt" "$work/$1/"
  openssl req -x509 -newkey ed25519 -nodes -subj "/CN=$1" -CA "$work/ca.crt" -CAkey "$work/ca.key" \
    -addext basicConstraints=CA:false -addext "subjectAltName=$2" -keyout "$work/$1/tls.key" -out "$work/$1/tls.crt" 2>/dev/null
}
start_pool() { # number
  "$BALLAST" pool serve --name "pool-$1" --device "$work/data/pools/pool-$1" --listen "127.0.0.1:$((PORT + 1 + $1))" \
    --peers "$work/peers.json" --cache 256Mi --tls-dir "$work/pool" 2>>"$work/log" &
  pids[$1]=$!
}
# Pools 0 and 1 start first, so that pool 2 is a follower.
start() { # off|required
  echo "$1" | tee "$work/pool/mode" >"$work/target/mode"
  start_pool 0
  start_pool 1
  "$BALLAST" target serve --portal "127.0.0.1:$PORT" --control "127.0.0.1:$((PORT + 4))" --volumes "$work/volumes.json" \
    --tls-dir "$work/target" 2>>"$work/log" &
  pids[target]=$!
  await target/tools/iobench --url "$URL" --rw write --ops 1
  start_pool 2
  sleep 3
}

"$BALLAST" up --data-dir "$work/data" --portal "127.0.0.1:$PORT" --pool-size 4Gi --volume v=1Gi >>"$work/log" 2>&1 &
pids[up]=$!
await status
fill
await status
status >"$work/status.json"
stop up
jq --argjson port "$PORT" '{peers: [.pools[] | {pool: .id, endpoint: "127.0.0.1:\($port + 1 + (.name[5:] | tonumber))"}]}' \
  "$work/status.json" >"$work/peers.json"
jq --slurpfile table "$work/peers.json" '{volumes: [.volumes[] | {volume: .id, name, iqn, blocks: (.size_bytes / 4096), replicas: $table[0].peers}]}' \
  "$work/status.json" >"$work/volumes.json"
openssl req -x509 -newkey ed25519 -nodes -subj /CN=ca -keyout "$work/ca.key" -out "$work/ca.crt" 2>/dev/null
certificate pool DNS:pool.ballast.internal
certificate target "DNS:target.ballast.internal,DNS:$(jq -r '.volumes[0].id' "$work/status.json").target.ballast.internal"

for ((round = 0; round < ROUNDS; round++)); do
  for mode in off required; do
    start $mode
    for pattern in 'randwrite 32' 'randwrite 1' 'randread 32'; do
      echo "${pattern/ /-q} $mode $(iops "${pattern% *}" "${pattern#* }")" >>"$work/results"
    done
    stop target 0 1 2
  done
done
awk '$2 == "off" {plain[$1] = $3} $2 == "required" {all[$1] = all[$1] sprintf(" %.2f (%d / %d)", $3 / plain[$1], $3, plain[$1])}
  END {for (pattern in all) print "TLS / plaintext, " pattern ":" all[pattern]}' "$work/results" | sort

# The whole GiB is rewritten, so at the default 128 MiB/s the rebuild outlasts the measurement.
start off
normal=$(iops randwrite 32)
stop 2
fill
fill
start_pool 2
sleep 1
during=$(iops randwrite 32)
copied=$("$BALLAST" pool list --at "127.0.0.1:$((PORT + 3))" --output json | jq '[.. | .payload_bytes_written? // 0] | max / 1048576 | floor')
awk -v during="$during" -v normal="$normal" -v copied="$copied" \
  'BEGIN {printf "rebuild / normal, randwrite-q32: %.2f (%d / %d); %d MiB were copied meanwhile\n", during / normal, during, normal, copied}'
