#!/usr/bin/env bash
# Follows the pages on standalone pools, local backups and mirrors as written, on a loopback address of its own.
#
#   tests/standalone.sh [PROGRAM]      default: target/debug/ballast
#
# Ends with a line in the format of `cargo test`.
set -uo pipefail
root=$(cd "$(dirname "$0")/.." && pwd)
program=$(realpath -e "${1:-${CARGO_TARGET_DIR:-$root/target}/debug/ballast}") || exit 2
cd "$root" || exit 1

work=$(mktemp -d "${TMPDIR:-/tmp}/ballast-standalone.XXXXXX")
trap 'rm -rf "$work"' EXIT
trap 'exit 130' INT TERM
ln -s "$program" "$work/ballast"
PATH=$work:$PATH:$root/target/tools
# scripts/install-tools.sh unpacks this copy if the installed qemu has no iSCSI driver.
qemu=$root/target/tools/qemu/usr
if [ -d "$qemu" ]; then
  QEMU_MODULE_DIR=$(echo "$qemu"/lib/*/qemu)
  export QEMU_MODULE_DIR PATH=$qemu/bin:$PATH
fi

for tool in jq qemu-img qemu-io python3; do
  if ! command -v $tool >/dev/null; then
    echo "test the local pages ... SKIPPED: $tool is not installed (scripts/install-tools.sh)"
    echo "test result: ok. 0 passed; 0 failed; 1 ignored"
    exit 0
  fi
done

address=127.$((RANDOM % 200 + 20)).$((RANDOM % 250 + 1)).1
passed=0 failed=0

# Runs a script in an empty directory. Its output must match each pattern.
check_page() { # page script [pattern...]
  local directory=$work/${1##*/} pattern status=0
  mkdir "$directory"
  # The trap stops the servers if a command fails. On a timeout, `timeout` signals the whole process group.
  (cd "$directory" && TMPDIR=$directory timeout --kill-after=10 300 bash -ex -o pipefail -c \
    "trap 'kill -9 \$(jobs -p) 2>/dev/null || true' EXIT
    follow() { '$root/tests/k8s/lib/transcript.py' --replace 127.0.0.1=$address \"\${@:2}\" '$root/$1' \"\$1\"; }
    ${2//127.0.0.1/$address}") >"$directory/output" 2>&1 || status=1
  for pattern in "${@:3}"; do grep -q "$pattern" "$directory/output" || status=1; done
  if [ $status = 0 ]; then
    echo "test $1 ... ok"
    passed=$((passed + 1))
  else
    echo "test $1 ... FAILED"
    find "$directory" -type f \( -name output -o -name '*.log' \) -exec tail --verbose --lines 30 {} +
    failed=$((failed + 1))
  fi
}

blocks=$(awk '/^```$/ { code = 0 } code; /^```sh$/ { code = 1 }' docs/start/standalone.md)
# Repeats the creation, with and without its volume file. Neither may result in another volume.
blocks=$(sed '/^ballast volume create /s/.*/&; &; mv volumes.json first; &; cmp first volumes.json/' <<<"$blocks")
check_page docs/start/standalone.md "$blocks" '^read 1048576/1048576 bytes' '^db .* Degraded '

check_page docs/operate/backups.md "$(
  cat <<'SCRIPT'
ballast up --portal 127.0.0.1:3260 --pool-size 256Mi --volume demo=64Mi >up.log 2>&1 &
until ballast volume list | grep -q Healthy; do sleep 1; done
io() { qemu-io -f raw -c "$2" "iscsi://127.0.0.1:3260/iqn.2016-09.com.openebs.cstor:$1/0"; }
step() { follow "Back up and restore a volume" --block "$1" --replace "/mnt/backups=$PWD/backups"; }
io demo 'write -P 1 0 8M'
step 1
io demo 'write -P 2 0 1M'
for number in 2 3 4 5; do step $number; done
io demo-copy 'read -P 2 0 1M'
io demo-copy 'read -P 1 1M 7M'
kill $!
wait $!
SCRIPT
)"

check_page docs/operate/mirrors.md "truncate -s 256M a b new
ballast pool create --name p --sides 2 --device a --device b
$(grep -- '^ *ballast pool serve .* --leaving a$' docs/operate/mirrors.md) >pool.log 2>&1 &
follow 'Replacing a leg'
kill \$!
wait \$!"

echo "test result: $([ $failed = 0 ] && echo ok || echo FAILED). $passed passed; $failed failed; 0 ignored"
[ $failed = 0 ]
