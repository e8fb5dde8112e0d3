//! `ballast pool remove`.

use anyhow::ensure;
use ballast_tests::process::WAIT_TIMEOUT;
use ballast_tests::runner::{Outcome, TestResult};
use ballast_tests::skip_if;
use serde_json::Value;

use crate::support::{ballast, io, no_qemu, pool_with, refused, start};

pub(crate) fn a_removed_pool_hands_over_its_only_copies() -> TestResult {
    skip_if!(no_qemu());
    let mut cluster = start(2, 1)?;
    io(&cluster.url("v"), "write -P 1", 0..2)?;
    let pool = pool_with(&mut cluster, "leader")?;
    let snapshot: Value = serde_json::from_str(&ballast(&cluster, "volume snapshot create v s -o json")?)?;
    ensure!(snapshot["name"] == "s" && snapshot["volumes"][0] == "v");
    refused(ballast(&cluster, "volume clone v s w --replicas 3"), "needs 3 pools")?;
    ballast(&cluster, "volume clone v s w --replicas 2")?;
    refused(ballast(&cluster, &format!("pool remove {pool}")), "needs 2 pools and would have 1")?;
    ballast(&cluster, "volume delete w --yes")?;
    ballast(&cluster, "volume clone v s x")?;

    ballast(&cluster, &format!("pool remove {pool}"))?;
    ensure!(cluster.wait_whole(WAIT_TIMEOUT)?.pid(&pool).is_none() && cluster.pools()?.len() == 1);
    ensure!(std::fs::read_dir(cluster.data_dir().join("pools"))?.count() == 1);
    refused(ballast(&cluster, &format!("pool remove {pool}")), "there is no pool")?;
    let last = pool_with(&mut cluster, "leader")?;
    refused(ballast(&cluster, &format!("pool remove {last}")), "the only pool")?;

    // `--pools 2` reuses the name for a new pool, which is not drained.
    cluster.kill_everything()?;
    cluster.up()?;
    ballast(&cluster, "volume scale v --replicas 2")?;
    ballast(&cluster, "volume clone v s y --replicas 1")?;
    ensure!(cluster.wait_whole(WAIT_TIMEOUT)?.volume("y").is_some_and(|clone| clone.replicas.len() == 1));
    for volume in ["v", "x", "y"] {
        io(&cluster.url(volume), "read -P 1", 0..2)?;
    }
    Ok(Outcome::Passed)
}
