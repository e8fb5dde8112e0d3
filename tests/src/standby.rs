//! Runs `ballast backup ship` and `ballast standby follow`, and reads the instant of a standby volume.

use std::fs::File;
use std::path::PathBuf;
use std::process::{Child, Command};
use std::thread::sleep;
use std::time::{Duration, Instant, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::cluster::Cluster;
use crate::process::{self, Signal, WAIT_TIMEOUT};
use crate::runner::leave_evidence;

/// A command that runs until it is stopped. Dropping it sends SIGKILL.
pub struct Worker {
    child: Child,
    log: PathBuf,
}

impl Worker {
    /// Appends the command's output to `log`.
    pub fn start(command: &Command, log: PathBuf) -> Result<Self> {
        let output = File::options().create(true).append(true).open(&log)?;
        let mut bound = process::bound(command.get_program());
        bound.args(command.get_args()).envs(command.get_envs().filter_map(|(name, value)| Some((name, value?))));
        Ok(Self { child: bound.stdout(output.try_clone()?).stderr(output).spawn()?, log })
    }

    /// The process is reaped only on drop, so its PID is still its own.
    pub fn signal(&self, signal: Signal) {
        process::signal(self.child.id(), signal);
    }

    /// Fails if the command has exited.
    pub fn expect_running(&self) -> Result<()> {
        ensure!(process::alive(self.child.id()), "a command has exited\n{}", process::tail(&self.log, 20));
        Ok(())
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        let _may_have_exited = self.child.kill();
        let _reaped = self.child.wait();
        leave_evidence(process::tail(&self.log, 10));
    }
}

/// Milliseconds since 1970.
pub fn now_ms() -> Result<u64> {
    Ok(UNIX_EPOCH.elapsed()?.as_millis() as u64)
}

/// The instant in the JSON of a drill or a promotion.
pub fn reported_ms(json: &str) -> Result<u64> {
    let report: Value = serde_json::from_str(json).with_context(|| json.to_owned())?;
    report["instant_ms"].as_u64().with_context(|| format!("no instant in {report}"))
}

fn wait_for(command: &mut Command, workers: &[Worker], is_done: impl Fn(&Value) -> bool) -> Result<()> {
    let started = Instant::now();
    loop {
        workers.iter().try_for_each(Worker::expect_running)?;
        let result = process::run(command, WAIT_TIMEOUT);
        if result.as_ref().is_ok_and(|text| serde_json::from_str::<Value>(text).is_ok_and(|json| is_done(&json))) {
            return Ok(());
        }
        ensure!(started.elapsed() < WAIT_TIMEOUT, "{command:?} still gives {result:?}");
        sleep(Duration::from_millis(200));
    }
}

/// Waits until `list`, a `ballast backup list`, shows a backup. Fails if a worker exits.
pub fn wait_for_backup(mut list: Command, workers: &[Worker]) -> Result<()> {
    wait_for(list.args(["--output", "json"]), workers, |list| list["backups"][0].is_object())
}

/// Waits until a standby shows an instant after `ms`. Fails if a worker exits.
pub fn wait_past(cluster: &Cluster, volume: &str, ms: u64, workers: &[Worker]) -> Result<()> {
    let mut status = cluster.ballast(&["standby", "status", volume, "--json"])?;
    wait_for(&mut status, workers, |status| status[0]["instant_ms"].as_u64() > Some(ms))
        .with_context(|| format!("waiting for {volume} to pass {ms}"))
}
