//! A repository, the commands that use it, and a model of a volume's contents.

use std::cell::RefCell;
use std::fs::{self, File};
use std::ops::Range;
use std::path::Path;
use std::process::{Child, Command};

use anyhow::{Context, Result, bail, ensure};
use ballast_test_support::{Rng, SeaweedFs};
use ballast_tests::cluster::Cluster;
use ballast_tests::process::{self, WAIT_TIMEOUT};
use ballast_tests::runner::{Outcome, TestResult};
use ballast_tests::{initiator, skip_if, tools};
use serde_json::Value;

use super::gate::Gate;

pub(crate) const MIB: usize = 1 << 20;
const BLOCK: usize = 4096;
/// The output of a stalled command.
const LOG: &str = "stalled.log";

pub(crate) fn setting(name: &str, default: u64) -> Result<u64> {
    std::env::var(name).map_or(Ok(default), |value| value.parse().with_context(|| format!("{name} is not a number")))
}

pub(crate) fn missing_initiator() -> Option<String> {
    tools::qemu_img().is_none().then(|| "no qemu-img that knows iSCSI (scripts/install-tools.sh)".to_owned())
}

thread_local! {
    /// One for all tests, because SeaweedFS accepts no data in its first 15 s.
    static SERVER: RefCell<Option<SeaweedFs>> = const { RefCell::new(None) };
}

/// Runs a test with the shared server, or skips it.
pub(crate) fn with_s3(test: impl FnOnce(&mut S3<'_>) -> Result<()>) -> TestResult {
    skip_if!(missing_initiator());
    let Some(mut server) = SERVER.take().or_else(SeaweedFs::start) else {
        return Ok(Outcome::Skipped("weed not installed (scripts/install-tools.sh)".to_owned()));
    };
    let gate = Gate::start(server.endpoint().trim_start_matches("http://").parse()?)?;
    test(&mut S3 { gate, server: &mut server })?;
    SERVER.set(Some(server));
    Ok(Outcome::Passed)
}

pub(crate) fn stop_s3() {
    SERVER.take();
}

/// SeaweedFS behind a [`Gate`].
pub(crate) struct S3<'a> {
    pub(crate) gate: Gate,
    pub(crate) server: &'a mut SeaweedFs,
}

impl S3<'_> {
    pub(crate) fn repository(&self, prefix: &str) -> Repository {
        Repository(vec![
            ("BALLAST_BACKUP_REPOSITORY", format!("s3://{}/{prefix}", SeaweedFs::BUCKET)),
            ("AWS_ENDPOINT_URL", self.gate.endpoint()),
            ("AWS_ACCESS_KEY_ID", SeaweedFs::ACCESS_KEY.to_owned()),
            ("AWS_SECRET_ACCESS_KEY", SeaweedFs::SECRET_KEY.to_owned()),
        ])
    }

    /// Starts a command, and returns once it has transferred `bytes` and waits at the gate.
    pub(crate) fn stall(&self, mut command: Command, bytes: usize, scratch: &Path) -> Result<Child> {
        let log = File::create(scratch.join(LOG))?;
        self.gate.close_after(0);
        let mut child = command.stdout(log.try_clone()?).stderr(log).spawn()?;
        self.advance(&mut child, bytes, scratch)?;
        Ok(child)
    }

    /// Lets a stalled command transfer `bytes` more.
    pub(crate) fn advance(&self, child: &mut Child, bytes: usize, scratch: &Path) -> Result<()> {
        self.gate.close_after(bytes as u64);
        process::wait_until(WAIT_TIMEOUT, || self.gate.is_closed() || !matches!(child.try_wait(), Ok(None)));
        if !self.gate.is_closed() {
            kill(child)?;
            bail!("the command did not transfer {bytes} bytes\n{}", process::tail(&scratch.join(LOG), 10));
        }
        Ok(())
    }
}

pub(crate) fn kill(child: &mut Child) -> Result<()> {
    child.kill()?;
    Ok(child.wait().map(drop)?)
}

