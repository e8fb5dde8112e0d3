#!/usr/bin/env bash
# The long runs, in eight parts:
#   fresh          2,000 simulator seeds from a random start, 400 more with a rewind window, and 400 of lost copies
#   simulation     all simulator tests, with seeds 0 to 9,999 in each of those three kinds, and the whole damage matrix
#   seeds          the model, crash, corruption and fuzz tests with many more cases than tests/run.sh uses
#   standby        2,000 seeds of the model of backups and standbys, from a random start
#   file_systems   ext4 and xfs on volumes whose target and pools are killed, for half an hour
#   database       the same with MariaDB
#   campaign       two hours of user commands on faulty disks
#   undo           200 group snapshots while targets and pools are killed
#
#   tests/soak.sh                                          all parts; a new seed, printed at the start
#   SOAK_SEED=4711 SOAK_SECONDS=600 tests/soak.sh          that seed again, for ten minutes each
#   CRASH_SEEDS=200 tests/soak.sh seeds                    only one part
#   tests/soak.sh --build seeds                            only its build
set -euo pipefail
cd "$(dirname "$0")/.."
./scripts/install-tools.sh --for system
export PATH=$PATH:${CARGO_HOME:-$HOME/.cargo}/bin:$PWD/target/tools
export SOAK_SECONDS=${SOAK_SECONDS:-1800}
export MODEL_SEEDS=${MODEL_SEEDS:-700} CRASH_SEEDS=${CRASH_SEEDS:-1000} TREE_SEEDS=${TREE_SEEDS:-500} FLIPS=${FLIPS:-10000}
export BALLAST_ROUNDS=${BALLAST_ROUNDS:-1000} BALLAST_FUZZ_CASES=${BALLAST_FUZZ_CASES:-10000000}
export CAMPAIGN_SECONDS=${CAMPAIGN_SECONDS:-7200} BALLAST_GROUPS=${BALLAST_GROUPS:-200}

no_run=()
if [ "${1:-}" = --build ]; then no_run=(--no-run); shift; fi

simulate() { cargo test --profile soak -p ballast-sim "${no_run[@]}" "$@"; } # [filter]

[ $# -gt 0 ] || set -- fresh simulation seeds standby file_systems database campaign undo
for name in "$@"; do
  if [ "$name" = fresh ]; then
    first=${SIM_FIRST:-$((1000000 + SRANDOM % 1000000000))}
    echo "SIM_FIRST=$first"
    SIM_FIRST=$first SIM_SEEDS=${SIM_SEEDS:-2000} simulate no_seed_has_a_violation
    SIM_FIRST=$first SIM_SEEDS=$((${SIM_SEEDS:-2000} / 5)) simulate rewinds_match
    SIM_FIRST=$first SIM_SEEDS=$((${SIM_SEEDS:-2000} / 5)) simulate the_last_good_copy
  elif [ "$name" = simulation ]; then
    SIM_STRIDE=1 SIM_SEEDS=${SIM_SEEDS:-10000} simulate
  elif [ "$name" = seeds ]; then
    # Unlike `cargo test`, nextest does not leave a core idle until the longest test of each program has ended.
    # The compliance tests have no seeds, and read the manual.
    cargo nextest run --cargo-profile soak -p ballast-pool -p ballast-replica -p ballast-client -p ballast-target \
      --filterset 'not test(/::compliance::/)' --test-threads num-cpus --success-output immediate "${no_run[@]}"
  elif [ "$name" = standby ]; then
    program=$(cargo test -p ballast-standby --test all --no-run --message-format json | jq -r 'select(.target.name == "all").executable')
    [ ${#no_run[@]} = 0 ] || continue
    first=${STANDBY_FIRST:-$((1000000 + SRANDOM % 1000000000))}
    echo "STANDBY_FIRST=$first"
    # A seed mostly waits, and its pools end only with its process.
    seq "$first" 5 $((first + ${STANDBY_SEEDS:-2000} - 1)) |
      xargs -P $((4 * $(nproc))) -I{} env STANDBY_FIRST={} STANDBY_SEEDS=5 "$program" --quiet --exact accidents::every_rule_survives_accidents
  else
    # Only the program is a release build. The tests have other features, so theirs would compile every library again.
    cargo build --release -p ballast
    export BALLAST_BIN=${BALLAST_BIN:-$(realpath "${CARGO_TARGET_DIR:-target}/release/ballast")}
    # A filter that matches nothing would pass.
    listed=$(cargo test -p ballast-tests --test system -- --list "$name::")
    grep -q "^$name::" <<<"$listed" || { echo "there is no part or system test '$name'" >&2; exit 2; }
    cargo test -p ballast-tests --test system "${no_run[@]}" -- "$name::"
  fi
done
