//! Two local instances that share only a directory.

use std::fs;
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use ballast_tests::cluster::{Cluster, Options};
use ballast_tests::process::{self, Signal, WAIT_TIMEOUT};
use ballast_tests::runner::{Outcome, TestResult};
use ballast_tests::standby::{Worker, now_ms, reported_ms, wait_for_backup, wait_past};
use ballast_tests::{initiator, skip_if};
use serde_json::Value;

use super::rig::{MIB, Model, Repository, missing_initiator, volume};
use crate::support::expect_patterns;

pub(crate) fn is_promoted_without_its_repository() -> TestResult {
    skip_if!(missing_initiator());
    let options = || Options { pools: 1, replicas: 1, pool_size: "256Mi", ..Options::with_volumes(&[("disk", "4Mi")]) };
    let (source, mut site) = (Cluster::start(options())?, Cluster::start(options())?);
    let directory = source.scratch().join("repository");
    let repository = Repository::directory(&directory);
    let command = |cluster: &Cluster, line: &str| repository.ballast(cluster, &line.split(' ').collect::<Vec<_>>());
    let run = |cluster: &Cluster, line: &str| process::run(&mut command(cluster, line)?, WAIT_TIMEOUT);
    let start =
        |cluster: &Cluster, line: &str| Worker::start(&command(cluster, line)?, cluster.scratch().join("worker.log"));
    let follow = "standby follow copy=disk --replicas 1";

    let mut model = Model::new(4 * MIB)?;
    let blank = model.clone();
    model.fill(&source, 3 * MIB)?;
    let mut workers = vec![start(&source, "backup ship disk --interval 1")?];
    wait_for_backup(command(&source, "backup list")?, &workers)?;
    let refusal = process::run_any(&mut command(&site, "standby follow disk --replicas 1")?, WAIT_TIMEOUT)?;
    ensure!(!refusal.status.success() && String::from_utf8_lossy(&refusal.stderr).contains("exists"), "{refusal:?}");
    workers.push(start(&site, follow)?);
    wait_past(&site, "copy", 0, &workers)?;

    volume(&source, &["grow", "disk", "8Mi"])?;
    model.bytes.resize(8 * MIB, 0);
    model.scatter(&source)?;
    let (earlier, written_ms) = (model.clone(), now_ms()?);
    wait_past(&site, "copy", written_ms, &workers)?;
    let second = now_ms()?.div_ceil(1000);

    drop(workers.pop());
    site.kill_everything()?;
    site.unserved = Some("copy");
    site.up()?;
    ensure!(initiator::capacity(&site.url("copy")).is_err(), "a standby is served after a restart");
    workers.push(start(&site, follow)?);
    wait_past(&site, "copy", second * 1000, &workers)?;
    model.scatter(&source)?;
    wait_past(&site, "copy", now_ms()?, &workers)?;
    let drilled_ms = reported_ms(&run(&site, "standby drill copy --json")?)?;
    wait_past(&site, "copy", drilled_ms, &workers)?;

    drop(workers);
    run(&source, "backup unship disk")?;
    run(&site, &format!("{follow} --to @{second}"))?;
    fs::remove_dir_all(&directory)?;
    drop(source);
    // The pools alone are enough.
    site.kill_everything()?;
    for lost in ["restores", "standbys"] {
        fs::remove_dir_all(site.data_dir().join(lost))?;
    }
    site.up()?;
    let promoted_ms = reported_ms(&run(&site, "standby promote copy --rewound --yes --json")?)?;
    ensure!((written_ms..=second * 1000).contains(&promoted_ms), "a rewind to @{second} gave {promoted_ms}");
    earlier.expect(&site, "copy")?;
    model.expect(&site, "copy-drill")?;
    blank.expect(&site, "disk")?;
    Ok(Outcome::Passed)
}

pub(crate) fn switches_over_and_back() -> TestResult {
    skip_if!(missing_initiator());
    let options = |name| Options { pools: 1, replicas: 1, pool_size: "256Mi", ..Options::with_volumes(name) };
    let (mut first, mut second) =
        (Cluster::start(options(&[("disk", "4Mi")]))?, Cluster::start(options(&[("spare", "4Mi")]))?);
    let mut model = Model::new(4 * MIB)?;
    model.fill(&first, 3 * MIB)?;
    second.unserved = Some("disk");
    switch_over(&first, &second, "disk", "", &mut model)?;
    first.unserved = Some("back");
    let downloaded = switch_over(&second, &first, "back", " --seed disk", &mut model)?;
    ensure!(downloaded < 2 * MIB as u64, "failing back has downloaded {downloaded} bytes");
    Ok(Outcome::Passed)
}

