# shellcheck shell=bash disable=SC2153,SC2154 # select_contender sets the variables
# Ballast as the operator deploys it: `pool serve` and `target serve` over TCP.
# `ballast up` only creates the pools and volumes, except under +unix.

readonly POOL_PORT=7000 TARGET_PORT=10000 NVME_OFFSET=10000

# Reads BINARY-REPLICAS[+OPTION...] from $name. Sets program, replicas, volumes and options, and scales span.
ballast_parse() {
  local option stages=0 multiple=1
  [[ $name =~ ^([A-Za-z0-9_.]+)-([1-5])((\+[a-z0-9]+)*)$ ]] || usage_error "unknown contender $name"
  program=${binaries[${BASH_REMATCH[1]}]:-} replicas=${BASH_REMATCH[2]} options=${BASH_REMATCH[3]}+ volumes=1
  [ -n "$program" ] || usage_error "$name: neither OTHER_BIN nor BINARIES names a binary ${BASH_REMATCH[1]}"
  for option in ${options//+/ }; do
    case $option in
      tls | nouring | nvme | fresh | rebuild | rewind | shared | unix) ;;
      tight | aged | rested)
        [ "$stages" = 0 ] || usage_error "$name: +tight, +aged and +rested exclude each other"
        stages=1 options+=tight+
        ;;
      [1-9]*([0-9])vol) volumes=${option%vol} ;;
      [1-9]*([0-9])x) multiple=$((multiple * ${option%x})) ;;
      *) usage_error "$name: unknown option +$option" ;;
    esac
  done
  if has unix && { has tls || has rebuild; }; then usage_error "$name: +tls and +rebuild need TCP"; fi
  if has rebuild && [ "$replicas" -lt 3 ]; then usage_error "$name: +rebuild needs three replicas"; fi
  if has tight; then
    if has fresh || has rebuild || has unix; then usage_error "$name: tight pools exclude +fresh, +rebuild and +unix"; fi
    span=$(numfmt --from=iec "${AGED_SPAN^^}") || usage_error "AGED_SPAN is not a size"
  fi
  span=$((span * multiple))
  share_span "$volumes"
}

has() { [[ $options == *+$1+* ]]; }
pool_accepts() { [[ $("$1" pool serve --help) == *"$2"* ]]; } # program flag
pool_mib() { if has tight; then tight_pool_mib; else echo $(((span * volumes >> 20) * 5 / 4 + 3072)); fi; }

ballast_disk_space() {
  if has tight; then echo $((replicas * $(pool_mib) << 20)); else echo $((replicas * (span * volumes * 5 / 4 + (512 << 20)))); fi
}

ballast_up() {
  if has tls; then
    require openssl
    pool_accepts "$program" --tls-dir || skip "this binary has no TLS"
  fi
  if has nvme && [[ $("$program" up --help) != *--nvme-portal* ]]; then skip "this binary has no NVMe/TCP"; fi
  if has fresh; then return; fi
  if has tight; then start_tight_cluster; return; fi
  start_cluster
  iscsi_prefill
  # The first overwrites make a sparse pool grow. That cost belongs to +fresh.
  iscsi_run randwrite 4k 32 --seconds 1 --warm 0 >/dev/null
}

ballast_before_run() { # rw
  if has fresh; then
    [[ $1 == *write ]] || skip "a fresh pool has nothing to read"
    start_cluster
  elif has aged && [ ! -d "$dir/data" ]; then
    start_tight_cluster
  elif has rebuild; then
    # Two passes push the missed writes out of the log, so the follower needs a rebuild.
    stop TERM pool-2
    iscsi_prefill
    iscsi_prefill
    start_pool 2 "$program"
    sleep 1
  fi
}

ballast_run() { # rw bs depth
  if has fresh; then
    iscsi_run "$@" --warm 0
  elif has tight; then
    tight_run "$@"
  else
    iscsi_run "$@"
  fi
}

# Ends background work that would compete with the next contender.
ballast_after_run() { # pattern
  # Reads can start defragmentation, so no run of +aged follows one on the same pools.
  if has fresh || { has aged && [[ $1 != w* ]]; }; then
    ballast_down
    rm -rf "$dir/data" "$dir/tls"
  elif has rebuild; then
    stop TERM pool-2
  fi
}

ballast_pids() {
  spawned_pids
  if has unix; then local_status | jq '.processes[].pid'; fi
}

ballast_down() {
  stop TERM up # It stops its own children.
  stop KILL
}

# Bytes that the pools count as written to their devices, without preallocation.
ballast_device_bytes() {
  local number
  if has unix; then
    "$program" pool list --data-dir "$dir/data" --output json
  else
    for ((number = 0; number < replicas; number++)); do pool_status "$number"; done
  fi | jq -s '[.. | objects | select(has("device_bytes_written")) | .device_bytes_written - .prepare_bytes_written] | add'
}

local_status() { "$program" status --data-dir "$dir/data" --output json; }

pool_status() { # number
  local tls=()
  if has tls; then tls=(--tls-dir "$dir/tls/control"); fi
  "$program" pool list --at "$address:$((POOL_PORT + $1))" --output json "${tls[@]}"
}

start_cluster() {
  local number
  create_volumes
  if has unix; then return; fi
  for ((number = 0; number < replicas; number++)); do start_pool "$number" "$program"; done
  start_targets "$program"
  for ((number = 0; number < replicas; number++)); do wait_for 120 pool_status "$number"; done
  wait_for_volumes
}

launch() { # name command...
  if has nouring; then spawn "$1" "$TOOLS/nouring" "${@:2}"; else spawn "$@"; fi
}

