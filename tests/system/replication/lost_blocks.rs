//! Ways back to data that no replica serves any more.

use std::fs;

use anyhow::{Context, Result, ensure};
use ballast_tests::cluster::Cluster;
use ballast_tests::runner::{Outcome, TestResult};
use ballast_tests::skip_if;
use serde_json::Value;

use super::damage::{copy, rot};
use super::repair::corrupt_map;
use crate::support::{Degraded, ballast, expect_patterns, expect_unreadable, io, no_qemu, refused, start, wait_status};

fn backup(cluster: &Cluster, line: &str) -> Result<String> {
    ballast(cluster, &format!("backup {line} --repository {}", cluster.scratch().join("backups").display()))
}

fn is(state: &str) -> impl Fn(&Value) -> bool {
    move |status| status["volumes"][0]["state"] == state
}

pub(crate) fn a_backup_repairs_only_the_blocks_that_it_holds() -> TestResult {
    skip_if!(no_qemu());
    let mut cluster = start(1, 1)?;
    let url = cluster.url("v");
    io(&url, "write -P 71", 0..1)?;
    io(&url, "write -P 72", 1..2)?;
    backup(&cluster, "create v --name old")?;
    io(&url, "write -P 73", 1..2)?;
    cluster.stop()?;
    rot(&cluster, "pool-0", 71)?;
    rot(&cluster, "pool-0", 73)?;
    let up = Degraded::serving(&cluster)?;
    expect_unreadable(&url, 0)?;
    expect_unreadable(&url, 1)?;
    wait_status(&cluster, "the blocks are lost", is("Degraded"))?;

    refused(backup(&cluster, "repair v"), "blocks that stay lost: 1")?;
    io(&url, "read -P 71", 0..1)?;
    expect_unreadable(&url, 1).context("a newer block was replaced by the backup's")?;
    io(&url, "write -P 74", 1..2)?;
    wait_status(&cluster, "nothing is lost", is("Healthy"))?;
    drop(up);
    cluster.up()?;
    expect_patterns(&url, &[71, 74])?;
    Ok(Outcome::Passed)
}

pub(crate) fn the_second_before_a_wipe_outlasts_the_window() -> TestResult {
    skip_if!(no_qemu());
    let mut cluster = start(1, 1)?;
    let url = cluster.url("v");
    io(&url, "write -P 1", 0..16)?;
    ballast(&cluster, "volume set v --rewind-window 5s")?;
    let rewind = |status: &Value| status["volumes"][0]["rewind"].clone();
    let first_second = |status: &Value| rewind(status)["available"][0]["first_s"].as_u64();
    let status = wait_status(&cluster, "history is recorded", |status| first_second(status).is_some())?;
    wait_status(&cluster, "a second has passed", |now| rewind(now)["now_s"].as_u64() > first_second(&status))?;
    io(&url, "discard", 0..16)?;
    let status = wait_status(&cluster, "the wipe is reported", |status| rewind(status)["before_wipe_s"].is_u64())?;
    let second = rewind(&status)["before_wipe_s"].as_u64().unwrap_or_default();
    ensure!(ballast(&cluster, "volume snapshot list v -o json")?.trim() == "[]", "the pin is listed as a snapshot");

    cluster.stop()?;
    cluster.up()?;
    wait_status(&cluster, "the window has moved on", |status| {
        rewind(status)["available"][1]["first_s"].as_u64() > Some(second + 1) && first_second(status) == Some(second)
    })?;
    ballast(&cluster, &format!("volume rewind v --to @{second} --yes"))?;
    io(&url, "read -P 1", 0..16)?;
    ballast(&cluster, "volume rewind v --release")?;
    wait_status(&cluster, "the pin is released", |status| {
        rewind(status).is_object() && rewind(status)["before_wipe_s"].is_null()
    })?;
    Ok(Outcome::Passed)
}

pub(crate) fn a_restored_only_replica_is_noticed_after_a_restart() -> TestResult {
    skip_if!(no_qemu());
    let mut cluster = start(1, 1)?;
    let (url, pool, old) = (cluster.url("v"), cluster.data_dir().join("pools/pool-0"), cluster.scratch().join("old"));
    io(&url, "write -P 1", 0..2)?;
    cluster.stop()?;
    copy(&pool, &old)?;
    cluster.up()?;
    io(&url, "write -P 2", 0..2)?;
    cluster.stop()?;
    fs::remove_dir_all(&pool)?;
    fs::rename(old, pool)?;

    let _up = Degraded::up(&cluster)?;
    wait_status(&cluster, "the loss is reported", |status| {
        is("Offline")(status) && status["volumes"][0].to_string().contains("may have lost")
    })?;
    ballast(&cluster, "volume salvage v --from pool-0 --yes")?;
    wait_status(&cluster, "the salvaged volume serves", is("Healthy"))?;
    io(&url, "read -P 1", 0..2)?;
    Ok(Outcome::Passed)
}