/// The environment that selects a repository.
pub(crate) struct Repository(Vec<(&'static str, String)>);

impl Repository {
    pub(crate) fn directory(path: &Path) -> Self {
        Self(vec![("BALLAST_BACKUP_REPOSITORY", path.display().to_string())])
    }

    pub(crate) fn encrypted(mut self) -> Self {
        self.0.push(("BALLAST_BACKUP_PASSPHRASE", "correct horse battery staple".to_owned()));
        self
    }

    /// `ballast backup ...`
    pub(crate) fn command(&self, cluster: &Cluster, arguments: &[&str]) -> Result<Command> {
        self.ballast(cluster, &[&["backup"], arguments].concat())
    }

    /// `ballast ...`, with no settings or proxies from the caller's environment.
    pub(crate) fn ballast(&self, cluster: &Cluster, arguments: &[&str]) -> Result<Command> {
        let mut command = process::bound("env");
        command.arg("-i").args(self.0.iter().map(|(name, value)| format!("{name}={value}")));
        command.arg(format!("BALLAST_DATA_DIR={}", cluster.data_dir().display()));
        command.arg(tools::ballast()?).args(arguments);
        Ok(command)
    }

    pub(crate) fn run(&self, cluster: &Cluster, arguments: &[&str]) -> Result<String> {
        process::run(&mut self.command(cluster, arguments)?, WAIT_TIMEOUT)
    }

    /// Both output streams of a command that must succeed.
    pub(crate) fn output(&self, cluster: &Cluster, arguments: &[&str]) -> Result<String> {
        let output = process::run_any(&mut self.command(cluster, arguments)?, WAIT_TIMEOUT)?;
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        ensure!(output.status.success(), "{arguments:?}: {text}");
        Ok(text)
    }

    pub(crate) fn json(&self, cluster: &Cluster, arguments: &[&str]) -> Result<Value> {
        Ok(serde_json::from_str(&self.run(cluster, &[arguments, &["--output", "json"]].concat())?)?)
    }

    /// The command must fail, and print `expected`.
    pub(crate) fn refuses(&self, cluster: &Cluster, arguments: &[&str], expected: &str) -> Result<()> {
        let output = process::run_any(&mut self.command(cluster, arguments)?, WAIT_TIMEOUT)?;
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        ensure!(!output.status.success() && text.contains(expected), "{arguments:?}: no {expected:?} in: {text}");
        Ok(())
    }

    /// The names under `backups` or `incomplete`.
    pub(crate) fn names(&self, cluster: &Cluster, kind: &str) -> Result<Vec<String>> {
        Ok(names(&self.json(cluster, &["list"])?[kind]))
    }
}

pub(crate) fn names(list: &Value) -> Vec<String> {
    list.as_array().into_iter().flatten().filter_map(|item| item["name"].as_str().map(str::to_owned)).collect()
}

/// `ballast volume ...`
pub(crate) fn volume(cluster: &Cluster, arguments: &[&str]) -> Result<String> {
    process::run(&mut cluster.ballast(&[&["volume"], arguments].concat())?, WAIT_TIMEOUT)
}

pub(crate) fn snapshots(cluster: &Cluster) -> Result<Vec<String>> {
    Ok(names(&serde_json::from_str(&volume(cluster, &["snapshot", "list", "disk", "--output", "json"])?)?))
}

/// What the volume `disk` must hold.
#[derive(Clone)]
pub(crate) struct Model {
    pub(crate) rng: Rng,
    pub(crate) bytes: Vec<u8>,
}

impl Model {
    pub(crate) fn new(size: usize) -> Result<Self> {
        Ok(Self { rng: Rng::new(setting("BALLAST_BACKUP_SEED", 1)?), bytes: vec![0; size] })
    }

    /// Unmaps some ranges, then writes random data to others.
    pub(crate) fn change(&mut self, cluster: &Cluster, unmaps: &[Range<usize>], writes: &[Range<usize>]) -> Result<()> {
        let mut command = tools::qemu("qemu-io").context("no qemu-io")?;
        command.args(["--format=raw", "--discard=unmap"]);
        for range in unmaps {
            self.bytes[range.clone()].fill(0);
            command.arg("-c").arg(format!("discard {} {}", range.start, range.len()));
        }
        for (number, range) in writes.iter().enumerate() {
            let (data, file) = (self.rng.bytes(range.len()), cluster.scratch().join(format!("write-{number}")));
            fs::write(&file, &data)?;
            self.bytes[range.clone()].copy_from_slice(&data);
            command.arg("-c").arg(format!("write -s {} {} {}", file.display(), range.start, range.len()));
        }
        process::run(command.arg(cluster.url("disk")), WAIT_TIMEOUT).map(drop)
    }

    /// Writes random data from the start of the volume.
    pub(crate) fn fill(&mut self, cluster: &Cluster, bytes: usize) -> Result<()> {
        self.change(cluster, &[], std::slice::from_ref(&(0..bytes)))
    }

    /// Scattered writes and unmaps. Returns an upper bound on the bytes written.
    pub(crate) fn scatter(&mut self, cluster: &Cluster) -> Result<u64> {
        let blocks = self.bytes.len() / BLOCK;
        let mut range = |longest: usize| {
            let start = self.rng.index(blocks - longest);
            start * BLOCK..(start + 1 + self.rng.index(longest)) * BLOCK
        };
        let unmaps: Vec<_> = (0..10).map(|_| range(300)).collect();
        let writes: Vec<_> = (0..60).map(|_| range(16)).collect();
        self.change(cluster, &unmaps, &writes)?;
        Ok(writes.iter().map(|range| range.len() as u64).sum())
    }

    /// Reads a volume over iSCSI and compares it.
    pub(crate) fn expect(&self, cluster: &Cluster, volume: &str) -> Result<()> {
        let image = cluster.scratch().join("expected.img");
        fs::write(&image, &self.bytes)?;
        initiator::expect_same(&image, &cluster.url(volume), cluster.scratch())
    }

    /// Restores a backup to a file and compares it.
    pub(crate) fn expect_backup(&self, cluster: &Cluster, repository: &Repository, backup: &str) -> Result<()> {
        let image = cluster.scratch().join("restored.img");
        repository.run(cluster, &["restore", backup, "--to-file", &image.to_string_lossy()])?;
        ensure!(fs::read(&image)? == self.bytes, "backup {backup} differs from what was written");
        Ok(fs::remove_file(image)?)
    }
}
