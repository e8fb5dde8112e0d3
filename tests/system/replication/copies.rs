//! The commands for a forked replica, and replicas that the registry does not list.

use std::process::Command;

use anyhow::{Result, bail, ensure};
use ballast_tests::cluster::Cluster;
use ballast_tests::process::{self, WAIT_TIMEOUT as TIMEOUT};
use ballast_tests::runner::{Outcome, TestResult};
use ballast_tests::skip_if;

use crate::support::{
    ballast, image_in, io, no_qemu, plug_in, pool_with, refused, replica, start, unplug, wait_converged, wait_status,
};

/// The first MiB holds 2 on pool-2, which is forked, and 1 on the others.
fn fork() -> Result<Cluster> {
    for _ in 0..16 {
        let (mut cluster, has_won) = revert_two_pools()?;
        if !has_won {
            return Ok(cluster);
        }
        salvage_the_newer_data(&mut cluster)?;
    }
    bail!("pool-2 has won every election")
}

fn salvage_the_newer_data(cluster: &mut Cluster) -> Result<()> {
    ballast(cluster, "volume salvage v --from pool-2 --yes")?;
    wait_status(cluster, "the volume is served", |status| status["volumes"][0]["state"] == "Degraded")?;
    for pool in ["pool-0", "pool-1"] {
        ballast(cluster, &format!("volume discard-replica v --pool {pool} --yes"))?;
    }
    ballast(cluster, "volume repair v")?;
    ensure!(cluster.wait_whole(TIMEOUT)?.volumes[0].replicas.len() == 3);
    io(&cluster.url("v"), "read -P 2", 0..1).map(drop)
}

/// Also returns whether pool-2 has won the election after its return, so that the others are forked.
fn revert_two_pools() -> Result<(Cluster, bool)> {
    let mut cluster = start(3, 3)?;
    let (data, saved) = (cluster.data_dir().to_owned(), cluster.scratch().to_owned());
    // Their stamps are restored too, as by a snapshot of a whole machine. Otherwise the old state is never served.
    let paths = ["pools/pool-0", "pools/pool-1", "stamps/pool-0", "stamps/pool-1"];
    let copy = |from, to| {
        process::run(Command::new("cp").current_dir(from).args(["-r", "--parents"]).args(paths).arg(to), TIMEOUT)
    };
    io(&cluster.url("v"), "write -P 1", 0..1)?;
    wait_converged(&cluster)?;
    cluster.stop()?;
    copy(&data, &saved)?;
    cluster.up()?;
    io(&cluster.url("v"), "write -P 2", 0..1)?;
    wait_converged(&cluster)?;
    cluster.stop()?;
    copy(&saved, &data)?;
    // While its disk is locked, pool-2 cannot start.
    let lock = std::fs::File::open(data.join("pools/pool-2/disk-0.img"))?;
    lock.lock()?;
    cluster.spawn()?;
    wait_status(&cluster, "the old state is served", |status| status["volumes"][0]["target_state"] == "online")?;
    io(&cluster.url("v"), "write -P 3", 1..5)?;
    drop(lock);
    let status = wait_status(&cluster, "both sides are kept", |status| {
        let volume = &status["volumes"][0];
        let is_kept = |pool| {
            replica(status, pool)["role"] == "forked"
                && volume["detail"].to_string().contains(&format!("the replica on {pool} may have writes"))
        };
        (is_kept("pool-2") && volume["state"] == "Degraded")
            || (is_kept("pool-0") && is_kept("pool-1") && volume["state"] == "Offline")
    })?;
    Ok((cluster, replica(&status, "pool-2")["role"] != "forked"))
}

pub(crate) fn a_forked_replica_can_be_exported_and_salvaged() -> TestResult {
    skip_if!(no_qemu());
    let mut cluster = fork()?;
    io(&image_in(&mut cluster, "pool-2", "v")?, "read -P 2", 0..1)?;
    cluster.spawn()?;
    wait_status(&cluster, "the mark has survived the restart", |status| {
        replica(status, "pool-2")["role"] == "forked" && status["volumes"][0]["target_state"] == "online"
    })?;
    salvage_the_newer_data(&mut cluster)?;
    Ok(Outcome::Passed)
}

pub(crate) fn a_forked_replica_is_discarded_only_on_request() -> TestResult {
    skip_if!(no_qemu());
    let mut cluster = fork()?;
    refused(ballast(&cluster, "volume repair v"), "salvage from it, or discard it")?;
    refused(ballast(&cluster, "volume verify v"), "not every replica was checked")?;
    refused(ballast(&cluster, "volume discard-replica v --pool pool-2"), "--yes")?;
    refused(ballast(&cluster, "volume discard-replica v --pool pool-0 --yes"), "to remove a working one")?;
    ballast(&cluster, "volume discard-replica v --pool pool-2 --yes")?;
    ballast(&cluster, "volume repair v")?;
    ensure!(cluster.wait_whole(TIMEOUT)?.volumes[0].replicas.len() == 3);
    io(&cluster.url("v"), "read -P 1", 0..1)?;
    Ok(Outcome::Passed)
}

pub(crate) fn a_former_member_does_not_resurrect_a_deleted_volume() -> TestResult {
    let mut cluster = start(4, 3)?;
    let former = pool_with(&mut cluster, "follower")?;
    unplug(&cluster, &former)?;
    ballast(&cluster, "volume repair v")?;
    ballast(&cluster, "volume delete v --yes")?;
    plug_in(&cluster, &former)?;
    let status = wait_status(&cluster, "every pool is empty", |status| {
        status["pools"].as_array().into_iter().flatten().all(|pool| pool["state"] == "Online" && pool["replicas"] == 0)
    })?;
    ensure!(status["volumes"][0].is_null(), "{status}");
    Ok(Outcome::Passed)
}
