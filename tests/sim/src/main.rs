//! Runs the real pool, replica, planner and volume client code over a simulated network, disks and
//! clocks. Each seed runs in its own single-threaded process.
//!
//! ```text
//! SIM_SEEDS=10000 cargo test -p ballast-sim          seeds from SIM_FIRST (0) on
//! SIM_SEED=4711 RUST_LOG=info cargo test -p ballast-sim     replays one seed
//! SIM_REWIND=1 SIM_SEED=3 cargo test -p ballast-sim         replays one seed with a rewind window
//! SIM_IDLE=1 SIM_SEED=3 cargo test -p ballast-sim           replays one seed of an idle group
//! SIM_COPIES=1 SIM_SEED=3 cargo test -p ballast-sim         replays one seed of `copies.rs`
//! SIM_MATRIX=1 SIM_SEED=3 cargo test -p ballast-sim         replays one case of `matrix.rs`
//! ```
#![allow(clippy::unwrap_used)]

mod admin;
mod block;
mod client;
mod controller;
mod copies;
mod damage;
mod drills;
mod faults;
mod history;
mod host;
mod idle;
mod joint;
mod liveness;
mod matrix;
mod network;
mod node;
mod rewind;
mod scenario;
mod verify;
mod volume;
mod world;

use std::env;
use std::process::{Command, ExitCode};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use anyhow::{Context as _, Result, bail, ensure};
use ballast_pool::PoolBug;
use ballast_replica::planted::{Bug, Safeguard};
use ballast_tests::runner::{self, Outcome, TestResult};
use ballast_tests::{process, tools};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt;
use tracing_subscriber::prelude::*;

/// Set in the process that runs a seed: the name of a planted bug, or empty.
const CHILD: &str = "SIM_CHILD";
/// If set, a seed runs the scenario of an idle group.
const IDLE: &str = "SIM_IDLE";
/// If set, a seed's volumes have a rewind window.
const REWIND: &str = "SIM_REWIND";
/// If set, a seed runs a scenario of [`copies`].
const COPIES: &str = "SIM_COPIES";
/// If set, a seed is the number of a case of [`matrix`].
const MATRIX: &str = "SIM_MATRIX";
/// The name of a [`scenario::Aimed`] drill. If set, a seed runs that drill.
const PATH: &str = "SIM_PATH";
/// The drill of [`matrix`], which needs its own layout.
const LAST_REPLICA: &str = "LastReplica";
/// The name of each bug that can be planted, how to plant it, and the violation that counts as a catch.
/// An assertion that a release build leaves out does not count.
type Planted = (&'static str, fn(), &'static str);
/// Each bug, and the drill whose seeds must catch it.
const BUGS: [(Planted, u64); 8] = [
    (("EarlyAck", || Bug::EarlyAck.plant(), "wrong data"), scenario::LOST_COPY),
    (("StaleLeader", || Bug::StaleLeader.plant(), "wrong data"), scenario::LOST_COPY),
    (("MissedTrim", || Bug::MissedTrim.plant(), "wrong data"), scenario::LOST_COPY),
    (("CacheByCrc", || PoolBug::CacheByCrc.plant(), "wrong data"), scenario::STALE_COPY),
    (("RepairByCrc", || PoolBug::RepairByCrc.plant(), "wrong data"), scenario::STALE_COPY),
    (("ForgottenTail", || PoolBug::ForgottenTail.plant(), "wrong data"), scenario::DAMAGED_BATCH),
    (("UnnoticedReversion", || Bug::UnnoticedReversion.plant(), "wrong data"), scenario::REVERTED_COPY),
    (("BlockedSend", ballast_rpc::sim::plant_blocked_send, "the standby did not take over"), scenario::STANDBY),
];
/// Like [`BUGS`], each with the scenario of [`copies`] that must catch it.
const UNDONE_FIXES: [(Planted, u64); 6] = [
    (("NoAudit", || Safeguard::Audit.disable(), DESTROYED), copies::READ_ERRORS),
    (("NoAudit", || Safeguard::Audit.disable(), DESTROYED), copies::ROT),
    (
        (
            "ReplacedFork",
            || [Safeguard::KeptFork, Safeguard::Audit].into_iter().for_each(Safeguard::disable),
            DESTROYED,
        ),
        copies::REVERTED_MAJORITY,
    ),
    (("NoReceipts", || Safeguard::Receipts.disable(), "wrong data"), copies::REVERTED_UNDER_A_TARGET),
    (("TrustedMemory", || PoolBug::TrustedMemory.plant(), "wrong data"), copies::REVERTED_MEMORY),
    (("NoReservedTerms", || Safeguard::ReservedTerms.disable(), "elected no leader"), copies::SLOW_DISKS),
];
const DESTROYED: &str = "the last good copy was destroyed";

