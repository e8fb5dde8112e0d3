//! `ballast volume revert` and `ballast volume rewind`.

use std::fs;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context, Result, bail, ensure};
use ballast_tests::cluster::{Cluster, Options};
use ballast_tests::process::{self, Signal, WAIT_TIMEOUT};
use ballast_tests::{initiator, tools};

use super::rig::{MIB, Model, Session, disk, refuses, snapshot_names, volume, wait_unused};

/// Waits for the next second to begin and to be in the history, and returns it.
fn next_second(cluster: &Cluster) -> Result<u64> {
    let second = UNIX_EPOCH.elapsed()?.as_secs() + 1;
    let is_available = || {
        let last = disk(cluster).ok()?["rewind"]["available"].as_array()?.last()?["last_s"].as_u64()?;
        Some(last >= second)
    };
    ensure!(process::wait_until(WAIT_TIMEOUT, || is_available() == Some(true)), "{}", disk(cluster)?);
    Ok(second)
}

/// Pastes the `ballast volume` command that follows `after` in some output into a shell.
fn follow(output: &str, after: &str) -> Result<String> {
    let (_, rest) = output.split_once(after).with_context(|| format!("no {after:?} in {output}"))?;
    let (_, line) = rest.split_once("ballast volume ").with_context(|| format!("no command in {output}"))?;
    let script = format!(
        "ballast() {{ \"$0\" \"$@\"; }}; ballast volume {}",
        line.split(['`', '\n']).next().unwrap_or_default()
    );
    process::run(Command::new("bash").args(["-c", &script]).arg(tools::ballast()?), WAIT_TIMEOUT)
}

fn kill_leader(cluster: &mut Cluster) -> Result<()> {
    let status = cluster.wait_whole(WAIT_TIMEOUT)?;
    let leader = status.volume("disk").and_then(|disk| disk.leader()).context("no leader")?;
    let pid = cluster.kill(leader)?;
    cluster.wait_replaced(leader, pid).map(drop)
}

pub(crate) fn rewind_and_undo() -> Result<()> {
    let mut cluster = Cluster::start(Options::with_volumes(&[("plain", "1Mi")]))?;
    refuses(&cluster, "rewind plain --to @1", "has no rewind window")?;
    refuses(&cluster, "set plain --rewind-window 300h", "the longest rewind window")?;
    volume(&cluster, "create disk 8Mi --rewind-window 10m --rewind-budget 1Gi")?;
    cluster.wait_whole(WAIT_TIMEOUT)?;
    let good = Model(vec![0; 8 * MIB]).changed(&cluster, 1)?;
    let second = next_second(&cluster)?;
    let bad = good.changed(&cluster, 2)?;
    volume(&cluster, "snapshot create disk newer")?;

    let session = Session::open(&cluster.url("disk"))?;
    refuses(&cluster, &format!("rewind disk --to @{second}"), "is in use by")?;
    drop(session);
    refuses(&cluster, &format!("rewind disk --to @{}", second - 3600), "does not include")?;
    ensure!(snapshot_names(&cluster, "disk")? == ["newer"], "a refused rewind has left a snapshot");
    bad.expect(&cluster, "disk")?;

    for is_leader_killed in [false, true] {
        if is_leader_killed {
            kill_leader(&mut cluster)?;
        }
        let output = volume(&cluster, &format!("rewind disk --to @{second}"))?;
        good.expect(&cluster, "disk")?;
        follow(&output, "to undo")?;
        bad.expect(&cluster, "disk")?;
    }
    let names = snapshot_names(&cluster, "disk")?;
    ensure!(names.len() == 5 && names[0] == "newer", "{names:?}");

    volume(&cluster, &format!("snapshot create disk past --at @{second}"))?;
    volume(&cluster, "clone disk past copy")?;
    good.expect(&cluster, "copy")?;
    volume(&cluster, "set disk --rewind-window 5m")?;
    let rewind = &disk(&cluster)?["rewind"];
    ensure!(rewind["window_s"] == 300 && rewind["budget_bytes"] == 1 << 30, "{rewind}");
    ensure!(volume(&cluster, "list")?.contains("rewind window 5m; history uses"));
    volume(&cluster, "set disk --rewind-window off")?;
    ensure!(disk(&cluster)?["rewind"].is_null());
    cluster.stop()?;
    cluster.inspect_pools()
}

