//! Rewinds and reverts with wrong clocks, killed commands and full pools, besides the faults of every round.

use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, Result, ensure};
use ballast_test_support::Rng;
use ballast_tests::process::{self, WAIT_TIMEOUT as TIMEOUT};
use serde_json::Value;

use super::clocks::ERRORS;
use super::operations::{create, keep, some_snapshot};
use super::rig::{Contents, Rig};

/// A second in the middle of a time without writes.
fn quiet_second() -> Result<u64> {
    sleep(Duration::from_millis(2500));
    let second = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
    sleep(Duration::from_secs(1));
    Ok(second)
}

fn start_window(rig: &mut Rig) -> Result<()> {
    rig.run("volume set v --rewind-window 10m --rewind-budget 400Mi")?;
    let is_recording = || {
        let Ok(status) = json(rig, "volume history v") else { return false };
        status["available"].as_array().and_then(|all| all.last()).is_some_and(|last| last[1] == status["now_s"])
    };
    ensure!(process::wait_until(TIMEOUT, is_recording), "no history is recorded");
    Ok(())
}

/// Later operations run with a short window, or with none.
fn end_window(rig: &mut Rig, random: &mut Rng) -> Result<()> {
    rig.run(&format!("volume set v --rewind-window {}", random.pick(&["off", "5s"]))).map(drop)
}

fn json(rig: &Rig, line: &str) -> Result<Value> {
    Ok(serde_json::from_str(&rig.run(&format!("{line} -o json"))?)?)
}

/// Records a second and its contents between two runs of writes.
fn record_second(rig: &mut Rig) -> Result<(u64, Contents)> {
    rig.write_more()?;
    let contents = rig.record()?;
    let second = quiet_second()?;
    rig.write_more()?;
    Ok((second, contents))
}

fn succeeds(rig: &Rig, line: &str) -> Result<bool> {
    Ok(process::run_any(&mut rig.command(line)?, 2 * TIMEOUT)?.status.success())
}

pub(crate) fn snapshot_of_a_second(rig: &mut Rig, random: &mut Rng) -> Result<()> {
    start_window(rig)?;
    let (second, then) = record_second(rig)?;
    let line = format!("volume snapshot create v {} --at @{second}", then.0);
    create(rig, (&line, "volume snapshot list v"), &then.0, random)?;
    end_window(rig, random)?;
    rig.check_snapshot(&then)?;
    keep(rig, then)
}

/// The leader's clock is wrong while the second is recorded, if it has peers. Then one clock or all jump about.
pub(crate) fn wrong_clocks(rig: &mut Rig, random: &mut Rng) -> Result<()> {
    start_window(rig)?;
    let holders = rig.holders()?;
    if holders.len() > 1 {
        rig.clocks.set(holders[0], *random.pick(&ERRORS));
        let is_named = || rig.run("status").is_ok_and(|status| status.contains("clock"));
        ensure!(process::wait_until(TIMEOUT, is_named), "the status does not name the wrong clock");
    }
    let (second, then) = record_second(rig)?;
    for _ in 0..3 {
        let error = *random.pick(&ERRORS);
        if random.percent(50) {
            rig.clocks.set_all(error)
        } else {
            rig.clocks.set(*random.pick(&holders), error)
        }
        sleep(Duration::from_millis(random.below(2500)));
    }
    rig.log_out()?;
    rig.complete(&format!("volume rewind v --to @{second} --no-keep"), random)?;
    rig.clocks.set_all(0);
    // Seconds from a fast clock would make those of later rounds ambiguous.
    rig.run("volume set v --rewind-window off")?;
    rig.log_in(&then)
}