fn main() -> ExitCode {
    match (number("SIM_SEED"), env::var(CHILD)) {
        (Some(seed), Ok(bug)) => simulate(seed, &bug),
        (Some(seed), Err(_)) => ExitCode::from(u8::from(!child(seed, None).unwrap().status().unwrap().success())),
        (None, _) => runner::main(&[
            ("no_seed_has_a_violation", no_seed_has_a_violation),
            ("rewinds_match_the_recorded_history", rewinds_match_the_recorded_history),
            ("points_that_a_full_pool_deleted_go_on_all_replicas", points_that_a_full_pool_deleted_go_on_all_replicas),
            ("a_seed_replays_exactly", a_seed_replays_exactly),
            (
                "a_purge_waits_for_a_stalled_stream_to_a_reverted_follower",
                a_purge_waits_for_a_stalled_stream_to_a_reverted_follower,
            ),
            ("a_damaged_uncommitted_entry_does_not_block_writes", a_damaged_uncommitted_entry_does_not_block_writes),
            (
                "a_leader_whose_object_was_dropped_is_kept_or_replaced",
                a_leader_whose_object_was_dropped_is_kept_or_replaced,
            ),
            ("two_leaders_do_not_end_a_change_on_opposite_sides", two_leaders_do_not_end_a_change_on_opposite_sides),
            ("stored_stamps_expose_a_restored_majority", || drill_reaches(scenario::STORED_STAMPS.0, 10)),
            ("a_rebuilt_clone_shares_the_blocks_of_its_origin", || drill_reaches(scenario::REBUILT_CLONE.0, 10)),
            ("one_bad_block_costs_at_most_what_it_describes", one_bad_block_costs_at_most_what_it_describes),
            ("the_last_replica_serves_around_a_lost_leaf", || drill_reaches(LAST_REPLICA, 3)),
            ("planted_bugs_are_caught", planted_bugs_are_caught),
            ("the_last_good_copy_survives", the_last_good_copy_survives),
            ("undone_fixes_are_caught", undone_fixes_are_caught),
            ("idle_groups_go_quiet_and_fail_over", idle_groups_go_quiet_and_fail_over),
        ]),
    }
}

fn number(name: &str) -> Option<u64> {
    env::var(name).ok().map(|text| text.parse().unwrap_or_else(|_| panic!("{name} must be a number")))
}

fn simulate(seed: u64, bug: &str) -> ExitCode {
    // tokio would otherwise swallow the panic of a task.
    std::panic::set_hook(Box::new(|panic| {
        println!("{panic}");
        std::process::exit(1);
    }));
    // Not `EnvFilter`: its hash maps shift the keys of all later ones, which changes the run.
    if let Ok(filter) = env::var("RUST_LOG") {
        let filter: Targets = filter.parse().expect("RUST_LOG must be a list of target=level");
        tracing_subscriber::registry().with(fmt::layer().with_ansi(false).without_time()).with(filter).init();
    }
    let bugs = BUGS.into_iter().chain(UNDONE_FIXES).map(|(planted, _)| planted);
    bugs.filter(|(name, ..)| *name == bug).for_each(|(_, plant, _)| plant());
    let is_set = |name| env::var_os(name).is_some();
    let summary = if is_set(IDLE) {
        idle::run(seed)
    } else if env::var(PATH).is_ok_and(|path| path == LAST_REPLICA) {
        format!("reached: {}", matrix::lose_a_leaf_of_the_last_replica(seed))
    } else if let Ok(path) = env::var(PATH) {
        format!("reached: {}", scenario::aim_at(seed, &path))
    } else if is_set(MATRIX) {
        matrix::run(seed)
    } else if is_set(COPIES) {
        copies::run(seed)
    } else {
        scenario::run(seed, is_set(REWIND))
    };
    println!("{summary}");
    ExitCode::SUCCESS
}

