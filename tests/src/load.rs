//! A typed wrapper for the verifying workload `tools/checkload.c`.

use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use serde::Deserialize;

use crate::process::{self, WAIT_TIMEOUT};
use crate::runner::leave_evidence;
use crate::tools;

/// The workload's counters at the time of an event.
#[derive(Debug, Clone, Deserialize)]
pub struct Report {
    /// "stats", "mark", "paused", "resumed", "saved", "verified", "result" ...
    pub event: String,
    /// Whether there were no errors, stuck commands, lost writes or corrupt sectors.
    pub ok: bool,
    /// Completed commands.
    pub ops: u64,
    /// Acknowledged writes.
    pub writes: u64,
    /// Logins, the first one included.
    pub logins: u64,
    /// Commands issued again after a lost connection.
    pub reissued: u64,
    /// Commands that completed with a status other than GOOD.
    pub errors: u64,
    /// Commands without a response for more than 100 s.
    pub stuck: u64,
    /// Sectors with data older than an acknowledged write.
    pub lost: u64,
    /// Sectors with data that was never written to them.
    pub wrong: u64,
    /// Sectors that held parts of two writes.
    pub torn: u64,
    /// Sectors that full verifications have read.
    pub verified_sectors: u64,
    /// The longest time between two responses while commands were in flight.
    pub longest_gap_ms: f64,
    /// The longest such gap since the last mark.
    pub gap_since_mark_ms: f64,
    /// The maximum command latency.
    pub longest_command_ms: f64,
}

impl Report {
    /// Fails if the workload detected any fault.
    pub fn expect_clean(&self) -> Result<()> {
        if !self.ok {
            bail!("the checked load found faults: {self:?}");
        }
        Ok(())
    }
}

/// The workload's configuration.
pub struct LoadOptions {
    /// The volume's URL, as `tools/initiator.h` describes it.
    pub url: String,
    /// Determines the commands and their data.
    pub seed: u64,
    /// Commands in flight.
    pub depth: u32,
    /// The number of bytes to use, from the start of the LUN.
    pub span: u64,
    /// The state file, which records the expected contents.
    pub state: PathBuf,
    /// Loads the state file instead of expecting zeroes.
    pub resume: bool,
    /// Starts paused, and only responds to control commands.
    pub paused: bool,
    /// The volume may be expanded under the load.
    pub may_grow: bool,
    /// Tolerates sectors that mix two writes, which a target backed by a page cache can return.
    pub allow_torn: bool,
}

impl LoadOptions {
    /// Queue depth 32 over the first `span` bytes of a zeroed LUN.
    pub fn new(url: String, seed: u64, span: u64, directory: &Path) -> Self {
        let state = directory.join("checkload.state");
        Self { url, seed, depth: 32, span, state, resume: false, paused: false, may_grow: false, allow_torn: false }
    }

    /// The same options, but starting paused and from the last run's state file.
    pub fn to_verify(&self) -> Self {
        Self { url: self.url.clone(), state: self.state.clone(), resume: true, paused: true, ..*self }
    }
}

/// A running load. Killed when dropped.
pub struct CheckedLoad {
    child: Child,
    stdin: Option<ChildStdin>,
    reports: Receiver<Report>,
    errors: PathBuf,
    is_paused: bool,
}

impl CheckedLoad {
    /// Starts the workload and waits for it to log in.
    pub fn start(options: &LoadOptions) -> Result<Self> {
        let errors = options.state.with_extension("log");
        let mut command = process::bound(tools::own("checkload")?);
        command.args([
            "--url",
            &options.url,
            "--seed",
            &options.seed.to_string(),
            "--depth",
            &options.depth.to_string(),
        ]);
        command.args(["--span", &options.span.to_string(), "--state"]).arg(&options.state);
        command.args(options.resume.then_some("--load-state"));
        command.args(options.paused.then_some("--paused"));
        command.args(options.may_grow.then_some("--may-grow"));
        command.args(options.allow_torn.then_some("--allow-torn"));
        let log = std::fs::File::options().create(true).append(true).open(&errors)?;
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(log).spawn()?;
        let stdin = child.stdin.take();
        let stdout = child.stdout.take().context("no stdout")?;
        let (sender, reports) = channel();
        std::thread::spawn(move || {
            for line in BufReader::new(stdout).lines().map_while(Result::ok) {
                let Ok(report) = serde_json::from_str(&line) else { return };
                if sender.send(report).is_err() {
                    return;
                }
            }
        });
        let mut load = Self { child, stdin, reports, errors, is_paused: options.paused };
        load.wait_for("started", WAIT_TIMEOUT)?;
        Ok(load)
    }

