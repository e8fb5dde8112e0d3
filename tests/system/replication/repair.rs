//! Replicas are replaced, added, removed and moved.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;

use anyhow::{Result, ensure};
use ballast_tests::cluster::Cluster;
use ballast_tests::load::{CheckedLoad, LoadOptions};
use ballast_tests::process::{self, WAIT_TIMEOUT};
use ballast_tests::runner::{Outcome, TestResult};
use ballast_tests::{skip_if, tools};

use crate::support::{
    Degraded, ballast, expect_patterns, expect_unreadable, image_in, io, no_qemu, plug_in, pool_with, refused, replica,
    start, unplug, wait_converged, wait_status,
};

pub(crate) fn a_replaced_disk_gets_its_replica_back() -> TestResult {
    skip_if!(no_qemu());
    let mut cluster = start(3, 3)?;
    io(&cluster.url("v"), "write -P 1", 0..16)?;
    cluster.stop()?;
    fs::remove_dir_all(cluster.data_dir().join("pools/pool-2"))?;
    let _up = Degraded::up(&cluster)?;
    ballast(&cluster, "volume repair v")?;
    ensure!(cluster.wait_whole(WAIT_TIMEOUT)?.volumes[0].replicas.len() == 3);
    io(&cluster.url("v"), "read -P 1", 0..16)?;
    // Retire both original pools.
    for line in ["volume scale v --replicas 2", "pool drain pool-0", "volume scale v --replicas 1", "pool drain pool-1"]
    {
        ballast(&cluster, line)?;
    }
    ensure!(pool_with(&mut cluster, "leader")? == "pool-2");
    io(&cluster.url("v"), "read -P 1", 0..16)?;
    Ok(Outcome::Passed)
}

pub(crate) fn a_replaced_replica_is_deleted_when_it_returns() -> TestResult {
    let mut cluster = start(4, 3)?;
    let away = pool_with(&mut cluster, "leader")?;
    unplug(&cluster, &away)?;
    ballast(&cluster, "volume repair v")?;
    plug_in(&cluster, &away)?;
    let status = wait_status(&cluster, "the old replica is deleted", |status| {
        status["pools"].as_array().into_iter().flatten().any(|pool| pool["name"] == *away && pool["replicas"] == 0)
    })?;
    ensure!(replica(&status, &away).is_null() && cluster.wait_whole(WAIT_TIMEOUT)?.volumes[0].replicas.len() == 3);
    Ok(Outcome::Passed)
}

pub(crate) fn scale_and_drain_lose_no_write() -> TestResult {
    skip_if!(tools::missing_for_own());
    let mut cluster = start(3, 1)?;
    let options = LoadOptions { depth: 2, ..LoadOptions::new(cluster.url("v"), 1, 8 << 20, cluster.scratch()) };
    let mut load = CheckedLoad::start(&options)?;
    load.wait_progress(200, WAIT_TIMEOUT)?;
    let first = pool_with(&mut cluster, "leader")?;
    ballast(&cluster, &format!("pool drain {first}"))?;
    ensure!(pool_with(&mut cluster, "leader")? != first);
    refused(ballast(&cluster, "volume scale v --replicas 3"), "needs 3 pools and would have 2")?;
    ballast(&cluster, &format!("pool drain {first} --cancel"))?;
    ballast(&cluster, "volume scale v --replicas 3")?;
    ensure!(cluster.wait_whole(WAIT_TIMEOUT)?.volumes[0].replicas.len() == 3);
    refused(ballast(&cluster, "pool drain pool-0"), "needs 3 pools and would have 2")?;
    refused(ballast(&cluster, "pool drain pool-9"), "there is no pool pool-9")?;
    ballast(&cluster, "volume scale v --replicas 2")?;
    load.wait_progress(200, WAIT_TIMEOUT)?;
    load.pause()?;
    load.verify_all()?.expect_clean()?;
    load.finish()?.expect_clean()?;
    cluster.stop()?;
    cluster.inspect_pools()?;
    fs::remove_dir_all(cluster.data_dir().join("registry"))?;
    cluster.up()?;
    ensure!(cluster.wait_whole(WAIT_TIMEOUT)?.volumes[0].replicas.len() == 2);
    Ok(Outcome::Passed)
}

