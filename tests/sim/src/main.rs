//! Runs the real pool, replica, planner and volume client code over a simulated network, disks and
//! clocks. Each seed runs in its own single-threaded process.
//!
//! ```text
//! SIM_SEEDS=10000 cargo test -p ballast-sim          seeds from SIM_FIRST (0) on
//! SIM_SEED=4711 RUST_LOG=info cargo test -p ballast-sim     replays one seed
//! SIM_IDLE=1 SIM_SEED=3 cargo test -p ballast-sim           replays one seed of an idle group
//! ```
#![allow(clippy::unwrap_used)]

mod client;
mod controller;
mod history;
mod host;
mod idle;
mod network;
mod node;
mod scenario;
mod world;

use std::env;
use std::process::{Command, ExitCode};
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Result, bail, ensure};
use ballast_replica::planted::Bug;
use ballast_tests::runner::{self, Outcome, TestResult};
use ballast_tests::{process, tools};

/// Set in the process that runs a seed: the name of a planted bug, or empty.
const CHILD: &str = "SIM_CHILD";
/// If set, a seed runs the scenario of an idle group.
const IDLE: &str = "SIM_IDLE";
const BUGS: [Bug; 3] = [Bug::EarlyAck, Bug::StaleLeader, Bug::MissedTrim];

fn main() -> ExitCode {
    match (number("SIM_SEED"), env::var(CHILD)) {
        (Some(seed), Ok(bug)) => simulate(seed, &bug),
        (Some(seed), Err(_)) => ExitCode::from(u8::from(!child(seed, None).unwrap().status().unwrap().success())),
        (None, _) => runner::main(&[
            ("no_seed_has_a_violation", no_seed_has_a_violation),
            ("seeds_that_found_bugs_pass", seeds_that_found_bugs_pass),
            ("a_seed_replays_exactly", a_seed_replays_exactly),
            ("planted_bugs_are_caught", planted_bugs_are_caught),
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
    if let Ok(filter) = tracing_subscriber::EnvFilter::try_from_default_env() {
        tracing_subscriber::fmt().with_env_filter(filter).with_ansi(false).without_time().init();
    }
    BUGS.into_iter().filter(|known| format!("{known:?}") == bug).for_each(Bug::plant);
    println!("{}", if env::var_os(IDLE).is_some() { idle::run(seed) } else { scenario::run(seed) });
    ExitCode::SUCCESS
}

fn child(seed: u64, bug: Option<Bug>) -> Result<Command> {
    let mut command = Command::new(env::current_exe()?);
    command.env("LD_PRELOAD", tools::own_library("seededrandom")?).env("SIM_SEED", seed.to_string());
    command.env(CHILD, bug.map(|bug| format!("{bug:?}")).unwrap_or_default());
    Ok(command)
}

/// The summary of a seed, or its violation.
fn run(seed: u64, bug: Option<Bug>) -> Result<String> {
    let output = process::run_any(&mut child(seed, bug)?, process::PATIENCE)?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    ensure!(output.status.success(), "{text}");
    Ok(text)
}

fn no_seed_has_a_violation() -> TestResult {
    let (first, count) = (number("SIM_FIRST").unwrap_or(0), number("SIM_SEEDS").unwrap_or(100));
    runner::allow(std::time::Duration::from_secs(2 * count));
    tools::own_library("seededrandom")?;
    let [next, failed, rebuilt] = [first, 0, 0].map(AtomicU64::new);
    let work = || {
        for seed in
            std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed)).take_while(|seed| *seed < first + count)
        {
            match run(seed, None) {
                Ok(summary) => rebuilt.fetch_add(summary.contains("rebuilt: true").into(), Ordering::Relaxed),
                Err(error) => {
                    println!("SIM_SEED={seed}: {error:#}");
                    failed.fetch_add(1, Ordering::Relaxed)
                }
            };
        }
    };
    let threads = std::thread::available_parallelism()?.get();
    std::thread::scope(|scope| (0..threads).for_each(|_| drop(scope.spawn(work))));
    println!("seeds: {count}, with a rebuild: {rebuilt:?}, with a violation: {failed:?}");
    ensure!(failed.into_inner() == 0, "there were violations");
    ensure!(rebuilt.into_inner() >= count / 10, "too few seeds had a rebuild");
    Ok(Outcome::Passed)
}

/// A change to the scenario gives these seeds other runs.
fn seeds_that_found_bugs_pass() -> TestResult {
    // A leader that had removed itself was asked to add a member.
    run(563, None)?;
    // The planner tried to add a replica for ever, instead of finishing an interrupted change of voters.
    run(2619, None)?;
    // A witness got a snapshot that its log had already passed.
    run(1738, None)?;
    // A leader started a second change of voters, which left it out, before the first was finished.
    run(3804, None)?;
    Ok(Outcome::Passed)
}

fn idle_groups_go_quiet_and_fail_over() -> TestResult {
    let mut summaries = String::new();
    for seed in 0..12 {
        let output = process::run_any(child(seed, None)?.env(IDLE, "1"), process::PATIENCE)?;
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

/// Only wrong data counts as a catch, not an assertion that a release build leaves out.
fn planted_bugs_are_caught() -> TestResult {
    for bug in BUGS {
        let is_caught = |seed: &u64| run(*seed, Some(bug)).is_err_and(|error| error.to_string().contains("wrong data"));
        let Some(seed) = (0..300).find(is_caught) else { bail!("{bug:?} was not caught") };
        run(seed, None)?;
        println!("{bug:?} is caught by seed {seed}");
    }
    Ok(Outcome::Passed)
}
