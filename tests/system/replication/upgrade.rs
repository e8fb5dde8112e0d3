//! Pools that an earlier release wrote. `tests/fixtures/write-pools.sh` made them.

use std::fs;
use std::process::Command;

use anyhow::{Result, ensure};
use ballast_tests::cluster::{Cluster, Options};
use ballast_tests::process::{self, WAIT_TIMEOUT};
use ballast_tests::runner::{Outcome, TestResult};
use ballast_tests::{initiator, skip_if};

use crate::support::{ballast, expect_patterns, image_in, io, no_qemu, plug_in, unplug, wait_status};

pub(crate) fn pools_of_format_5_open() -> TestResult {
    pools_open(5)
}

pub(crate) fn pools_of_format_6_open() -> TestResult {
    pools_open(6)
}

pub(crate) fn pools_of_format_7_open() -> TestResult {
    pools_open(7)
}

pub(crate) fn pools_of_format_8_open() -> TestResult {
    pools_open(8)
}

/// A clone is refused while any replica has a larger size for the snapshot than the leader.
fn expect_repaired_snapshot(cluster: &Cluster) -> Result<()> {
    let has_its_size = || {
        let is_cloned = ballast(cluster, "volume clone grown small check").is_ok();
        let is_right = is_cloned
            && initiator::capacity(&cluster.url("check")).is_ok_and(|bytes| bytes == 8 << 20)
            && expect_patterns(&cluster.url("check"), &[8, 0]).is_ok();
        _ = ballast(cluster, "volume delete check --yes");
        is_right
    };
    ensure!(process::wait_until(WAIT_TIMEOUT, has_its_size), "the snapshot kept its wrong size");
    ballast(cluster, "volume delete grown --yes").map(drop)
}

fn pools_open(format: u8) -> TestResult {
    skip_if!(no_qemu());
    let mut cluster = Cluster::stopped(Options::default())?;
    fs::create_dir(cluster.data_dir())?;
    let archive = format!("{}/fixtures/format-{format}.tar.xz", env!("CARGO_MANIFEST_DIR"));
    process::run(Command::new("tar").args(["-xf", &archive, "-C"]).arg(cluster.data_dir()), WAIT_TIMEOUT)?;
    cluster.up()?;
    if format == 7 {
        expect_repaired_snapshot(&cluster)?;
    }
    ballast(&cluster, "volume clone v first later")?;
    for (volume, patterns) in
        [("v", [1, 2, 0, 1, 4]), ("copy", [3, 1, 1, 1, 0]), ("later", [1, 1, 1, 1, 0]), ("pair", [7, 0, 0, 0, 0])]
    {
        expect_patterns(&cluster.url(volume), &patterns)?;
    }
    let status = wait_status(&cluster, "the two-replica volume has a witness", |status| {
        status["volumes"].as_array().into_iter().flatten().all(|volume| volume["tolerated_losses"] == 1)
    })?;
    ensure!(status["volumes"].as_array().map(Vec::len) == Some(4));

    // A delta rebuild of a replica that the old release wrote.
    unplug(&cluster, "pool-2")?;
    for _ in 0..16 {
        io(&cluster.url("v"), "write -P 5", 3..7)?;
    }
    plug_in(&cluster, "pool-2")?;
    cluster.wait_whole(WAIT_TIMEOUT)?;
    ballast(&cluster, "volume verify v")?;
    expect_patterns(&image_in(&mut cluster, "pool-2", "v")?, &[1, 2, 0, 5, 5, 5, 5, 0])?;
    cluster.inspect_pools()?;
    Ok(Outcome::Passed)
}
