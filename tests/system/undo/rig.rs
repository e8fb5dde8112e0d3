//! Commands, an initiator that stays logged in, and a model of a volume's contents.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Child, ChildStdout, Stdio};

use anyhow::{Context, Result, bail, ensure};
use ballast_test_support::Rng;
use ballast_tests::cluster::Cluster;
use ballast_tests::process::{self, WAIT_TIMEOUT};
use ballast_tests::runner::{Outcome, TestResult};
use ballast_tests::{initiator, skip_if, tools};
use serde_json::Value;

pub(crate) const MIB: usize = 1 << 20;
const BLOCK: usize = 4096;

pub(crate) fn with_qemu(test: fn() -> Result<()>) -> TestResult {
    skip_if!(tools::qemu_img().is_none().then(|| "no qemu-img that knows iSCSI (scripts/install-tools.sh)".to_owned()));
    test().map(|()| Outcome::Passed)
}

/// Runs `ballast volume` with the words of `line`.
pub(crate) fn volume(cluster: &Cluster, line: &str) -> Result<String> {
    process::run(&mut cluster.ballast(&format!("volume {line}").split(' ').collect::<Vec<_>>())?, WAIT_TIMEOUT)
}

/// The command must fail, and print `expected`.
pub(crate) fn refuses(cluster: &Cluster, line: &str, expected: &str) -> Result<()> {
    match volume(cluster, line) {
        Ok(output) => bail!("{line}: succeeded with {output}"),
        Err(error) if error.to_string().contains(expected) => Ok(()),
        Err(error) => Err(error.context(format!("no {expected:?} in the error"))),
    }
}

/// Oldest first.
pub(crate) fn snapshots(cluster: &Cluster, name: &str) -> Result<Vec<Value>> {
    Ok(serde_json::from_str(&volume(cluster, &format!("snapshot list {name} -o json"))?)?)
}

pub(crate) fn snapshot_names(cluster: &Cluster, name: &str) -> Result<Vec<String>> {
    Ok(snapshots(cluster, name)?.iter().filter_map(|snapshot| snapshot["name"].as_str().map(str::to_owned)).collect())
}

/// The status of the volume `disk`.
pub(crate) fn disk(cluster: &Cluster) -> Result<Value> {
    let volumes: Vec<Value> = serde_json::from_str(&volume(cluster, "list -o json")?)?;
    volumes.into_iter().find(|volume| volume["name"] == "disk").context("the volume is not listed")
}

/// A `qemu-io` that logs in again by itself. It is killed when dropped.
pub(crate) struct Session {
    child: Child,
    output: BufReader<ChildStdout>,
}

impl Session {
    pub(crate) fn open(url: &str) -> Result<Self> {
        let mut command = tools::qemu("qemu-io").context("no qemu-io")?;
        command.args(["--format=raw", url]).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut child = command.spawn()?;
        let output = BufReader::new(child.stdout.take().context("no stdout")?);
        let mut session = Self { child, output };
        session.run("read 0 512")?;
        Ok(session)
    }

    /// Returns when a read or write has been acknowledged.
    pub(crate) fn run(&mut self, command: &str) -> Result<()> {
        self.child.stdin.as_mut().context("no stdin")?.write_all(format!("{command}\n").as_bytes())?;
        loop {
            let mut line = String::new();
            ensure!(self.output.read_line(&mut line)? > 0 && !line.contains("failed"), "{command}: {line}");
            if line.contains(" ops; ") {
                return Ok(());
            }
        }
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        _ = self.child.kill();
        _ = self.child.wait();
    }
}

/// What the volume `disk` must hold.
#[derive(Clone)]
pub(crate) struct Model(pub(crate) Vec<u8>);

impl Model {
    /// Overwrites the whole volume.
    pub(crate) fn fill(cluster: &Cluster, size: usize, seed: u64) -> Result<Self> {
        let (model, image) = (Self(Rng::new(seed).bytes(size)), cluster.scratch().join("fill.img"));
        fs::write(&image, &model.0)?;
        initiator::write_file(&image, &cluster.url("disk"))?;
        Ok(model)
    }

    /// The state after scattered writes and unmaps.
    pub(crate) fn changed(&self, cluster: &Cluster, seed: u64) -> Result<Self> {
        let (mut rng, mut bytes) = (Rng::new(seed), self.0.clone());
        let mut command = tools::qemu("qemu-io").context("no qemu-io")?;
        command.args(["--format=raw", "--discard=unmap"]);
        for number in 0..40 {
            let len = (1 + rng.index(100)) * BLOCK;
            let start = rng.index((bytes.len() - len) / BLOCK) * BLOCK;
            let fill = if number % 4 == 0 { 0 } else { 1 + rng.index(255) as u8 };
            bytes[start..start + len].fill(fill);
            let verb = if fill == 0 { "discard".to_owned() } else { format!("write -P {fill}") };
            command.arg("-c").arg(format!("{verb} {start} {len}"));
        }
        process::run(command.arg(cluster.url("disk")), WAIT_TIMEOUT)?;
        Ok(Self(bytes))
    }

    /// Reads a volume over iSCSI and compares it.
    pub(crate) fn expect(&self, cluster: &Cluster, volume: &str) -> Result<()> {
        let image = cluster.scratch().join("expected.img");
        fs::write(&image, &self.0)?;
        initiator::expect_same(&image, &cluster.url(volume), cluster.scratch())?;
        // The target may notice a logout only after the initiator has exited.
        wait_unused(cluster)
    }
}

pub(crate) fn wait_unused(cluster: &Cluster) -> Result<()> {
    ensure!(
        process::wait_until(WAIT_TIMEOUT, || disk(cluster).is_ok_and(|disk| disk["sessions"] == 0)),
        "a session stays"
    );
    Ok(())
}
