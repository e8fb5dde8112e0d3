//! Two replicas and a witness.

use anyhow::{Context, Result, ensure};
use ballast_tests::cluster::Cluster;
use ballast_tests::load::{CheckedLoad, LoadOptions};
use ballast_tests::process::WAIT_TIMEOUT;
use ballast_tests::runner::{Outcome, TestResult};
use ballast_tests::{skip_if, tools};

use crate::support::{ballast, image_in, io, no_qemu, plug_in, pool_with, refused, start, unplug, wait_status};

/// Waits until `v` tolerates a loss, and returns the pool of its witness.
fn witness(cluster: &Cluster) -> Result<String> {
    let status = wait_status(cluster, "it tolerates a loss", |status| status["volumes"][0]["tolerated_losses"] == 1)?;
    Ok(status["volumes"][0]["witness"]["pool"].as_str().context("no witness")?.to_owned())
}

pub(crate) fn two_replicas_survive_any_one_loss() -> TestResult {
    skip_if!(tools::missing_for_own());
    let mut cluster = start(3, 2)?;
    let options = LoadOptions { depth: 4, ..LoadOptions::new(cluster.url("v"), 1, 8 << 20, cluster.scratch()) };
    let mut load = CheckedLoad::start(&options)?;
    for role in ["follower", "leader", "witness"] {
        load.wait_progress(200, WAIT_TIMEOUT)?;
        let third = witness(&cluster)?;
        let lost = if role == "witness" { third } else { pool_with(&mut cluster, role)? };
        load.mark()?;
        unplug(&cluster, &lost)?;
        load.wait_progress(200, WAIT_TIMEOUT)?;
        let status = wait_status(&cluster, "the loss shows", |status| status["volumes"][0]["state"] == "Degraded")?;
        ensure!(status["volumes"][0]["tolerated_losses"] != 1, "{status}");
        let pause = load.wait_progress(200, WAIT_TIMEOUT)?.gap_since_mark_ms;
        println!("loss of the {role}: the longest pause was {pause:.0} ms");
        plug_in(&cluster, &lost)?;
    }
    load.pause()?;
    load.verify_all()?.expect_clean()?;
    load.finish()?.expect_clean()?;
    Ok(Outcome::Passed)
}

/// The witness has seen writes that only the unplugged replica holds.
pub(crate) fn a_stale_replica_does_not_serve() -> TestResult {
    skip_if!(no_qemu());
    let mut cluster = start(3, 2)?;
    let (url, third) = (cluster.url("v"), witness(&cluster)?);
    io(&url, "write -P 1", 0..4)?;
    let (current, stale) = (pool_with(&mut cluster, "leader")?, pool_with(&mut cluster, "follower")?);
    unplug(&cluster, &stale)?;
    io(&url, "write -P 2", 0..4)?;
    unplug(&cluster, &current)?;
    plug_in(&cluster, &stale)?;
    wait_status(&cluster, "the status names the cause", |status| {
        let volume = &status["volumes"][0];
        volume["state"] == "Offline" && volume["detail"].to_string().contains("has writes that the other lacks")
    })?;
    refused(ballast(&cluster, &format!("volume salvage v --from {third} --yes")), "runs no replica")?;
    plug_in(&cluster, &current)?;
    io(&url, "read -P 2", 0..4)?;
    refused(image_in(&mut cluster, &third, "v"), "holds no data")?;
    Ok(Outcome::Passed)
}

pub(crate) fn the_witness_makes_way_for_a_lost_replica() -> TestResult {
    skip_if!(no_qemu());
    let mut cluster = start(3, 2)?;
    let third = witness(&cluster)?;
    io(&cluster.url("v"), "write -P 1", 0..4)?;
    let lost = pool_with(&mut cluster, "leader")?;
    unplug(&cluster, &lost)?;
    ballast(&cluster, "volume repair v")?;
    plug_in(&cluster, &lost)?;
    ensure!(witness(&cluster)? == lost);
    io(&image_in(&mut cluster, &third, "v")?, "read -P 1", 0..4)?;
    Ok(Outcome::Passed)
}
