//! Measures I/O beside a slow disk, partial network faults and handovers. See `benches/README.md`.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result};
use ballast_api::Frontend;
use ballast_tests::bench::{prefill, random_io};
use ballast_tests::cluster::{Cluster, Options, own_portal};
use ballast_tests::lan::{Fault, Lan, TARGET};
use ballast_tests::load::{CheckedLoad, LoadOptions};
use ballast_tests::process::WAIT_TIMEOUT;
use ballast_tests::runner::{self, Outcome, TestResult};
use ballast_tests::targets::Pair;
use ballast_tests::{skip_if, tools};

const SPAN: u64 = 128 << 20;
const ROUNDS: usize = 5;
const SECONDS: u32 = 4;

fn main() -> ExitCode {
    runner::main(&[("slow_disk", slow_disk), ("network_faults", network_faults), ("handover", handover)])
}

fn print(what: &str, mut values: Vec<f64>) {
    values.sort_by(f64::total_cmp);
    print!("\n{what}: {:.2} ({:.2} to {:.2}) ", values[values.len() / 2], values[0], values[values.len() - 1]);
}

/// Write IOPS from the sixth to the tenth second of the fault, relative to those before it.
fn slow_disk() -> TestResult {
    skip_if!(Lan::unavailable());
    for (role, offset) in [("leader", 0), ("follower", 1)] {
        let round = || {
            let lan = Lan::start()?;
            prefill(&lan.url(), SPAN)?;
            let iops = |seconds| random_io(&lan.url(), "randwrite", SPAN, 32, seconds).map(|measured| measured.iops);
            let (pool, normal) = ((lan.wait_healthy()? + offset) % TARGET, iops(SECONDS)?);
            let write = lan.metric(pool, "ballast_pool_write_seconds").context("no write latency")?;
            lan.slow_down(pool, Duration::from_secs_f64(99.0 * write))?;
            iops(5)?;
            Ok(iops(SECONDS)? / normal)
        };
        print(&format!("IOPS with a slow {role}"), (0..ROUNDS).map(|_| round()).collect::<Result<_>>()?);
    }
    Ok(Outcome::Passed)
}

/// The longest time without a response in the first 15 s of each fault.
fn network_faults() -> TestResult {
    skip_if!(Lan::unavailable());
    runner::allow(Duration::from_secs(1800));
    type FaultOf = fn(usize) -> Fault;
    let faults: [(&str, FaultOf); 7] = [
        ("target to leader", |leader| Fault::OneWay(TARGET, leader)),
        ("leader to target", |leader| Fault::OneWay(leader, TARGET)),
        ("leader to a follower", |leader| Fault::OneWay(leader, (leader + 1) % TARGET)),
        ("a follower to leader", |leader| Fault::OneWay((leader + 1) % TARGET, leader)),
        ("leader and both followers", Fault::Isolated),
        ("large packets of the leader", Fault::SmallMtu),
        ("large packets of a follower", |leader| Fault::SmallMtu((leader + 1) % TARGET)),
    ];
    for (name, fault) in faults {
        let round = || {
            let lan = Lan::start()?;
            let mut load =
                CheckedLoad::start(&LoadOptions { depth: 4, ..LoadOptions::new(lan.url(), 1, SPAN, lan.scratch()) })?;
            load.wait_progress(1000, WAIT_TIMEOUT)?;
            load.mark()?;
            lan.inject(fault(lan.wait_healthy()?))?;
            std::thread::sleep(Duration::from_secs(15));
            let report = load.wait_progress(100, WAIT_TIMEOUT)?;
            report.expect_clean().map(|()| report.gap_since_mark_ms / 1000.0)
        };
        print(&format!("seconds of pause, {name}"), (0..3).map(|_| round()).collect::<Result<_>>()?);
    }
    Ok(Outcome::Passed)
}

/// The longest time without a response around the SIGTERM of a target that has a standby.
fn handover() -> TestResult {
    skip_if!(tools::missing_for_own());
    for protocol in [Frontend::Iscsi, Frontend::Nvme] {
        let volumes = Options::with_volumes(&[("v", "256Mi")]);
        let cluster = Cluster::start(Options { protocol: Some(protocol), standby: Some(own_portal()), ..volumes })?;
        let options = LoadOptions::new(cluster.load_url("v", protocol), 1, SPAN, cluster.scratch());
        let mut load = CheckedLoad::start(&LoadOptions { depth: 4, ..options })?;
        let (mut quiet, mut pauses) = (Vec::new(), Vec::new());
        for _ in 0..2 * ROUNDS {
            let pair = Pair::find(&cluster, "v")?;
            load.mark()?;
            std::thread::sleep(Duration::from_secs(2));
            quiet.push(load.mark()?.gap_since_mark_ms / 1000.0);
            pair.hand_over()?;
            pauses.push(load.wait_progress(100, WAIT_TIMEOUT)?.gap_since_mark_ms / 1000.0);
        }
        load.finish()?.expect_clean()?;
        print(&format!("seconds of pause, {protocol}, handover"), pauses);
        print(&format!("seconds of pause, {protocol}, no handover"), quiet);
    }
    Ok(Outcome::Passed)
}
