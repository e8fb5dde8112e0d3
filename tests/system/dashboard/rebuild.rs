//! A pool stops and returns under load, as `ballast up --dashboard` shows it.

use std::time::Duration;

use anyhow::ensure;
use ballast_tests::cluster::{Cluster, Options};
use ballast_tests::load::{CheckedLoad, LoadOptions};
use ballast_tests::process::{self, WAIT_TIMEOUT};
use ballast_tests::runner::{Outcome, TestResult};
use ballast_tests::{bench, skip_if, tools};
use serde_json::Value;

use super::background::Background;
use super::browser::{self, Browser};
use crate::support::{plug_in, unplug, wait_status};

const POOL: &str = "pool-2";
/// With [`REBUILD_RATE`], the rebuild lasts at least 12 s. The page refreshes every second.
const CHANGED_BYTES: u64 = 96 << 20;
const REBUILD_RATE: &str = "8Mi";
const STATE: &str = "[data-volume=orders] .badge";

pub(crate) fn a_volume_goes_degraded_rebuilding_and_healthy() -> TestResult {
    skip_if!(browser::missing().or_else(tools::missing_for_own));
    let volumes = Options::with_volumes(&[("orders", "256Mi"), ("sessions", "64Mi")]);
    let mut cluster = Cluster::stopped(Options { pool_size: "384Mi", rebuild_rate: Some(REBUILD_RATE), ..volumes })?;
    let mut command = cluster.up_command()?;
    command.args(["--dashboard", "127.0.0.1:0"]);
    let up = Background::start(command, cluster.scratch().join("up.log"))?;
    let page = Browser::open(&up.wait_line("Dashboard: ")?)?;
    cluster.wait_whole(WAIT_TIMEOUT)?;

    let options = LoadOptions::new(cluster.url("sessions"), 29, 2 << 20, cluster.scratch());
    let load = CheckedLoad::start(&LoadOptions { depth: 1, ..options })?;
    page.wait_text("#health", "Healthy")?;
    let is_positive = |text: &String| text.contains(['1', '2', '3', '4', '5', '6', '7', '8', '9']);
    page.wait(".legend b", |rates| rates.len() == 4 && rates.iter().all(is_positive))?;
    page.wait(".chart .line[d*=L]", |lines| lines.len() == 4)?;
    if browser::screenshots().is_some() {
        let mut backup = cluster.ballast(&["backup", "create", "orders"])?;
        process::run(backup.arg("--repository").arg(cluster.scratch().join("repository")), WAIT_TIMEOUT)?;
        // Fills the charts.
        std::thread::sleep(Duration::from_secs(40));
        page.screenshot("healthy")?;
    }

    unplug(&cluster, POOL)?;
    page.wait_text(STATE, "Degraded")?;
    page.wait_text("[data-volume=orders] .chip.bad", POOL)?;
    page.wait_text("#health", "Degraded")?;
    page.screenshot("degraded")?;

    // Overwritten entries are purged from the log, so the replica needs a rebuild and not a replay.
    for _ in 0..2 {
        bench::prefill(&cluster.url("orders"), CHANGED_BYTES)?;
    }
    wait_status(&cluster, "the log is purged", |status| {
        let is_purged = |one: &Value| one["allocated_bytes"].as_u64().unwrap_or(0) < CHANGED_BYTES + (32 << 20);
        status["volumes"][0]["replicas"].as_array().is_some_and(|replicas| replicas.iter().all(is_purged))
    })?;
    plug_in(&cluster, POOL)?;
    page.wait_text(STATE, "Rebuilding")?;
    page.wait(".rebuild", |rows| {
        rows.iter().any(|row| row.starts_with("orders to pool-2") && row.contains('%') && row.contains("about "))
    })?;
    if browser::screenshots().is_some() {
        std::thread::sleep(Duration::from_secs(6));
        page.screenshot("rebuilding")?;
    }

    load.finish()?.expect_clean()?;
    page.wait_text(STATE, "Healthy")?;
    page.wait_text("#health", "Healthy")?;
    ensure!(page.texts(".rebuild")?.is_empty(), "a finished rebuild is still shown");
    page.go("events")?;
    for event in ["pool-2 Offline", "orders Degraded", "orders Rebuilding"] {
        page.wait_text(".event", event)?;
    }
    page.wait(".event", |rows| {
        rows.iter().find(|row| row.contains("orders")).is_some_and(|row| row.contains("Healthy"))
    })?;
    page.screenshot("events")?;
    page.expect_clean()?;
    Ok(Outcome::Passed)
}