    fn wait_for(&mut self, event: &str, limit: Duration) -> Result<Report> {
        let started = Instant::now();
        loop {
            match self.reports.recv_timeout(limit.saturating_sub(started.elapsed())) {
                Ok(report) if report.event == event => return Ok(report),
                Ok(_other) => {}
                Err(RecvTimeoutError::Timeout) => bail!("the load said no \"{event}\" within {} s", limit.as_secs()),
                Err(RecvTimeoutError::Disconnected) => {
                    let status = self.child.wait()?;
                    bail!("the load ended ({status}) before \"{event}\"\n{}", process::tail(&self.errors, 20));
                }
            }
        }
    }

    fn command(&mut self, command: &str, event: &str, limit: Duration) -> Result<Report> {
        let stdin = self.stdin.as_mut().context("the load has been told to quit")?;
        writeln!(stdin, "{command}").with_context(|| process::tail(&self.errors, 20))?;
        self.wait_for(event, limit)
    }

    /// Returns the current counters.
    pub fn stats(&mut self) -> Result<Report> {
        self.command("stats", "stats", WAIT_TIMEOUT)
    }

    /// Resets [`Report::gap_since_mark_ms`].
    pub fn mark(&mut self) -> Result<Report> {
        self.command("mark", "mark", WAIT_TIMEOUT)
    }

    /// Waits until `more` additional commands have completed.
    pub fn wait_progress(&mut self, more: u64, limit: Duration) -> Result<Report> {
        let from = self.stats()?.ops;
        let started = Instant::now();
        loop {
            let report = self.stats()?;
            if report.ops >= from + more {
                return Ok(report);
            }
            if started.elapsed() > limit {
                bail!("I/O has stalled: {} responses in {} s", report.ops - from, limit.as_secs());
            }
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    /// Stops issuing commands, waits for those in flight, and saves the state file.
    pub fn pause(&mut self) -> Result<Report> {
        if !std::mem::replace(&mut self.is_paused, true) {
            self.command("pause", "paused", 2 * WAIT_TIMEOUT)?;
        }
        self.command("save", "saved", WAIT_TIMEOUT)
    }

    /// Whether the workload is paused.
    pub fn is_paused(&self) -> bool {
        self.is_paused
    }

    /// Resumes after a pause.
    pub fn resume(&mut self) -> Result<Report> {
        self.is_paused = false;
        self.command("resume", "resumed", WAIT_TIMEOUT)
    }

    /// Reads back and verifies the whole span. The workload must be paused.
    pub fn verify_all(&mut self) -> Result<Report> {
        self.command("verify-all", "verified", 4 * WAIT_TIMEOUT)
    }

    /// Stops the workload and returns its final report.
    pub fn finish(mut self) -> Result<Report> {
        let report = self.command("quit", "result", 2 * WAIT_TIMEOUT)?;
        self.stdin = None;
        self.child.wait()?;
        Ok(report)
    }
}

impl Drop for CheckedLoad {
    fn drop(&mut self) {
        leave_evidence(process::tail(&self.errors, 40));
        let _may_have_exited = self.child.kill();
        let _reaped = self.child.wait();
    }
}

/// Verifies a stopped workload's span against its state file, in a new process.
pub fn verify_again(options: &LoadOptions) -> Result<Report> {
    let mut load = CheckedLoad::start(&options.to_verify())?;
    load.verify_all()?;
    load.finish()
}
