//! `ballast volume history`, and `ballast volume rewind` with `--freeze`, `--open` and `--find`.

use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use ballast_tests::cluster::{Cluster, Options};
use ballast_tests::process::{self, Signal, WAIT_TIMEOUT};
use ballast_tests::tools;
use serde_json::Value;

use super::rig::{MIB, Model, Session, disk, refuses, snapshot_names, volume};

/// Passes while the clone has any data.
const HAS_DATA: &str = r#"ballast volume export "$BALLAST_REWIND_CLONE" - | tr -d '\0' | cksum | grep -v ' 0$'"#;

fn history(cluster: &Cluster, flags: &str) -> Result<Value> {
    Ok(serde_json::from_str(&volume(cluster, &format!("history disk -o json{flags}"))?)?)
}

/// Waits until the history has a second that shows all writes so far.
fn settle(cluster: &Cluster) -> Result<()> {
    let now = history(cluster, "")?["now_s"].as_u64();
    let newest = || history(cluster, "").ok()?["available"].as_array()?.last()?[1].as_u64();
    ensure!(process::wait_until(WAIT_TIMEOUT, || newest() > now), "{}", history(cluster, "")?);
    Ok(())
}

/// A script in which `ballast` is the binary under test.
fn script(text: &str) -> Result<String> {
    Ok(format!("ballast() {{ '{}' \"$@\"; }}; {text}", tools::ballast()?.display()))
}

/// Runs the line of `output` that contains `part` in a shell.
fn paste(output: &str, part: &str) -> Result<String> {
    let line = output.lines().find(|line| line.contains(part)).with_context(|| format!("no {part} in {output}"))?;
    process::run(Command::new("sh").args(["-c", &script(line)?]), WAIT_TIMEOUT)
}

fn find(cluster: &Cluster, check: &str) -> Result<Command> {
    cluster.ballast(&["volume", "rewind", "disk", "--find", &script(check)?])
}

fn clones(cluster: &Cluster) -> Result<Vec<String>> {
    let volumes: Vec<Value> = serde_json::from_str(&volume(cluster, "list -o json")?)?;
    Ok(volumes.iter().filter_map(|one| one["name"].as_str()).filter(|name| *name != "disk").map(Into::into).collect())
}

fn start() -> Result<Cluster> {
    let cluster = Cluster::start(Options::with_volumes(&[("disk", "2Mi")]))?;
    refuses(&cluster, "history disk", "--rewind-window 1h --data-dir=")?;
    refuses(&cluster, "rewind disk --freeze", "has no rewind window")?;
    volume(&cluster, "set disk --rewind-window 10m")?;
    settle(&cluster)?;
    Ok(cluster)
}

pub(crate) fn discard() -> Result<()> {
    let cluster = start()?;
    Model::fill(&cluster, 2 * MIB, 1)?;
    settle(&cluster)?;
    let good = Model::fill(&cluster, 2 * MIB, 2)?;
    settle(&cluster)?;
    Session::open(&cluster.url("disk"))?.run("discard 0 2M")?;

    let found: Value =
        serde_json::from_str(&process::run(find(&cluster, HAS_DATA)?.args(["-o", "json"]), WAIT_TIMEOUT)?)?;
    let second = found["last_good_s"].as_u64().context("no second")?;
    ensure!(found["outcome"] == "found" && found["first_bad_s"] == second + 1, "{found}");
    ensure!(clones(&cluster)?.is_empty() && snapshot_names(&cluster, "disk")?.is_empty(), "the search left something");
    ensure!(volume(&cluster, "list")?.contains("history is frozen"));
    Model(vec![0; 2 * MIB]).expect(&cluster, "disk")?;

    let zoom = format!(" --from @{second} --to @{second}");
    let timeline = history(&cluster, &zoom)?;
    ensure!(timeline["seconds"][0]["trimmed_bytes"] == 2 * MIB, "{timeline}");
    let listed = volume(&cluster, &format!("history disk{zoom}"))?;
    let opened = paste(&listed, "--open")?;
    let clone = clones(&cluster)?.pop().context("no clone")?;
    ensure!(opened.contains(&cluster.url(&clone)), "{opened}");
    good.expect(&cluster, &clone)?;
    paste(found["rewind_command"].as_str().context("no command")?, "--to")?;
    good.expect(&cluster, "disk")?;
    paste(&opened, "volume delete")?;
    paste(&listed, "--release")?;
    ensure!(clones(&cluster)?.is_empty() && disk(&cluster)?["rewind"]["frozen"] == false);
    Ok(())
}

/// Sends `signal` to a search while its check runs. Returns the clones that are left.
fn interrupt(cluster: &Cluster, signal: Signal) -> Result<Vec<String>> {
    let mark = cluster.scratch().join("checking");
    let mut command = find(cluster, r#"trap exit TERM; touch "$MARK"; while [ -e "$MARK" ]; do sleep 0.1; done"#)?;
    let mut search = command.env("MARK", &mark).stderr(Stdio::null()).spawn()?;
    let is_checking = process::wait_until(WAIT_TIMEOUT, || mark.exists());
    let is_held = refuses(cluster, "rewind disk --release", "is running");
    process::signal(search.id(), signal);
    ensure!(!search.wait()?.success() && is_checking);
    std::fs::remove_file(mark)?;
    is_held.and_then(|()| clones(cluster))
}

pub(crate) fn cleanup() -> Result<()> {
    let cluster = start()?;
    ensure!(interrupt(&cluster, Signal::INT)?.is_empty());
    ensure!(interrupt(&cluster, Signal::KILL)?.len() == 1);
    refuses(&cluster, "rewind disk --find ./no-such-check", "the check could not run")?;
    ensure!(clones(&cluster)?.is_empty());
    let slow = find(&cluster, "exec sleep 600")?.args(["--check-timeout", "1s"]).output()?;
    ensure!(!slow.status.success() && slow.stdout.starts_with(b"every check was skipped"), "{slow:?}");

    // A user's volume survives, even with the name of the clone that is on record.
    let name = interrupt(&cluster, Signal::KILL)?.pop().context("no clone")?;
    volume(&cluster, &format!("delete {name} --yes"))?;
    volume(&cluster, &format!("create {name} 1Mi"))?;
    volume(&cluster, "rewind disk --release")?;
    ensure!(clones(&cluster)? == [name]);
    Ok(())
}
