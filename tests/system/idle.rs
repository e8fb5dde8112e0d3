//! What fifty idle volumes cost: next to nothing, since hundreds of volumes on one pool are the normal case.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use ballast_tests::cluster::{Cluster, Options};
use ballast_tests::process;
use ballast_tests::runner::{Outcome, Test, TestResult};

const VOLUMES: usize = 50;
const WINDOW: Duration = Duration::from_secs(20);
/// Times a second that a thread of any process is woken. With heartbeats, 50 groups cause 1600.
const WAKINGS_BOUND: u64 = 800;
const RESIDENT_BOUND: u64 = 184 << 20;

pub(crate) const TESTS: &[Test] = &[("fifty_idle_volumes_cost_little", fifty_idle_volumes_cost_little)];

fn cpu(pids: &[u32]) -> Result<Duration> {
    pids.iter().map(|&pid| process::cpu_time(pid)).sum()
}

fn sleeps(pids: &[u32]) -> Result<u64> {
    pids.iter().map(|&pid| process::sleeps(pid)).sum()
}

fn fifty_idle_volumes_cost_little() -> TestResult {
    let names: Vec<String> = (0..VOLUMES).map(|number| format!("idle-{number:02}")).collect();
    let volumes: Vec<(&str, &str)> = names.iter().map(|name| (name.as_str(), "1Gi")).collect();
    let mut cluster = Cluster::start(Options::with_volumes(&volumes))?;
    std::thread::sleep(Duration::from_secs(10)); // the first checkpoints are over, and the groups are quiet
    let pids = process::mentioning(&cluster.data_dir());
    ensure!(pids.len() >= 5, "three pools, a target and their supervisor expected: {pids:?}");
    let (begun, before, slept) = (Instant::now(), cpu(&pids)?, sleeps(&pids)?);
    std::thread::sleep(WINDOW);
    let share = (cpu(&pids)? - before).as_secs_f64() / begun.elapsed().as_secs_f64();
    let wakings = (sleeps(&pids)?.saturating_sub(slept) as f64 / begun.elapsed().as_secs_f64()) as u64;
    let resident: u64 = pids.iter().map(|&pid| process::resident_bytes(pid)).sum::<Result<u64>>()?;
    println!(
        "idle: {VOLUMES} volumes x 3 replicas: woken {wakings} times a second, {:.1}% of one core, {} MiB resident in {} processes",
        share * 100.0,
        resident >> 20,
        pids.len()
    );
    // The share of a core is for people: it is twice as much on one machine as on another.
    ensure!(wakings < WAKINGS_BOUND, "woken {wakings} times a second when idle; the bound is {WAKINGS_BOUND}");
    ensure!(resident < RESIDENT_BOUND, "{} MiB resident; the bound is {} MiB", resident >> 20, RESIDENT_BOUND >> 20);
    cluster.stop()?;
    Ok(Outcome::Passed)
}
