//! A volume under a checked load over TCP, with faulty links and slow disks.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ballast_tests::lan::{Fault, Lan, TARGET};
use ballast_tests::load::{CheckedLoad, LoadOptions};
use ballast_tests::process::WAIT_TIMEOUT;
use ballast_tests::runner::{Outcome, Test, TestResult};
use ballast_tests::skip_if;

/// More commands than can be in flight.
const PROGRESS: u64 = 200;

pub(crate) const TESTS: &[Test] = &[
    ("io_continues_beside_each_partial_network_fault", io_continues_beside_each_partial_network_fault),
    ("the_leader_leaves_a_slow_disk", the_leader_leaves_a_slow_disk),
];

fn load(lan: &Lan) -> Result<CheckedLoad> {
    CheckedLoad::start(&LoadOptions { depth: 4, ..LoadOptions::new(lan.url(), 1, 16 << 20, lan.scratch()) })
}

fn finish(mut load: CheckedLoad) -> TestResult {
    load.pause()?;
    load.verify_all()?;
    load.finish()?.expect_clean()?;
    Ok(Outcome::Passed)
}

fn io_continues_beside_each_partial_network_fault() -> TestResult {
    skip_if!(Lan::unavailable());
    let lan = Lan::start()?;
    let mut load = load(&lan)?;
    let faults: [fn(usize) -> Fault; 3] = [|leader| Fault::OneWay(leader, TARGET), Fault::Isolated, Fault::SmallMtu];
    for fault in faults {
        let fault = fault(lan.wait_healthy()?);
        lan.inject(fault)?;
        load.wait_progress(PROGRESS, WAIT_TIMEOUT).with_context(|| format!("{fault:?}"))?;
        load.pause()?;
        lan.heal()?;
        lan.wait_healthy()?;
        load.resume()?;
    }
    finish(load)
}

fn the_leader_leaves_a_slow_disk() -> TestResult {
    skip_if!(Lan::unavailable());
    let lan = Lan::start()?;
    let (mut load, slow) = (load(&lan)?, lan.wait_healthy()?);
    lan.slow_down(slow, Duration::from_millis(900))?;
    lan.wait_until("the slow pool is named", || lan.metric(slow, "ballast_pool_slow") == Some(1.0))?;
    lan.wait_until("the leader has moved", || lan.metric(slow, "ballast_replica_leader") == Some(0.0))?;
    load.wait_progress(PROGRESS, WAIT_TIMEOUT)?;
    ensure!(lan.metric(slow, "ballast_replica_leader") == Some(0.0), "the leader has moved back");
    lan.heal()?;
    lan.wait_healthy()?;
    finish(load)
}
