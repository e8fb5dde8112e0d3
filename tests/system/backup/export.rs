//! `ballast volume export`.

use std::fs;
use std::io::Read as _;
use std::process::{Child, Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use ballast_tests::cluster::{Cluster, Options};
use ballast_tests::process::{self, WAIT_TIMEOUT};
use ballast_tests::runner::{Outcome, TestResult};
use ballast_tests::skip_if;

use super::rig::{MIB, Model, kill, missing_initiator, snapshots, volume};

/// An export that waits for its reader, and the first byte of its image.
fn stalled(cluster: &Cluster) -> Result<(Child, u8)> {
    let mut child = cluster.ballast(&["volume", "export", "disk", "-"])?.stdout(Stdio::piped()).spawn()?;
    let mut first = [0];
    child.stdout.as_mut().context("no pipe")?.read_exact(&mut first)?;
    Ok((child, first[0]))
}

pub(crate) fn an_export_shows_one_instant_and_leaves_no_snapshot() -> TestResult {
    skip_if!(missing_initiator());
    let cluster = Cluster::start(Options::with_volumes(&[("disk", "32Mi")]))?;
    let mut model = Model::new(32 * MIB)?;
    model.fill(&cluster, 24 * MIB)?;
    model.scatter(&cluster)?;
    volume(&cluster, &["snapshot", "create", "disk", "export-mine"])?;
    let before = model.bytes.clone();

    let (export, first) = stalled(&cluster)?;
    model.scatter(&cluster)?;
    let output = export.wait_with_output()?;
    ensure!(output.status.success() && first == before[0] && output.stdout == before[1..], "the stream differs");

    let (mut export, _) = stalled(&cluster)?;
    drop(export.stdout.take());
    ensure!(!export.wait()?.success(), "a closed pipe counts as success");
    let (mut export, _) = stalled(&cluster)?;
    process::run(Command::new("sh").args(["-c", &format!("kill {}", export.id())]), WAIT_TIMEOUT)?;
    ensure!(process::wait_until(WAIT_TIMEOUT, || matches!(export.try_wait(), Ok(Some(_)))), "SIGTERM is ignored");
    ensure!(snapshots(&cluster)? == ["export-mine"]);
    kill(&mut stalled(&cluster)?.0)?;
    ensure!(snapshots(&cluster)?.len() == 2, "the killed export has left nothing to clean up");

    let [old, new] = ["old.img", "new.img"].map(|name| cluster.scratch().join(name).display().to_string());
    volume(&cluster, &["export", "disk", &old, "--snapshot", "export-mine"])?;
    volume(&cluster, &["export", "disk", &new])?;
    ensure!(volume(&cluster, &["export", "disk", &old, "--overwrite"]).is_err(), "a file was overwritten");
    ensure!(fs::read(old)? == before && fs::read(new)? == model.bytes, "an image differs");
    ensure!(snapshots(&cluster)? == ["export-mine"]);
    Ok(Outcome::Passed)
}
