//! A pool above its threshold keeps accepting overwrites and repairs.

use anyhow::ensure;
use ballast_tests::process::{self, WAIT_TIMEOUT};
use ballast_tests::runner::{Outcome, TestResult};
use ballast_tests::skip_if;
use serde_json::Value;

use super::repair::corrupt_map;
use crate::support::{Degraded, ballast, io, no_qemu, replica, start, wait_status};

pub(crate) fn a_full_pool_accepts_overwrites() -> TestResult {
    skip_if!(no_qemu());
    let cluster = start(3, 3)?;
    ballast(&cluster, "volume create w 32Mi")?;
    let (thin, neighbour) = (cluster.url("v"), cluster.url("w"));
    io(&neighbour, "write -P 1", 0..16)?;
    ensure!(io(&thin, "write -P 1", 0..384).is_err(), "the pool never filled");
    wait_status(&cluster, "the pool is full", |status| status["pools"][0]["read_only"] == true)?;
    // Several times the free space, so the log has to release blocks on the way.
    for pattern in 2..=9 {
        io(&neighbour, &format!("write -P {pattern}"), 0..16)?;
    }
    io(&neighbour, "read -P 9", 0..16)?;
    ensure!(io(&neighbour, "write -P 1", 16..32).is_err(), "a full pool allocated new blocks");
    io(&thin, "discard", 0..128)?;
    ensure!(
        process::wait_until(WAIT_TIMEOUT, || io(&neighbour, "write -P 1", 16..32).is_ok()),
        "no space after a trim"
    );
    Ok(Outcome::Passed)
}

fn full_follower(status: &Value) -> Option<&str> {
    let mut pools = status["pools"].as_array()?.iter().filter(|pool| pool["read_only"] == true);
    let follows = |name: &&str| replica(status, name)["role"] == "follower";
    pools.find_map(|pool| pool["name"].as_str().filter(follows))
}

pub(crate) fn a_full_pool_repairs_a_map_page_and_its_scrub_counts_that() -> TestResult {
    skip_if!(no_qemu());
    let mut cluster = start(3, 3)?;
    let url = cluster.url("v");
    io(&url, "write -P 1", 0..1)?;
    io(&url, "write -P 2", 1..2)?;
    ensure!(io(&url, "write -P 3", 2..384).is_err(), "the pool never filled");
    // The restart drops the leaf from memory.
    cluster.stop()?;
    let _up = Degraded::serving(&cluster)?;
    let status = wait_status(&cluster, "a follower's pool is full", |status| full_follower(status).is_some())?;
    let pool = full_follower(&status).unwrap_or_default();
    corrupt_map(&cluster, pool)?;
    ballast(&cluster, &format!("pool scrub start --pool {pool}"))?;
    let result = || {
        let report = ballast(&cluster, &format!("pool scrub --pool {pool}")).ok()?;
        report.lines().find(|line| line.contains("last result")).map(str::to_owned)
    };
    ensure!(process::wait_until(WAIT_TIMEOUT, || result().is_some()), "the scrub did not end");
    ensure!(result().is_some_and(|line| line.contains("1 damaged, 0 not repaired")), "{:?}", result());
    Ok(Outcome::Passed)
}