/// A second in which a revert was unfinished must be refused, or show the whole volume.
pub(crate) fn killed_revert(rig: &mut Rig, random: &mut Rng) -> Result<()> {
    start_window(rig)?;
    let (line, goal) = if random.percent(50) {
        let (second, then) = record_second(rig)?;
        (format!("volume rewind v --to @{second} --no-keep"), then)
    } else {
        let snapshot = some_snapshot(rig, random)?;
        (format!("volume revert v --snapshot {} --no-keep", snapshot.0), snapshot)
    };
    let before = rig.record()?;
    rig.log_out()?;
    let mut command = rig.command(&line)?.stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
    let is_withdrawn = || rig.cluster.status().is_ok_and(|status| !status.is_whole());
    process::wait_until(TIMEOUT, || is_withdrawn() || !matches!(command.try_wait(), Ok(None)));
    sleep(Duration::from_millis(random.below(600) >> random.below(3)));
    command.kill()?;
    command.wait()?;
    let between = quiet_second()?;
    let is_cancelled = random.percent(30) && succeeds(rig, "volume revert v --cancel")?;
    if !is_cancelled {
        rig.run(&line)?;
    }
    rig.holders()?;
    let is_offered = succeeds(rig, &format!("volume snapshot create v between --at @{between}"))?;
    println!("campaign: the killed revert is cancelled: {is_cancelled}; its second is offered: {is_offered}");
    if is_offered {
        rig.run("volume clone v between between")?;
        rig.holders()?;
        rig.compare("between", &before).or_else(|_| rig.compare("between", &goal))?;
        rig.run("volume delete between --yes")?;
        rig.run("volume snapshot delete v between")?;
    }
    rig.complete("volume verify v", random)?;
    end_window(rig, random)?;
    rig.log_in(if is_cancelled { &before } else { &goal })
}

/// Writes to a clone, which has the pools of `v`, until one of them refuses.
fn fill(rig: &mut Rig) -> Result<()> {
    rig.run("volume snapshot create v filler")?;
    rig.run("volume clone v filler filler")?;
    rig.run("volume snapshot delete v filler")?;
    rig.run("volume grow filler 1Gi")?;
    rig.run("volume set filler --protocol iscsi")?;
    rig.holders()?;
    // A standby asks initiators to retry until it has found the owner, and qemu-img never does.
    let mut open = Command::new("qemu-img");
    open.args(["info", "-f", "raw"]).arg(rig.cluster.url("filler"));
    ensure!(process::wait_until(TIMEOUT, || process::run(&mut open, TIMEOUT).is_ok()), "the filler accepts no login");
    let mut write = Command::new("qemu-img");
    write.args("bench -f raw -w -d 2 -s 1M -c 1024 --pattern 0".split(' ')).arg(rig.cluster.url("filler"));
    let output = process::run_any(&mut write, 5 * TIMEOUT)?;
    let pools = json(rig, "status")?["pools"].take();
    let bytes = |pool: &Value, field: &str| pool[field].as_u64().unwrap_or(0);
    let is_full = pools
        .as_array()
        .into_iter()
        .flatten()
        .any(|pool| bytes(pool, "allocated_bytes") * 5 > bytes(pool, "capacity_bytes") * 4);
    ensure!(is_full, "no pool is full: {pools:?} {output:?}");
    Ok(())
}

/// Frozen history survives a full pool. A rewind there finishes or changes nothing, and works once there is space.
pub(crate) fn full_pool(rig: &mut Rig, random: &mut Rng) -> Result<()> {
    start_window(rig)?;
    let (second, then) = record_second(rig)?;
    let before = rig.record()?;
    rig.log_out()?;
    let is_frozen = random.percent(70);
    if is_frozen {
        rig.complete("volume rewind v --freeze", random)?;
    }
    fill(rig)?;
    let line = format!("volume rewind v --to @{second} --no-keep");
    let is_rewound = succeeds(rig, &line)?;
    println!("campaign: in a full pool, the history is frozen: {is_frozen}; the rewind succeeds: {is_rewound}");
    rig.compare("v", if is_rewound { &then } else { &before }).context("after a rewind in a full pool")?;
    rig.run("volume delete filler --yes")?;
    if is_frozen {
        rig.complete(&line, random)?;
        rig.run("volume rewind v --release")?;
    }
    end_window(rig, random)?;
    rig.log_in(if is_frozen || is_rewound { &then } else { &before })
}
