//! Data is recovered from the last pool.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::process::Command;

use anyhow::{Result, ensure};
use ballast_tests::cluster::Cluster;
use ballast_tests::process::{self, WAIT_TIMEOUT};
use ballast_tests::runner::{Outcome, TestResult};
use ballast_tests::{skip_if, tools};

use super::repair::corrupt_map;
use crate::support::{
    Degraded, ballast, io, no_qemu, plug_in, pool_with, refused, replica, start, unplug, wait_status,
};

fn wait_mapped(cluster: &Cluster, mib: u64) -> Result<()> {
    wait_status(cluster, "pool-0 has the data", |status| replica(status, "pool-0")["mapped_bytes"] == mib << 20)
        .map(drop)
}

pub(crate) fn a_volume_is_salvaged_from_its_last_pool() -> TestResult {
    skip_if!(no_qemu());
    let mut cluster = start(3, 3)?;
    io(&cluster.url("v"), "write -P 1", 0..4)?;
    ballast(&cluster, "volume snapshot create v before")?;
    io(&cluster.url("v"), "write -P 2", 0..8)?;
    refused(ballast(&cluster, "volume salvage v --from pool-0 --yes"), "which loses nothing")?;
    wait_mapped(&cluster, 8)?;
    cluster.stop()?;
    for pool in ["pools/pool-1", "pools/pool-2"] {
        fs::remove_dir_all(cluster.data_dir().join(pool))?;
    }
    let _up = Degraded::up(&cluster)?;
    refused(ballast(&cluster, "volume salvage v --from pool-1 --yes"), "runs no replica")?;
    refused(ballast(&cluster, "volume salvage v --from pool-0"), "may hold later writes")?;
    let mut command = cluster.ballast(&["volume", "salvage", "v", "--from", "pool-0", "-o", "json"])?;
    for confirmed in [false, true] {
        ensure!(cluster.status()?.volumes[0].state == "Offline");
        let output = process::run_any(command.args(confirmed.then_some("--yes")), WAIT_TIMEOUT)?;
        let report: serde_json::Value = serde_json::from_slice(&output.stdout)?;
        ensure!(output.status.success() == confirmed && report["salvaged"] == confirmed, "{report}");
        ensure!(report["last_index"].as_u64() > Some(0), "{report}");
        ensure!(report["others"][1]["pool"].is_string() && report["others"][1]["last_index"].is_null(), "{report}");
    }
    io(&cluster.url("v"), "read -P 2", 0..8)?;
    ensure!(cluster.wait_whole(WAIT_TIMEOUT)?.volumes[0].replicas.len() == 3);
    ballast(&cluster, "volume clone v before w")?;
    io(&cluster.url("w"), "read -P 1", 0..4)?;
    Ok(Outcome::Passed)
}

pub(crate) fn a_returning_majority_does_not_undo_a_salvage() -> TestResult {
    skip_if!(no_qemu());
    let mut cluster = start(3, 3)?;
    let url = cluster.url("v");
    io(&url, "write -P 1", 0..4)?;
    wait_mapped(&cluster, 4)?;
    unplug(&cluster, "pool-0")?;
    io(&url, "write -P 2", 0..16)?;
    unplug(&cluster, "pool-1")?;
    unplug(&cluster, "pool-2")?;
    plug_in(&cluster, "pool-0")?;
    wait_status(&cluster, "pool-0 runs", |status| status["pools"][0]["state"] == "Online")?;
    ballast(&cluster, "volume salvage v --from pool-0 --yes")?;
    io(&url, "write -P 3", 0..2)?;
    cluster.kill_everything()?;
    plug_in(&cluster, "pool-1")?;
    plug_in(&cluster, "pool-2")?;
    let _up = Degraded::serving(&cluster)?;
    wait_status(&cluster, "both replicas are kept", |status| {
        let volume = &status["volumes"][0];
        volume["state"] == "Degraded"
            && volume["detail"].to_string().contains("kept in pool-")
            && status["pools"].as_array().is_some_and(|pools| pools.iter().all(|pool| pool["replicas"] == 1))
    })?;
    io(&url, "read -P 3", 0..2)?;
    refused(ballast(&cluster, "volume repair v"), "ballast volume discard-replica v")?;
    for pool in ["pool-1", "pool-2"] {
        ballast(&cluster, &format!("volume discard-replica v --pool {pool} --yes"))?;
    }
    ballast(&cluster, "volume repair v")?;
    // Read from a rebuilt replica.
    unplug(&cluster, "pool-0")?;
    for (pattern, range) in [(3, 0..2), (1, 2..4), (0, 4..16)] {
        io(&url, &format!("read -P {pattern}"), range)?;
    }
    Ok(Outcome::Passed)
}

fn export(cluster: &Cluster, pool: &str, arguments: &[&str]) -> Result<String> {
    let disk = cluster.data_dir().join(format!("pools/{pool}/disk-0.img"));
    process::run(Command::new(tools::ballast()?).args(["pool", "export"]).arg(disk).args(arguments), WAIT_TIMEOUT)
}

pub(crate) fn an_export_has_every_acknowledged_write() -> TestResult {
    skip_if!(no_qemu());
    let mut cluster = start(2, 2)?;
    let image = cluster.scratch().join("v.img").display().to_string();
    let arguments = ["--volume", "v", "--to", &image];
    let pool = pool_with(&mut cluster, "follower")?;
    refused(export(&cluster, &pool, &arguments), "in use")?;
    io(&cluster.url("v"), "write -P 1", 0..4)?;
    io(&cluster.url("v"), "discard", 1..2)?;
    io(&cluster.url("v"), "write -P 2", 500..501)?;
    cluster.kill_everything()?;
    let modified = || fs::metadata(cluster.data_dir().join(format!("pools/{pool}/disk-0.img")))?.modified();
    let before = modified()?;
    // The kernel may hold the lock of a killed process for a moment.
    let unknown = || refused(export(&cluster, &pool, &["--volume", "x", "--to", &image]), "holds: [v (");
    process::wait_until(WAIT_TIMEOUT, || unknown().is_ok());
    unknown()?;
    export(&cluster, &pool, &arguments)?;
    refused(export(&cluster, &pool, &arguments), "exists")?;
    for (pattern, range) in [(1, 0..1), (0, 1..2), (1, 2..4), (0, 4..8), (2, 500..501)] {
        io(&image, &format!("read -P {pattern}"), range)?;
    }
    let file = fs::metadata(&image)?;
    ensure!(file.len() == 512 << 20 && file.blocks() * 512 < 64 << 20, "wrong size, or not sparse: {file:?}");
    ensure!(modified()? == before, "the pool was written");
    Ok(Outcome::Passed)
}

pub(crate) fn an_export_skips_damage_only_on_request() -> TestResult {
    skip_if!(no_qemu());
    let mut cluster = start(1, 1)?;
    let image = cluster.scratch().join("v.img").display().to_string();
    io(&cluster.url("v"), "write -P 1", 0..1)?;
    io(&cluster.url("v"), "write -P 2", 1..4)?;
    cluster.stop()?;
    corrupt_map(&cluster, "pool-0")?;
    refused(export(&cluster, "pool-0", &["--volume", "v", "--to", &image]), "add --skip-damaged")?;
    let said = export(&cluster, "pool-0", &["--volume", "v", "--to", &image, "--skip-damaged"])?;
    ensure!(said.contains("2097152 bytes at offset 0"), "{said}");
    io(&image, "read -P 0", 0..2)?;
    io(&image, "read -P 2", 2..4)?;
    Ok(Outcome::Passed)
}
