//! Ships `v` to a standby volume in the same pools, so that the faults reach both.

use std::fs;
use std::process::Command;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, ensure};
use ballast_test_support::Rng;
use ballast_tests::standby::{Worker, now_ms, reported_ms, wait_for_backup, wait_past};
use ballast_tests::tools;

use super::rig::Rig;

fn start(rig: &mut Rig, line: &str) -> Result<()> {
    let worker = Worker::start(&rig.command(line)?, rig.cluster.scratch().join("workers.log"))?;
    rig.workers.push(worker);
    Ok(())
}

/// The model is exact only while the load is paused. So the standby ends between two such states, and the instant
/// that the promotion reports decides which one it must hold.
pub(crate) fn promote(rig: &mut Rig, random: &mut Rng) -> Result<()> {
    let directory = rig.cluster.scratch().join(format!("shipped-{}", now_ms()?));
    let repository = format!("--repository {}", directory.display());
    let ship = format!("backup ship v --interval 1 --checkpoint-interval 4 {repository}");
    let follow = format!("standby follow copy=v {repository}");
    start(rig, &ship)?;
    let mut list = Command::new(tools::ballast()?);
    list.args(["backup", "list", "--repository"]).arg(&directory);
    wait_for_backup(list, &rig.workers)?;
    start(rig, &follow)?;
    rig.cluster.unserved = Some("copy");
    wait_past(&rig.cluster, "copy", 0, &rig.workers)?;

    rig.attempt("standby status copy", random)?;
    rig.holders()?;
    let victim = random.index(2);
    rig.workers.remove(victim).expect_running()?;
    start(rig, [&ship, &follow][victim])?;
    let (older, paused_ms) = (rig.record()?, now_ms()?);
    wait_past(&rig.cluster, "copy", paused_ms, &rig.workers)?;
    rig.workers.clear();
    let older_ms = paused_ms..=now_ms()?;

    rig.write_more()?;
    let (newer, newer_ms) = (rig.record()?, now_ms()?);
    start(rig, &ship)?;
    sleep(Duration::from_millis(1500));
    start(rig, &follow)?;
    sleep(Duration::from_millis(random.below(3000) >> random.below(3)));
    rig.workers.drain(..).try_for_each(|worker| worker.expect_running())?;
    fs::remove_dir_all(directory)?;
    rig.write_more()?;

    let line = "standby promote copy --yes --json";
    let output = rig.run_during_faults(line, random)?;
    let report = if output.status.success() { String::from_utf8(output.stdout)? } else { rig.run(line)? };
    rig.cluster.unserved = None;
    let instant_ms = reported_ms(&report)?;
    let is_newer = instant_ms >= newer_ms;
    println!("campaign: the killed follower had reached the newer state: {is_newer}");
    ensure!(is_newer || older_ms.contains(&instant_ms), "{instant_ms} is neither in {older_ms:?} nor after {newer_ms}");
    rig.run(&format!("volume set copy --protocol {}", rig.protocol))?;
    rig.holders()?;
    rig.compare("copy", if is_newer { &newer } else { &older })?;
    rig.run("volume delete copy --yes")?;
    rig.run("backup unship v").map(drop)
}