fn child(seed: u64, bug: Option<&str>) -> Result<Command> {
    let mut command = Command::new(env::current_exe()?);
    command.env("LD_PRELOAD", tools::own_library("seededrandom")?).env("SIM_SEED", seed.to_string());
    command.env(CHILD, bug.unwrap_or_default());
    Ok(command)
}

/// The summary of a seed, or its violation.
fn run(seed: u64, bug: Option<&str>) -> Result<String> {
    summary(&mut child(seed, bug)?)
}

fn summary(child: &mut Command) -> Result<String> {
    let output = process::run_any(child, process::WAIT_TIMEOUT)?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    ensure!(output.status.success(), "{text}");
    Ok(text)
}

/// Calls `check` once for each seed, on as many threads as there are cores.
fn on_all_cores(seeds: impl Iterator<Item = u64> + Send, check: impl Fn(u64) + Sync) -> Result<()> {
    let seeds = Mutex::new(seeds);
    let work = || std::iter::from_fn(|| seeds.lock().unwrap().next()).for_each(&check);
    let threads = std::thread::available_parallelism()?.get();
    std::thread::scope(|scope| (0..threads).for_each(|_| drop(scope.spawn(work))));
    Ok(())
}

/// Runs seeds of the drill until `times` of them have reached its situation.
fn drill_reaches(name: &str, times: usize) -> TestResult {
    let mut reached = Vec::new();
    for seed in 0..100 {
        let run = summary(child(seed, None)?.env(PATH, name));
        if run.with_context(|| format!("{PATH}={name} SIM_SEED={seed}"))?.contains("reached: true") {
            reached.push(seed);
        }
        if reached.len() == times {
            println!("{name} is reached by seeds {reached:?}");
            return Ok(Outcome::Passed);
        }
    }
    bail!("only seeds {reached:?} reach {name}")
}

fn two_leaders_do_not_end_a_change_on_opposite_sides() -> TestResult {
    drill_reaches(scenario::OPPOSITE_SIDES.0, 5)
}

fn a_damaged_uncommitted_entry_does_not_block_writes() -> TestResult {
    drill_reaches(scenario::DAMAGED_ENTRY.0, 1)
}

fn a_purge_waits_for_a_stalled_stream_to_a_reverted_follower() -> TestResult {
    drill_reaches(scenario::STALLED_STREAM.0, 10)
}

fn a_leader_whose_object_was_dropped_is_kept_or_replaced() -> TestResult {
    // With three nodes, no pool is free.
    for nodes in [3, 4] {
        let goal = format!("nodes: {nodes}, dropped leader: true");
        find_seed(scenario::seeds_of(scenario::DROPPED_LEADER).take(100), &goal, |seed| run(seed, None))?;
    }
    Ok(Outcome::Passed)
}

/// Runs seeds until one has `goal` in its summary. A pinned seed would get another run with the next change.
fn find_seed(seeds: impl Iterator<Item = u64>, goal: &str, run: impl Fn(u64) -> Result<String>) -> Result<()> {
    for seed in seeds {
        if run(seed).with_context(|| format!("SIM_SEED={seed}"))?.contains(goal) {
            println!("seed {seed} reaches `{goal}`");
            return Ok(());
        }
    }
    bail!("no seed reaches `{goal}`")
}

fn the_last_good_copy_survives() -> TestResult {
    let (first, count) = (number("SIM_FIRST").unwrap_or(0), number("SIM_SEEDS").unwrap_or(6 * copies::SCENARIOS));
    runner::allow(std::time::Duration::from_secs(2 * count));
    let [failed, healed] = [0, 0].map(AtomicU64::new);
    // Few seeds reach this case, so the search starts with one that has.
    let rotting = std::iter::once(226_587_993).chain((0..1000).map(|nth| nth * copies::SCENARIOS + copies::ROT));
    find_seed(rotting, "relocating: true", |seed| summary(child(seed, None)?.env(COPIES, "1")))?;
    // In the extra seed, a former member returns with the last good copy after the others' next checkpoint.
    on_all_cores((first..first + count).chain([7_100_289]), |seed| {
        match child(seed, None).and_then(|mut child| summary(child.env(COPIES, "1"))) {
            Ok(summary) if seed % copies::SCENARIOS == copies::REVERTED_UNDER_A_TARGET => {
                healed.fetch_add(summary.contains("forked: false").into(), Ordering::Relaxed);
            }
            Ok(_) => {}
            Err(error) => {
                println!("{COPIES}=1 SIM_SEED={seed}: {error:#}");
                failed.fetch_add(1, Ordering::Relaxed);
            }
        }
    })?;
    let (failed, healed) = (failed.into_inner(), healed.into_inner());
    println!("seeds: {count}, reverted majorities that healed: {healed}, with a violation: {failed}");
    ensure!(failed == 0, "there were violations");
    ensure!(2 * healed >= count / copies::SCENARIOS, "too few reverted majorities waited for the intact replica");
    Ok(Outcome::Passed)
}