/// Moves the volume `disk` to the volume `name` at the other site, and returns the bytes that were downloaded.
fn switch_over(from: &Cluster, to: &Cluster, name: &str, options: &str, model: &mut Model) -> anyhow::Result<u64> {
    let repository = Repository::directory(&from.scratch().join("repository"));
    let command = |cluster: &Cluster, line: &str| repository.ballast(cluster, &line.split(' ').collect::<Vec<_>>());
    let start =
        |cluster: &Cluster, line: &str| Worker::start(&command(cluster, line)?, cluster.scratch().join("worker.log"));
    let json = |cluster: &Cluster, line: &str| -> anyhow::Result<Value> {
        Ok(serde_json::from_str(&process::run(&mut command(cluster, line)?, WAIT_TIMEOUT)?)?)
    };
    let shipper = [start(from, "backup ship disk --interval 3600")?];
    wait_for_backup(command(from, "backup list")?, &shipper)?;
    let follow = format!("standby follow {name}=disk --replicas 1{options}");
    let follower = [start(to, &follow)?];
    wait_past(to, name, 0, &follower)?;
    drop(follower);
    let promote = format!("standby promote {name} --planned --yes");
    ensure!(!process::run_any(&mut command(to, &promote)?, WAIT_TIMEOUT)?.status.success(), "the source still runs");
    let downloaded =
        json(to, "standby status --json")?[0]["traffic"]["downloaded_bytes"].as_u64().context("no traffic")?;

    model.scatter(from)?;
    let upload = || -> anyhow::Result<Value> { Ok(json(from, "backup status --output json")?[0]["uploads"][0].take()) };
    ensure!(upload()?["running"] == true && upload()?["is_final"] == false);
    shipper[0].signal(Signal::TERM);
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while upload()?["running"] == true && Instant::now() < deadline {
        sleep(Duration::from_millis(100));
    }
    ensure!(upload()?["is_final"] == true, "{}", upload()?);
    let follower = [start(to, &follow)?];
    wait_past(to, name, upload()?["instant_ms"].as_u64().context("no instant")? - 1, &follower)?;
    process::run(&mut command(to, &promote)?, WAIT_TIMEOUT)?;
    model.expect(to, name)?;
    Ok(downloaded)
}

/// `tests/fixtures/write-standby.sh` wrote the site and the repository.
pub(crate) fn of_f3a4345_follows_and_is_promoted() -> TestResult {
    skip_if!(missing_initiator());
    let mut site = Cluster::stopped(Options { pools: 1, replicas: 1, pool_size: "128Mi", ..Options::default() })?;
    let archive = concat!(env!("CARGO_MANIFEST_DIR"), "/fixtures/standby-f3a4345.tar.xz");
    process::run(Command::new("tar").args(["-xf", archive, "-C"]).arg(site.scratch()), WAIT_TIMEOUT)?;
    site.unserved = Some("copy");
    site.up()?;
    let repository = Repository::directory(&site.scratch().join("repository"));
    let command = |line: &str| repository.ballast(&site, &line.split(' ').collect::<Vec<_>>());
    let written_ms = fs::read_to_string(site.scratch().join("written-ms"))?.trim().parse()?;

    process::run(&mut command("standby drill copy")?, WAIT_TIMEOUT)?;
    expect_patterns(&site.url("copy-drill"), &[1, 2, 1, 0])?;
    // One standby goes on from its own state, and a new one starts from the checkpoint.
    for name in ["copy", "new"] {
        let follow = command(&format!("standby follow {name}=disk --replicas 1"))?;
        let follower = [Worker::start(&follow, site.scratch().join("worker.log"))?];
        wait_past(&site, name, written_ms, &follower)?;
        drop(follower);
        process::run(&mut command(&format!("standby promote {name} --yes"))?, WAIT_TIMEOUT)?;
        expect_patterns(&site.url(name), &[1, 2, 0, 3])?;
    }
    Ok(Outcome::Passed)
}
