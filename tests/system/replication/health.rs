//! `ballast status` reports Healthy only when every replica is current.

use anyhow::{Context, ensure};
use ballast_tests::process::WAIT_TIMEOUT;
use ballast_tests::runner::{Outcome, TestResult};
use ballast_tests::skip_if;

use crate::support::{ballast, io, no_qemu, plug_in, replica, start, unplug, wait_status};

/// Another volume has taken the space that the returning replica needs.
pub(crate) fn a_stalled_rebuild_is_degraded_and_says_why() -> TestResult {
    skip_if!(no_qemu());
    let mut cluster = start(3, 3)?;
    let mib = (cluster.pools()?[0].capacity_bytes.context("no capacity")? >> 20) * 55 / 100;
    ballast(&cluster, "volume create w 512Mi --replicas 1")?;
    io(&cluster.url("w"), "write -P 1", 0..mib)?;
    let stale = cluster.wait_whole(WAIT_TIMEOUT)?.volume("w").context("no volume w")?.replicas[0].pool.clone();
    unplug(&cluster, &stale)?;
    io(&cluster.url("v"), "write -P 2", 0..1)?;
    wait_status(&cluster, "it has been away for long", |status| {
        let stale = replica(status, &stale);
        // A leader that was elected meanwhile does not know its position.
        stale["lag_ms"].is_null()
            || (stale["lag_bytes"].as_u64() >= Some(1 << 20) && stale["lag_ms"].as_u64() > Some(10_000))
    })?;
    io(&cluster.url("v"), "write -P 2", 0..mib)?;
    plug_in(&cluster, &stale)?;
    let status = wait_status(&cluster, "the reason is shown", |status| {
        let detail = replica(status, &stale)["detail"].as_str().unwrap_or_default();
        detail.starts_with("rebuild stalled") && detail.contains("no space")
    })?;
    let volume = &status["volumes"][0];
    ensure!(volume["state"] == "Degraded" && volume["tolerated_losses"] == 0, "{volume}");
    ballast(&cluster, "volume delete w --yes")?;
    wait_status(&cluster, "it is rebuilt", |status| replica(status, &stale)["mapped_bytes"] == mib << 20)?;
    Ok(Outcome::Passed)
}

pub(crate) fn two_pools_tolerate_no_loss() -> TestResult {
    let status = wait_status(&start(2, 2)?, "it is healthy", |status| status["volumes"][0]["state"] == "Healthy")?;
    let volume = &status["volumes"][0];
    ensure!(volume["tolerated_losses"] == 0 && volume["detail"].to_string().contains("tolerates no loss"), "{volume}");
    Ok(Outcome::Passed)
}