/// Flips a bit in the map leaf of a MiB of ones followed by a MiB of twos. They were separate
/// writes, so only the leaf has their checksums side by side.
pub(crate) fn corrupt_map(cluster: &Cluster, pool: &str) -> Result<()> {
    let crc = |byte| crc_fast::checksum(crc_fast::CrcAlgorithm::Crc32IsoHdlc, &[byte; 4096]) as u32;
    let needle = [1, 2].map(|byte| crc(byte).to_le_bytes()).concat();
    let disk =
        File::options().read(true).write(true).open(cluster.data_dir().join(format!("pools/{pool}/disk-0.img")))?;
    let mut metadata = vec![0; 10 << 20];
    disk.read_exact_at(&mut metadata, 0)?;
    let found: Vec<_> = (0..).zip(metadata.windows(needle.len())).filter(|(_, bytes)| *bytes == needle).collect();
    ensure!(!found.is_empty(), "the map leaf was not found");
    for (offset, bytes) in found {
        disk.write_all_at(&[bytes[0] ^ 1], offset)?;
    }
    Ok(disk.sync_all()?)
}

pub(crate) fn a_corrupt_map_is_repaired_in_place() -> TestResult {
    skip_if!(no_qemu());
    let mut cluster = start(3, 3)?;
    let url = cluster.url("v");
    io(&url, "write -P 1", 0..1)?;
    io(&url, "write -P 2", 1..2)?;
    for (role, by_scrub) in [("follower", true), ("leader", true), ("follower", false)] {
        wait_status(&cluster, "all have applied the writes", |status| {
            (0..3).all(|pool| replica(status, &format!("pool-{pool}"))["mapped_bytes"] == 2 << 20)
        })?;
        // The restart drops the leaf from memory.
        cluster.stop()?;
        cluster.up()?;
        let pool = pool_with(&mut cluster, role)?;
        let before = wait_status(&cluster, "it responds", |_| true)?;
        corrupt_map(&cluster, &pool)?;
        if by_scrub {
            ballast(&cluster, &format!("pool scrub start --pool {pool}"))?;
        } else {
            io(&url, "write -P 1", 0..1)?;
        }
        let log = cluster.data_dir().join(format!("log/{pool}.log"));
        let is_repaired = || fs::read_to_string(&log).is_ok_and(|text| text.contains("map leaf repaired"));
        ensure!(process::wait_until(WAIT_TIMEOUT, is_repaired), "the {role} was not repaired");
        let after = wait_converged(&cluster)?;
        ensure!(replica(&after, &pool)["replica"] == replica(&before, &pool)["replica"], "the {role} was replaced");
        ballast(&cluster, "volume verify v")?;
        expect_patterns(&image_in(&mut cluster, &pool, "v")?, &[1, 2, 0])?;
        fs::remove_file(cluster.scratch().join(format!("{pool}-v.img")))?;
        fs::remove_file(log)?;
        cluster.up()?;
    }
    Ok(Outcome::Passed)
}

pub(crate) fn a_corrupt_map_of_an_only_replica_costs_its_range_until_that_is_written() -> TestResult {
    skip_if!(no_qemu());
    let mut cluster = start(1, 1)?;
    let url = cluster.url("v");
    io(&url, "write -P 1", 0..1)?;
    io(&url, "write -P 2", 1..4)?;
    cluster.stop()?;
    corrupt_map(&cluster, "pool-0")?;
    cluster.up()?;
    expect_unreadable(&url, 0)?;
    let is_degraded = |status: &serde_json::Value| status["volumes"][0]["state"] == "Degraded";
    wait_status(&cluster, "the read is reported", is_degraded)?;
    io(&url, "write -P 3", 0..1)?;
    cluster.stop()?;
    let _up = Degraded::serving(&cluster)?;
    wait_status(&cluster, "the damage is remembered", is_degraded)?;
    io(&url, "read -P 3", 0..1)?;
    expect_unreadable(&url, 1)?;
    io(&url, "write -P 2", 1..2)?;
    wait_status(&cluster, "the volume is healed", |status| status["volumes"][0]["state"] == "Healthy")?;
    io(&url, "read -P 2", 1..4)?;
    Ok(Outcome::Passed)
}
