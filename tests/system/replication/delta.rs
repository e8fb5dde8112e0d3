//! A replica that is behind the log receives what has changed, in place.

use anyhow::{Context, Result, ensure};
use ballast_tests::cluster::{Cluster, Options};
use ballast_tests::runner::{Outcome, TestResult};
use ballast_tests::skip_if;
use serde_json::Value;

use crate::support::{
    ballast, image_in, io, no_qemu, plug_in, pool_with, replica, start, unplug, wait_converged, wait_status,
};

/// MiB of data that a pool has written since its process started.
fn received(status: &Value, pool: &str) -> u64 {
    let found = status["pools"].as_array().into_iter().flatten().find(|one| one["name"] == pool);
    found.and_then(|pool| pool["payload_bytes_written"].as_u64()).unwrap_or(0) >> 20
}

/// Writes the first `mib` of `v`, then unplugs a follower.
fn fill_and_unplug(cluster: &mut Cluster, mib: u64) -> Result<String> {
    io(&cluster.url("v"), "write -P 1", 0..mib)?;
    wait_converged(cluster)?;
    let stale = pool_with(cluster, "follower")?;
    unplug(cluster, &stale)?;
    Ok(stale)
}

/// Waits until the logs outside `pool` hold little overwritten data. Pools of this size retain about 24 MiB.
fn wait_purged(cluster: &Cluster, pool: &str) -> Result<()> {
    let is_purged = |replica: &Value| {
        let bytes = |field: &str| replica[field].as_u64().unwrap_or(0);
        bytes("allocated_bytes") < bytes("mapped_bytes") + bytes("snapshot_bytes") + (32 << 20)
    };
    wait_status(cluster, "the log is purged", |status| {
        status["volumes"][0]["replicas"]
            .as_array()
            .into_iter()
            .flatten()
            .filter(|one| one["pool"] != pool)
            .all(is_purged)
    })
    .map(drop)
}

pub(crate) fn a_volume_over_half_its_pool_is_rebuilt() -> TestResult {
    skip_if!(no_qemu());
    let mut cluster = start(3, 3)?;
    let mib = (cluster.pools()?[0].capacity_bytes.context("no capacity")? >> 20) * 60 / 100;
    let stale = fill_and_unplug(&mut cluster, mib)?;
    io(&cluster.url("v"), "write -P 2", 0..mib)?;
    plug_in(&cluster, &stale)?;
    wait_converged(&cluster)?;
    io(&image_in(&mut cluster, &stale, "v")?, "read -P 2", 0..mib)?;
    cluster.inspect_pools()?;
    Ok(Outcome::Passed)
}

pub(crate) fn only_changes_are_copied() -> TestResult {
    skip_if!(no_qemu());
    let mut cluster = start(3, 3)?;
    let url = cluster.url("v");
    let stale = fill_and_unplug(&mut cluster, 128)?;
    io(&url, "write -P 2", 0..4)?;
    ballast(&cluster, "volume snapshot create v meanwhile")?;
    io(&url, "discard", 8..16)?;
    for pattern in 10..=40 {
        io(&url, &format!("write -P {pattern}"), 0..4)?;
    }
    wait_purged(&cluster, &stale)?;
    plug_in(&cluster, &stale)?;
    let copied = received(&wait_converged(&cluster)?, &stale);
    ensure!(copied <= 8 * 12 / 10 + 32, "8 MiB differ, and {copied} MiB were copied");
    ballast(&cluster, "volume clone v meanwhile w")?;
    let (volume, clone) = (image_in(&mut cluster, &stale, "v")?, image_in(&mut cluster, &stale, "w")?);
    for (image, pattern, range) in
        [(&volume, 40, 0..4), (&volume, 0, 8..16), (&volume, 1, 16..128), (&clone, 2, 0..4), (&clone, 1, 4..128)]
    {
        io(image, &format!("read -P {pattern}"), range)?;
    }
    Ok(Outcome::Passed)
}

pub(crate) fn an_interrupted_rebuild_resumes() -> TestResult {
    const MIB: u64 = 160;
    skip_if!(no_qemu());
    let options =
        Options { pool_size: "384Mi", rebuild_rate: Some("16Mi"), ..Options::with_volumes(&[("v", "512Mi")]) };
    let mut cluster = Cluster::start(options)?;
    let stale = fill_and_unplug(&mut cluster, MIB)?;
    // A log whose blocks are all in use is retained, and would be replayed instead.
    io(&cluster.url("v"), "write -P 3", 0..MIB)?;
    io(&cluster.url("v"), "write -P 2", 0..MIB)?;
    wait_purged(&cluster, &stale)?;
    plug_in(&cluster, &stale)?;

    let status = wait_status(&cluster, "the rebuild shows its progress", |status| {
        let detail = replica(status, &stale)["detail"].as_str().unwrap_or_default();
        received(status, &stale) >= 48 && detail.contains("s left")
    })?;
    ensure!(status["volumes"][0]["state"] == "Degraded", "{status}");
    let leader = cluster.status()?.volumes[0].leader().context("no leader")?.to_owned();
    cluster.kill(&leader)?;
    let status = wait_status(&cluster, "another leader continues", |status| received(status, &stale) >= 96)?;
    let killed = cluster.kill(&stale)?;
    cluster.wait_replaced(&stale, killed)?;

    let copied = received(&status, &stale) + received(&wait_converged(&cluster)?, &stale);
    println!("{MIB} MiB differ; {copied} MiB were copied, with two interruptions");
    ensure!(copied <= MIB * 12 / 10 + 32, "the rebuild started over");
    io(&image_in(&mut cluster, &stale, "v")?, "read -P 2", 0..MIB)?;
    Ok(Outcome::Passed)
}
