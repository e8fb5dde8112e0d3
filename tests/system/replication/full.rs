//! A pool above its threshold keeps accepting overwrites.

use anyhow::ensure;
use ballast_tests::process::{self, WAIT_TIMEOUT};
use ballast_tests::runner::{Outcome, TestResult};
use ballast_tests::skip_if;

use crate::support::{ballast, io, no_qemu, start, wait_status};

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
