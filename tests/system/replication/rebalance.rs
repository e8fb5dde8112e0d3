//! Replicas move to an empty pool by themselves.

use std::fs::{self, File};
use std::time::Duration;

use anyhow::{Result, ensure};
use ballast_tests::cluster::{Cluster, Options};
use ballast_tests::load::{CheckedLoad, LoadOptions};
use ballast_tests::process::{self, WAIT_TIMEOUT};
use ballast_tests::runner::{Outcome, TestResult};
use ballast_tests::{skip_if, tools};
use serde_json::Value;

use crate::support::{ballast, io, no_qemu};

const VOLUMES: [&str; 4] = ["w1", "w2", "w3", "w4"];
/// Each volume is filled from 4 MiB up to here. The load expects its first 4 MiB to start blank.
const MIB: u64 = 28;

/// The number of replicas in each pool.
fn counts(cluster: &Cluster) -> Result<Vec<u64>> {
    let status: Value = serde_json::from_str(&ballast(cluster, "status -o json")?)?;
    Ok(status["pools"].as_array().into_iter().flatten().filter_map(|pool| pool["replicas"].as_u64()).collect())
}

pub(crate) fn an_empty_pool_gets_its_share_under_load() -> TestResult {
    skip_if!(no_qemu().or_else(tools::missing_for_own));
    let volumes = Options::with_volumes(&VOLUMES.map(|name| (name, "64Mi")));
    let mut cluster = Cluster::start(Options { pools: 4, replicas: 3, pool_size: "384Mi", ..volumes })?;
    ballast(&cluster, "pool drain pool-3")?;
    for (byte, name) in (1..).zip(VOLUMES) {
        io(&cluster.url(name), &format!("write -P {byte}"), 4..MIB)?;
    }
    ensure!(counts(&cluster)? == [4, 4, 4, 0]);
    // The lock that a backup holds. It keeps this volume's replicas in place.
    let name = VOLUMES[0];
    fs::create_dir_all(cluster.data_dir().join("backups"))?;
    let backup = File::create(cluster.data_dir().join(format!("backups/{name}.lock")))?;
    backup.lock()?;
    ballast(&cluster, "pool drain pool-3 --cancel")?;
    // Nothing moves during the first minute.
    ensure!(process::wait_until(WAIT_TIMEOUT + Duration::from_secs(90), || {
        std::thread::sleep(Duration::from_millis(500));
        counts(&cluster).is_ok_and(|counts| counts[3] > 0)
    }));
    let options = LoadOptions { depth: 1, ..LoadOptions::new(cluster.url("w4"), 1, 4 << 20, cluster.scratch()) };
    let mut load = CheckedLoad::start(&options)?;
    let is_even = process::wait_until(WAIT_TIMEOUT + Duration::from_secs(60), || {
        counts(&cluster).is_ok_and(|counts| counts == [3; 4])
    });
    ensure!(is_even, "{:?}", counts(&cluster));
    load.pause()?;
    load.verify_all()?.expect_clean()?;
    load.finish()?.expect_clean()?;
    let status = cluster.wait_whole(WAIT_TIMEOUT)?;
    ensure!(status.volume(name).is_some_and(|volume| volume.replicas.iter().all(|replica| replica.pool != "pool-3")));
    for (byte, name) in (1..).zip(VOLUMES) {
        io(&cluster.url(name), &format!("read -P {byte}"), 4..MIB)?;
    }
    Ok(Outcome::Passed)
}