/// Returns the output of `volume list`.
fn expect_withheld(cluster: &Cluster) -> Result<String> {
    let disk = disk(cluster)?;
    let detail = disk["detail"].as_str().unwrap_or_default();
    ensure!(disk["state"] == "Offline" && detail.contains("revert is unfinished"), "{disk}");
    // The other volume shows that the target is up.
    ensure!(process::wait_until(WAIT_TIMEOUT, || initiator::capacity(&cluster.url("other")).is_ok()));
    ensure!(initiator::capacity(&cluster.url("disk")).is_err(), "a half-reverted volume is served");
    for line in ["snapshot create disk mixed", "snapshot group mixed other disk", "snapshot rollback disk old"] {
        refuses(cluster, line, "is unfinished")?;
    }
    let before = snapshot_names(cluster, "disk")?.pop().context("no snapshot")?;
    for held in [&before, "old"] {
        refuses(cluster, &format!("snapshot delete disk {held}"), "is unfinished")?;
    }
    volume(cluster, "list")
}

/// Lets a revert run in short steps, and leaves it stopped once it has written something.
fn stop_midway(cluster: &Cluster, source: &[&str]) -> Result<Child> {
    let written =
        || Ok::<u64, anyhow::Error>(cluster.pools()?.iter().filter_map(|pool| pool.payload_bytes_written).sum());
    let before = written()?;
    let mut command = cluster.ballast(&["volume", "revert", "disk"])?;
    let mut child = command.args(source).stdout(Stdio::null()).stderr(Stdio::piped()).spawn()?;
    let has_written = process::wait_until(WAIT_TIMEOUT, || {
        process::signal(child.id(), Signal::CONT);
        std::thread::sleep(Duration::from_millis(2));
        process::signal(child.id(), Signal::STOP);
        written().is_ok_and(|bytes| bytes > before + MIB as u64)
    });
    if !has_written {
        child.kill()?;
        bail!("the revert has not written: {:?}", child.wait_with_output()?);
    }
    Ok(child)
}

fn kill_midway(cluster: &Cluster, source: &[&str]) -> Result<()> {
    let mut child = stop_midway(cluster, source)?;
    child.kill()?;
    let status = child.wait()?;
    ensure!(status.code().is_none(), "the revert was not interrupted: {status}");
    Ok(())
}

pub(crate) fn killed() -> Result<()> {
    let mut cluster = Cluster::start(Options::with_volumes(&[("disk", "18Mi"), ("other", "1Mi")]))?;
    let mut old = Model::fill(&cluster, 18 * MIB, 1)?;
    volume(&cluster, "snapshot create disk old")?;
    volume(&cluster, "grow disk 20Mi")?;
    let new = Model::fill(&cluster, 20 * MIB, 2)?;
    old.0.resize(20 * MIB, 0);
    wait_unused(&cluster)?;
    kill_midway(&cluster, &["--snapshot", "old"])?;
    expect_withheld(&cluster)?;

    // Also without the registry, which is only a cache.
    cluster.kill_everything()?;
    fs::remove_dir_all(cluster.data_dir().join("registry"))?;
    cluster.spawn()?;
    let is_back = || ["disk", "other"].iter().all(|name| snapshot_names(&cluster, name).is_ok());
    ensure!(process::wait_until(WAIT_TIMEOUT, is_back), "{:?}", cluster.status());
    let output = follow(&expect_withheld(&cluster)?, "if it has stopped")?;
    old.expect(&cluster, "disk")?;
    follow(&output, "to undo")?;
    new.expect(&cluster, "disk")
}

pub(crate) fn cancelled_after_a_newer_snapshot() -> Result<()> {
    let mut cluster = Cluster::start(Options::with_volumes(&[("other", "1Mi")]))?;
    volume(&cluster, "create disk 18Mi --rewind-window 10m --rewind-budget 1Gi")?;
    cluster.wait_whole(WAIT_TIMEOUT)?;
    Model::fill(&cluster, 18 * MIB, 1)?;
    volume(&cluster, "snapshot create disk old")?;
    let new = Model::fill(&cluster, 18 * MIB, 2)?;
    wait_unused(&cluster)?;
    let second = next_second(&cluster)?;
    kill_midway(&cluster, &["--snapshot", "old"])?;
    volume(&cluster, &format!("snapshot create disk newer --at @{second}"))?;
    volume(&cluster, "revert disk --cancel")?;
    ensure!(snapshot_names(&cluster, "disk")? == ["old", "newer"]);
    new.expect(&cluster, "disk")
}

pub(crate) fn full_pool() -> Result<()> {
    filled_by_a_neighbour()?;
    full_of_history()
}