/// `SIM_STRIDE=1` runs every case. The default stride is prime, so it varies every dimension.
fn one_bad_block_costs_at_most_what_it_describes() -> TestResult {
    let (first, stride) = (number("SIM_FIRST").unwrap_or(0), number("SIM_STRIDE").unwrap_or(23));
    let cases = Vec::from_iter((first..matrix::count()).step_by(stride as usize));
    runner::allow(std::time::Duration::from_secs(3 * cases.len() as u64));
    let [failed, excepted] = [0, 0].map(AtomicU64::new);
    on_all_cores(cases.iter().copied(), |case| {
        match child(case, None).and_then(|mut child| summary(child.env(MATRIX, "1"))) {
            Ok(summary) => _ = excepted.fetch_add(summary.contains("known fault").into(), Ordering::Relaxed),
            Err(error) => {
                println!("{MATRIX}=1 SIM_SEED={case}: {error:#}");
                failed.fetch_add(1, Ordering::Relaxed);
            }
        }
    })?;
    println!("cases: {}, with a known fault: {excepted:?}, with a violation: {failed:?}", cases.len());
    ensure!(failed.into_inner() == 0, "there were violations");
    Ok(Outcome::Passed)
}

fn undone_fixes_are_caught() -> TestResult {
    let run = |seed, bug| summary(child(seed, bug)?.env(COPIES, "1"));
    for ((bug, _, violation), scenario) in UNDONE_FIXES {
        let is_caught = |seed: &u64| run(*seed, Some(bug)).is_err_and(|error| error.to_string().contains(violation));
        let Some(seed) = (0..50).map(|nth| nth * copies::SCENARIOS + scenario).find(is_caught) else {
            bail!("{bug} was not caught in scenario {scenario}")
        };
        run(seed, None)?;
        println!("{bug} is caught by seed {seed}");
    }
    Ok(Outcome::Passed)
}

fn no_seed_has_a_violation() -> TestResult {
    let (first, count) = (number("SIM_FIRST").unwrap_or(0), number("SIM_SEEDS").unwrap_or(100));
    runner::allow(std::time::Duration::from_secs(2 * count));
    tools::own_library("seededrandom")?;
    let ([failed, rebuilt, lost], started) = ([0, 0, 0].map(AtomicU64::new), Instant::now());
    let (pauses, moved) = (Mutex::new(Vec::new()), AtomicU64::new(0));
    on_all_cores(first..first + count, |seed| {
        match run(seed, None) {
            Ok(summary) => {
                if summary.contains("sent damage: true") {
                    print!("SIM_SEED={seed} took a rare path: {summary}");
                }
                let pause = field(&summary, "pause");
                pauses.lock().unwrap().extend(pause.filter(|millis| *millis > 0).map(|millis| (millis, seed)));
                moved.fetch_add(summary.contains("moved: true").into(), Ordering::Relaxed);
                lost.fetch_add(summary.contains("lost: true").into(), Ordering::Relaxed);
                rebuilt.fetch_add(summary.contains("rebuilt: true").into(), Ordering::Relaxed)
            }
            Err(error) => {
                println!("SIM_SEED={seed}: {error:#}");
                failed.fetch_add(1, Ordering::Relaxed)
            }
        };
    })?;
    let (rate, mut pauses) = (count as f64 / started.elapsed().as_secs_f64(), pauses.into_inner()?);
    println!(
        "seeds: {count}, per second: {rate:.1}, with a rebuild: {rebuilt:?}, with a relocation: {moved:?}, with a lost block: {lost:?}, with a violation: {failed:?}"
    );
    pauses.sort_unstable();
    if let Some((longest, seed)) = pauses.last() {
        let (all, long) = (pauses.len(), pauses.iter().filter(|(millis, _)| *millis > 10_000).count());
        println!("lasting faults: {all}, with a pause over 10 s: {long}, longest pause: {longest} ms (seed {seed})");
    }
    ensure!(lost.into_inner() <= 1 + count / 50, "too many seeds lost a block");
    ensure!(failed.into_inner() == 0, "there were violations");
    ensure!(moved.into_inner() >= count / 2, "too few seeds relocated a block");
    ensure!(rebuilt.into_inner() >= count / 10, "too few seeds had a rebuild");
    Ok(Outcome::Passed)
}