# Leaves stopped pools in data/, the peer table in peers.json and the volume table in volumes.json.
create_volumes() {
  local number flags=()
  for ((number = 0; number < volumes; number++)); do flags+=(--volume "v$number=$((span >> 20))Mi"); done
  if has nvme; then flags+=(--protocol nvme --nvme-portal "$address:$((TARGET_PORT + NVME_OFFSET))"); fi
  launch up "$program" up --data-dir "$dir/data" --pools "$replicas" --replicas "$replicas" \
    --pool-size "$(pool_mib)Mi" --portal "$address:$TARGET_PORT" "${flags[@]}"
  wait_for $((120 + volumes)) volumes_created
  alive "$(<"$dir/run/up")"
  if has rewind; then
    for ((number = 0; number < volumes; number++)); do
      "$program" volume set "v$number" --data-dir "$dir/data" --rewind-window "${REWIND_WINDOW:-1h}" >&2
    done
  fi
  if has unix; then
    volume_urls $TARGET_PORT <"$dir/status.json" >"$dir/urls"
    return
  fi
  stop TERM up
  jq --arg address "$address" --argjson port $POOL_PORT \
    '{peers: [.pools[] | {pool: .id, endpoint: "\($address):\($port + (.name[5:] | tonumber))"}]}' \
    "$dir/status.json" >"$dir/peers.json"
  jq --slurpfile table "$dir/peers.json" \
    '{volumes: [.volumes[] | {volume: .id, name, iqn, blocks: (.size_bytes / 4096), replicas: $table[0].peers}]}' \
    "$dir/status.json" >"$dir/volumes.json"
  if has tls; then create_certificates; fi
}

# Turns a table of volumes into their URLs.
volume_urls() { # the target's iSCSI port
  if has nvme; then
    jq -r --arg portal "$address:$(($1 + NVME_OFFSET))" '.volumes[] | "nvme://\($portal)/\(.iqn)"'
  else
    jq -r --arg portal "$address:$1" '.volumes[] | "iscsi://\($portal)/\(.iqn)/0"'
  fi
}

# Also true if `ballast up` has died, so that the caller does not wait in vain.
volumes_created() {
  alive "$(<"$dir/run/up")" || return 0
  local_status >"$dir/status.json" &&
    jq -e --argjson count "$volumes" '[.volumes[] | select(.state == "Healthy")] | length == $count' "$dir/status.json" && return
  [ "$volumes" -lt 50 ] || sleep 2 # The query is expensive with many volumes.
  return 1
}

create_certificates() {
  local role names new=(openssl req -x509 -newkey ed25519 -nodes)
  mkdir "$dir/tls"
  "${new[@]}" -subj /CN=ca -keyout "$dir/tls/ca.key" -out "$dir/tls/ca.crt" 2>>"$dir/openssl.log"
  for role in control pool target; do
    names=DNS:$role.ballast.internal
    [ $role != target ] || names+=$(jq -j '.volumes[] | ",DNS:\(.volume).target.ballast.internal"' "$dir/volumes.json")
    mkdir "$dir/tls/$role"
    cp "$dir/tls/ca.crt" "$dir/tls/$role/"
    echo required >"$dir/tls/$role/mode"
    "${new[@]}" -subj "/CN=$role" -CA "$dir/tls/ca.crt" -CAkey "$dir/tls/ca.key" -addext basicConstraints=CA:false \
      -addext "subjectAltName=$names" -keyout "$dir/tls/$role/tls.key" -out "$dir/tls/$role/tls.crt" 2>>"$dir/openssl.log"
  done
}

# Flags and environment follow crates/operator/src/pools/objects.rs.
start_pool() { # number program
  local cache=$CACHE flags=()
  if has tight; then cache=$AGED_CACHE; fi
  # In a pod, the cache and the log memory are each a quarter of the memory limit.
  if pool_accepts "$2" --log-memory; then flags+=(--log-memory "$CACHE"); fi
  if has tls; then flags+=(--tls-dir "$dir/tls/pool"); fi
  launch "pool-$1" env RUST_LOG=info MALLOC_ARENA_MAX=2 "$2" pool serve --create --name "pool-$1" \
    --device "$dir/data/pools/pool-$1/disk-0.img" --listen "$address:$((POOL_PORT + $1))" --peers "$dir/peers.json" \
    --cache "$cache" "${flags[@]}"
}

# One target per volume, or one for all under +shared. Flags follow crates/operator/src/volumes/objects.rs.
start_targets() { # program
  local number=0 table port nvme=() flags=() split='.volumes[] | {volumes: [.]}'
  if has shared; then split=.; fi
  if has tls; then flags+=(--tls-dir "$dir/tls/target"); fi
  while read -r table; do
    port=$((TARGET_PORT + 3 * number))
    if has nvme; then nvme=(--nvme-portal "$address:$((port + NVME_OFFSET))"); fi
    echo "$table" >"$dir/target-$number.json"
    launch "target-$number" env RUST_LOG=info "$1" target serve --portal "$address:$port" --advertise "$address:$port" \
      --control "$address:$((port + 1))" --metrics "$address:$((port + 2))" --volumes "$dir/target-$number.json" \
      "${flags[@]}" "${nvme[@]}"
    volume_urls $port <<<"$table"
    number=$((number + 1))
  done < <(jq -c "$split" "$dir/volumes.json") >"$dir/urls"
}

# A read completes only once its volume has a leader.
wait_for_volumes() {
  sed 's/^/--url=/' "$dir/urls" | xargs -n 1 -P 8 "$TOOLS/iobench" --rw read --ops 1 --span 4k >/dev/null
}