fn filled_by_a_neighbour() -> Result<()> {
    let volumes = Options::with_volumes(&[("other", "1Mi")]);
    let mut cluster = Cluster::start(Options { pools: 1, replicas: 1, pool_size: "256Mi", ..volumes })?;
    // Three copies fit below the limit of 85%, and four do not.
    let size = cluster.pools()?[0].capacity_bytes.context("no capacity")? as usize * 23 / 100 / MIB * MIB;
    volume(&cluster, &format!("create disk {size}"))?;
    volume(&cluster, &format!("create neighbour {size}"))?;
    cluster.wait_whole(WAIT_TIMEOUT)?;
    let old = Model::fill(&cluster, size, 1)?;
    volume(&cluster, "snapshot create disk old")?;
    let new = Model::fill(&cluster, size, 2)?;
    wait_unused(&cluster)?;
    refuses(&cluster, "revert disk --cancel", "has no unfinished revert")?;

    let image = cluster.scratch().join("neighbour.img");
    fs::write(&image, &old.0)?;
    let revert = stop_midway(&cluster, &["--snapshot", "old"])?;
    let filled = initiator::write_file(&image, &cluster.url("neighbour"));
    process::signal(revert.id(), Signal::CONT);
    let error = String::from_utf8(revert.wait_with_output()?.stderr)?;
    filled?;
    ensure!(error.contains("a pool is full") && error.contains("was undone"), "{error}");
    refuses(&cluster, "revert disk --snapshot old", "the revert needs")?;
    ensure!(snapshot_names(&cluster, "disk")? == ["old"]);
    new.expect(&cluster, "disk")
}

fn full_of_history() -> Result<()> {
    let volumes = Options::with_volumes(&[("other", "1Mi")]);
    let mut cluster = Cluster::start(Options { pools: 1, replicas: 1, pool_size: "256Mi", ..volumes })?;
    let size = cluster.pools()?[0].capacity_bytes.context("no capacity")? as usize * 23 / 100 / MIB * MIB;
    volume(&cluster, &format!("create disk {size} --rewind-window 10m --rewind-budget 1Gi"))?;
    cluster.wait_whole(WAIT_TIMEOUT)?;
    let good = Model::fill(&cluster, size, 1)?;
    let second = next_second(&cluster)?;
    Model::fill(&cluster, size, 2)?;
    next_second(&cluster)?;
    Model::fill(&cluster, size, 3)?;
    wait_unused(&cluster)?;
    let advice = volume(&cluster, &format!("rewind disk --to @{second}")).err().context("it fits")?.to_string();
    ensure!(snapshot_names(&cluster, "disk")?.is_empty(), "{advice}");
    follow(&advice, "delete all other seconds")?;
    ensure!(process::wait_until(WAIT_TIMEOUT, || follow(&advice, "has free space").is_ok()), "{advice}");
    good.expect(&cluster, "disk")
}

pub(crate) fn to_backup() -> Result<()> {
    let cluster = Cluster::start(Options::with_volumes(&[("disk", "18Mi"), ("small", "4Mi")]))?;
    let directory = cluster.scratch().join("repository");
    let repository = directory.to_string_lossy();
    let mut old = Model::fill(&cluster, 18 * MIB, 1)?.changed(&cluster, 1)?;
    process::run(
        &mut cluster.ballast(&["backup", "create", "disk", "--name", "one", "-r", &repository])?,
        WAIT_TIMEOUT,
    )?;
    volume(&cluster, "grow disk 20Mi")?;
    old.0.resize(20 * MIB, 0);
    let new = Model::fill(&cluster, 20 * MIB, 2)?;
    wait_unused(&cluster)?;
    let names = snapshot_names(&cluster, "disk")?;
    refuses(&cluster, &format!("revert small --backup one -r {repository}"), "the backup needs")?;

    let (data, aside) = (directory.join("data"), cluster.scratch().join("aside"));
    fs::rename(&data, &aside)?;
    refuses(&cluster, &format!("revert disk --backup one -r {repository}"), "volume disk is unchanged")?;
    new.expect(&cluster, "disk")?;

    fs::rename(&aside, &data)?;
    kill_midway(&cluster, &["--backup", "one", "-r", &repository])?;
    let deleted = process::run(&mut cluster.ballast(&["backup", "delete", "one", "-r", &repository])?, WAIT_TIMEOUT);
    ensure!(deleted.is_err_and(|error| error.to_string().contains("is unfinished")));
    // The command that cancels follows the one that finishes.
    follow(&volume(&cluster, "list")?, "--repository")?;
    new.expect(&cluster, "disk")?;

    volume(&cluster, &format!("revert disk --backup one -r {repository} --no-keep"))?;
    ensure!(snapshot_names(&cluster, "disk")? == names, "a snapshot is left");
    old.expect(&cluster, "disk")
}