pub(crate) fn a_clone_lists_the_lost_block_that_it_inherits() -> TestResult {
    skip_if!(no_qemu());
    let mut cluster = start(1, 1)?;
    io(&cluster.url("v"), "write -P 71", 0..1)?;
    ballast(&cluster, "volume snapshot create v s")?;
    ballast(&cluster, "volume clone v s w")?;
    cluster.stop()?;
    rot(&cluster, "pool-0", 71)?;
    let _up = Degraded::serving(&cluster)?;
    ballast(&cluster, "pool scrub start")?;
    wait_status(&cluster, "both list it", |status| {
        (0..2).all(|at| status["volumes"][at]["detail"].to_string().contains("4 KiB at offset"))
    })?;
    Ok(Outcome::Passed)
}

pub(crate) fn a_clone_lists_the_lost_block_that_a_read_of_its_sibling_has_found() -> TestResult {
    skip_if!(no_qemu());
    let mut cluster = start(1, 1)?;
    io(&cluster.url("v"), "write -P 71", 0..1)?;
    for line in ["snapshot create v s", "clone v s w", "clone v s x", "delete v --yes"] {
        ballast(&cluster, &format!("volume {line}"))?;
    }
    cluster.stop()?;
    rot(&cluster, "pool-0", 71)?;
    let _up = Degraded::serving(&cluster)?;
    expect_unreadable(&cluster.url("w"), 0)?;
    wait_status(&cluster, "the sibling lists it", |status| {
        let mut volumes = status["volumes"].as_array().into_iter().flatten();
        volumes.any(|volume| volume["name"] == "x" && volume["detail"].to_string().contains("4 KiB at offset"))
    })?;
    Ok(Outcome::Passed)
}

pub(crate) fn a_clone_lists_the_damaged_map_page_that_a_read_of_its_origin_has_found() -> TestResult {
    skip_if!(no_qemu());
    let mut cluster = start(1, 1)?;
    io(&cluster.url("v"), "write -P 1", 0..1)?;
    io(&cluster.url("v"), "write -P 2", 1..2)?;
    ballast(&cluster, "volume snapshot create v s")?;
    ballast(&cluster, "volume clone v s w")?;
    cluster.stop()?;
    corrupt_map(&cluster, "pool-0")?;
    let _up = Degraded::serving(&cluster)?;
    expect_unreadable(&cluster.url("v"), 0)?;
    wait_status(&cluster, "the clone lists it", |status| {
        status["volumes"][1]["detail"].to_string().contains("offset 0 of the volume")
    })?;
    Ok(Outcome::Passed)
}

pub(crate) fn a_damaged_map_page_does_not_prevent_a_revert_to_an_intact_snapshot() -> TestResult {
    skip_if!(no_qemu());
    let mut cluster = start(1, 1)?;
    let url = cluster.url("v");
    io(&url, "write -P 3", 0..2)?;
    ballast(&cluster, "volume snapshot create v s")?;
    io(&url, "write -P 1", 0..1)?;
    io(&url, "write -P 2", 1..2)?;
    cluster.stop()?;
    corrupt_map(&cluster, "pool-0")?;
    let _up = Degraded::serving(&cluster)?;
    expect_unreadable(&url, 0)?;
    ballast(&cluster, "volume revert v --snapshot s")?;
    expect_patterns(&url, &[3, 3])?;
    Ok(Outcome::Passed)
}

pub(crate) fn a_damaged_map_page_is_listed_for_as_long_as_a_view_shows_it() -> TestResult {
    skip_if!(no_qemu());
    let mut cluster = start(1, 1)?;
    let url = cluster.url("v");
    io(&url, "write -P 1", 0..1)?;
    io(&url, "write -P 2", 1..2)?;
    ballast(&cluster, "volume snapshot create v s")?;
    ballast(&cluster, "volume clone v s w")?;
    io(&url, "write -P 3", 0..2)?;
    io(&cluster.url("w"), "write -P 4", 0..2)?;
    cluster.stop()?;
    corrupt_map(&cluster, "pool-0")?;
    let _up = Degraded::serving(&cluster)?;

    ballast(&cluster, "volume snapshot rollback v s")?;
    wait_status(&cluster, "the volume's range is listed", |status| {
        status["volumes"][0]["detail"].to_string().contains("offset 0 of the volume")
    })?;
    io(&url, "write -P 5", 0..2)?;
    ballast(&cluster, "volume snapshot delete v s")?;
    wait_status(&cluster, "nothing is lost", is("Healthy"))?;
    Ok(Outcome::Passed)
}
