//! Disks that are reverted, copied or rotten.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ballast_tests::cluster::Cluster;
use ballast_tests::process::{self, WAIT_TIMEOUT};
use ballast_tests::runner::{Outcome, TestResult};
use ballast_tests::skip_if;

use crate::support::{
    ballast, image_in, io, no_qemu, plug_in, pool_with, refused, start, unplug, wait_converged, wait_status,
};

fn directory(cluster: &Cluster, pool: &str) -> PathBuf {
    cluster.data_dir().join("pools").join(pool)
}

pub(super) fn copy(from: &Path, to: &Path) -> Result<()> {
    process::run(Command::new("cp").args(["-r", "--sparse=always"]).args([from, to]), WAIT_TIMEOUT).map(drop)
}

/// Flips a bit in the block that is filled with `pattern`.
pub(super) fn rot(cluster: &Cluster, pool: &str, pattern: u8) -> Result<()> {
    let disk = File::options().read(true).write(true).open(directory(cluster, pool).join("disk-0.img"))?;
    let mut block = [0; 4096];
    let mut offsets = (0..disk.metadata()?.len()).step_by(block.len());
    let found = offsets.find(|offset| disk.read_exact_at(&mut block, *offset).is_ok() && block == [pattern; 4096]);
    disk.write_all_at(&[pattern ^ 1], found.context("the block is not on the disk")?)?;
    Ok(disk.sync_all()?)
}

pub(crate) fn a_disk_with_many_bad_blocks_is_named_in_the_status() -> TestResult {
    skip_if!(no_qemu());
    let mut cluster = start(3, 3)?;
    io(&cluster.url("v"), "write -P 71", 0..1)?;
    wait_converged(&cluster)?;
    cluster.stop()?;
    (0..40).try_for_each(|_| rot(&cluster, "pool-1", 71))?;
    cluster.up()?;
    ballast(&cluster, "pool scrub start")?;
    let is_named = |pool: &serde_json::Value| pool["detail"].to_string().contains("may be failing");
    let status = wait_status(&cluster, "the disk is named", |status| is_named(&status["pools"][1]))?;
    ensure!(!is_named(&status["pools"][0]) && status["pools"][1]["state"] == "Online", "{status}");
    io(&cluster.url("v"), "read -P 71", 0..1)?;
    Ok(Outcome::Passed)
}

pub(crate) fn a_reverted_disk_is_brought_up_to_date() -> TestResult {
    skip_if!(no_qemu());
    let mut cluster = start(3, 3)?;
    let (pool, old) = (pool_with(&mut cluster, "follower")?, cluster.scratch().join("old"));
    io(&cluster.url("v"), "write -P 1", 0..4)?;
    cluster.stop()?;
    copy(&directory(&cluster, &pool), &old)?;
    cluster.up()?;
    io(&cluster.url("v"), "write -P 2", 0..2)?;
    wait_converged(&cluster)?;
    // Its peers learn of the writes with their next probe.
    std::thread::sleep(Duration::from_secs(3));
    unplug(&cluster, &pool)?;
    fs::rename(old, directory(&cluster, &pool))?;
    let log = cluster.data_dir().join(format!("log/{pool}.log"));
    let has_noticed = || fs::read_to_string(&log).is_ok_and(|text| text.contains("reverted"));
    ensure!(process::wait_until(WAIT_TIMEOUT, has_noticed), "the reversion was not noticed");
    wait_converged(&cluster)?;
    ballast(&cluster, "volume verify v")?;
    let image = image_in(&mut cluster, &pool, "v")?;
    io(&image, "read -P 2", 0..2)?;
    io(&image, "read -P 1", 2..4)?;
    Ok(Outcome::Passed)
}

pub(crate) fn a_copied_pool_is_refused() -> TestResult {
    skip_if!(no_qemu());
    let mut cluster = start(3, 3)?;
    cluster.stop()?;
    copy(&directory(&cluster, "pool-1"), &directory(&cluster, "pool-3"))?;
    cluster.spawn()?;
    let status = wait_status(&cluster, "the copy is refused", |status| {
        status["volumes"][0]["state"] == "Healthy"
            && status["pools"][3]["detail"].to_string().contains("duplicate of pool-1")
    })?;
    ensure!(status["pools"][3]["state"] == "Offline" && status["pools"][1]["state"] == "Online", "{status}");
    io(&cluster.url("v"), "write -P 1", 0..1)?;
    Ok(Outcome::Passed)
}

pub(crate) fn a_lost_block_is_named_and_survives_a_rebuild_as_lost() -> TestResult {
    skip_if!(no_qemu());
    let mut cluster = start(3, 1)?;
    let (pool, url) = (pool_with(&mut cluster, "leader")?, cluster.url("v"));
    io(&url, "write -P 1", 0..3)?;
    io(&url, "write -P 77", 1..2)?;
    cluster.stop()?;
    rot(&cluster, &pool, 77)?;
    cluster.up()?;
    ballast(&cluster, "volume scale v --replicas 3")?;
    ballast(&cluster, "volume verify v")?;
    unplug(&cluster, &pool)?;
    let names_it = |status: &serde_json::Value| status["volumes"][0]["detail"].to_string().contains("4 KiB at offset");
    wait_status(&cluster, "the new replicas name the lost block", names_it)?;
    refused(io(&url, "read", 1..2).map(|()| String::new()), "error")?;
    io(&url, "read -P 1", 2..3)?;
    io(&url, "write -P 3", 1..2)?;
    wait_status(&cluster, "the overwritten block is forgotten", |status| !names_it(status))?;
    Ok(Outcome::Passed)
}

pub(crate) fn a_clone_starts_without_a_pool_and_gains_it_later() -> TestResult {
    skip_if!(no_qemu());
    let mut cluster = start(3, 3)?;
    io(&cluster.url("v"), "write -P 1", 0..2)?;
    ballast(&cluster, "volume snapshot create v s")?;
    let pool = pool_with(&mut cluster, "follower")?;
    unplug(&cluster, &pool)?;
    ballast(&cluster, "volume clone v s w")?;
    io(&cluster.url("w"), "read -P 1", 0..2)?;
    plug_in(&cluster, &pool)?;
    wait_status(&cluster, "the clone has three replicas", |status| status["volumes"][1]["tolerated_losses"] == 1)?;
    io(&image_in(&mut cluster, &pool, "w")?, "read -P 1", 0..2)?;
    Ok(Outcome::Passed)
}