fn field(summary: &str, name: &str) -> Option<u64> {
    summary.split(", ").find_map(|field| field.strip_prefix(name)?.strip_prefix(": ")?.parse().ok())
}

fn rewinds_match_the_recorded_history() -> TestResult {
    let (first, count) = (number("SIM_FIRST").unwrap_or(0), number("SIM_SEEDS").unwrap_or(30));
    runner::allow(std::time::Duration::from_secs(5 * count));
    tools::own_library("seededrandom")?;
    let [failed, rebuilt, seconds, pins] = [0, 0, 0, 0].map(AtomicU64::new);
    on_all_cores(first..first + count, |seed| {
        match child(seed, None).and_then(|mut child| summary(child.env(REWIND, "1"))) {
            Ok(summary) => {
                seconds.fetch_add(field(&summary, "seconds").unwrap_or(0), Ordering::Relaxed);
                if summary.contains("aligned: true") {
                    println!("{REWIND}=1 SIM_SEED={seed} ended with unequal points, which were aligned");
                }
                pins.fetch_add(field(&summary, "pins").unwrap_or(0), Ordering::Relaxed);
                rebuilt.fetch_add(summary.contains("rebuilt: true").into(), Ordering::Relaxed)
            }
            Err(error) => {
                println!("{REWIND}=1 SIM_SEED={seed}: {error:#}");
                failed.fetch_add(1, Ordering::Relaxed)
            }
        };
    })?;
    println!(
        "seeds: {count}, with a rebuild: {rebuilt:?}, seconds compared: {seconds:?}, pinned: {pins:?}, with a violation: {failed:?}"
    );
    ensure!(failed.into_inner() == 0, "there were violations");
    ensure!(rebuilt.into_inner() >= count / 10, "too few seeds had a rebuild");
    ensure!(seconds.into_inner() >= 10 * count && pins.into_inner() >= count / 2, "too little was compared");
    Ok(Outcome::Passed)
}

fn points_that_a_full_pool_deleted_go_on_all_replicas() -> TestResult {
    drill_reaches(scenario::SHED_POINTS.0, 1)
}

fn idle_groups_go_quiet_and_fail_over() -> TestResult {
    let mut summaries = String::new();
    for seed in 0..12 {
        let output = process::run_any(child(seed, None)?.env(IDLE, "1"), process::WAIT_TIMEOUT)?;
        let text = String::from_utf8_lossy(&output.stdout);
        ensure!(output.status.success(), "{IDLE}=1 SIM_SEED={seed}: {text}");
        summaries.push_str(&text);
    }
    ensure!(summaries.contains("witness: true") && summaries.contains("witness: false"), "{summaries}");
    Ok(Outcome::Passed)
}

fn a_seed_replays_exactly() -> TestResult {
    for seed in 0..5 {
        let (first, second) = (run(seed, None)?, run(seed, None)?);
        ensure!(first == second, "seed {seed}:\n{first}{second}");
    }
    Ok(Outcome::Passed)
}

fn planted_bugs_are_caught() -> TestResult {
    for ((bug, _, violation), drill) in BUGS {
        let is_caught = |seed: &u64| run(*seed, Some(bug)).is_err_and(|error| error.to_string().contains(violation));
        let Some(seed) = scenario::seeds_of(drill).take(500).find(is_caught) else { bail!("{bug} was not caught") };
        run(seed, None)?;
        println!("{bug} is caught by seed {seed}");
    }
    Ok(Outcome::Passed)
}
