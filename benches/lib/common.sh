# shellcheck shell=bash
# Processes, files and messages. Also usable by hooks.

# The exit status of a step that cannot run on this machine. Its last line of output gives the reason.
readonly SKIP=77

usage_error() { echo "$* (see benches/README.md)" >&2; exit 2; }
skip() { echo "$*" >&2; exit "$SKIP"; }

require() { # program...
  local program
  for program; do
    command -v "$program" >/dev/null || skip "$program is not installed (scripts/install-tools.sh --for bench-all)"
  done
}

build_tool() { # name gcc-argument...
  local tool=$TOOLS/$1 source stale=
  shift
  for source in "$@" tests/tools/*.h; do [[ $source == -* || $tool -nt $source ]] || stale=1; done
  [ -z "$stale" ] || { PATH=$PWD/target/tools:$PATH gcc -std=gnu23 -O2 -o "$tool.$$" "$@" && mv "$tool.$$" "$tool"; }
}

build_load() { build_tool "$1" tests/tools/{"$1",initiator,iscsi,nvme,nvme_queue}.c -liscsi; } # name

wait_for() { # seconds command...
  local deadline=$((SECONDS + $1))
  shift
  until "$@" >/dev/null 2>&1; do
    [ $SECONDS -lt $deadline ] || { echo "timed out waiting for: $*" >&2; return 1; }
    sleep 0.1
  done
}

# Waits for all of them, and fails if any did.
wait_all() { # pid...
  local pid status=0
  for pid; do wait "$pid" || status=$?; done
  return $status
}

alive() { # pid; a zombie is not
  local stat
  { read -r stat <"/proc/$1/stat"; } 2>/dev/null && [[ ${stat##*) } != Z* || $(echo "/proc/$1/task/"*) == *' '* ]]
}

# Starts a daemon of the contender in $dir. Its pid goes to a file, because another shell stops it.
spawn() { # name command...
  mkdir -p "${dir:?}/run"
  "${@:2}" >>"$dir/$1.log" 2>&1 </dev/null &
  echo $! >"$dir/run/$1"
  disown $!
}

spawned_pids() {
  local file
  for file in "$dir"/run/*; do [ ! -e "$file" ] || echo "$(<"$file")"; done
}

# Signals the named daemons, or all, and waits for them. SIGKILL follows after 30 s.
stop() { # signal [name...]
  local signal=$1 files=("$dir"/run/*) file pid pids=() deadline=$((SECONDS + 30))
  shift
  [ $# = 0 ] || files=("${@/#/$dir/run/}")
  for file in "${files[@]}"; do [ ! -e "$file" ] || pids+=("$(<"$file")"); done
  for pid in "${pids[@]}"; do kill "-$signal" "$pid" 2>/dev/null || true; done
  for pid in "${pids[@]}"; do
    while alive "$pid" && [ $SECONDS -lt $deadline ]; do sleep 0.05; done
    if alive "$pid"; then kill -KILL "$pid" 2>/dev/null || true; fi
  done
  rm -f "${files[@]}"
}

# Writes the whole file, so that the file system allocates nothing during a measurement.
write_file() { # path bytes
  dd if=/dev/zero of="$1" bs=1M count=$((($2 + 1048575) >> 20)) oflag=direct conv=fsync status=none
}

# Drops the large files below a directory from the page cache, and nothing else.
evict() { # directory
  local file
  while IFS= read -r file; do
    sync --data "$file"
    dd if="$file" iflag=nocache count=0 status=none
  done < <(find "$1" -type f -size +15M)
}

cpu_us() { # pid...
  local pid stat fields ticks=0
  for pid; do
    { read -r stat <"/proc/$pid/stat"; } 2>/dev/null || continue
    read -ra fields <<<"${stat##*) }"
    ticks=$((ticks + fields[11] + fields[12]))
  done
  echo $((ticks * 1000000 / $(getconf CLK_TCK)))
}

# Adds up one field of /proc/PID/FILE over processes.
proc_sum() { # file field pid...
  local file=$1 field=$2 pid
  shift 2
  for pid; do cat "/proc/$pid/$file" 2>/dev/null || true; done |
    awk -v field="$field:" '$1 == field { sum += $2 } END { printf "%.0f\n", sum }'
}
