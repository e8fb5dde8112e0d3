//! Starts, monitors, restarts and stops one child process.
//!
//! A task owns the child, so its pid cannot be signalled after it was reaped and reused. The task
//! sleeps until the child exits (SIGCHLD), a target hangs, or a stop is requested.

use std::ffi::OsString;
use std::os::unix::process::ExitStatusExt as _;
use std::path::PathBuf;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child, Command};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::backoff::Backoff;
use crate::datadir::DataDir;
use crate::parent::SUPERVISOR_PID;
use crate::report::{ProcessKind, ProcessState};
use crate::rpc::{Rpc, RpcError};

/// The pause between two status requests to a target.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// A target hangs once this many requests in a row have timed out. That takes a minute, half of an initiator's timeout.
const MAX_SILENT_PROBES: u32 = 6;

/// By default glibc keeps separate free memory for each thread, which costs a third more for large
/// maps (docs/reference/performance.md).
const ARENAS: (&str, &str) = ("MALLOC_ARENA_MAX", "2");

/// The command line of a child.
#[derive(Clone, Debug)]
pub(crate) struct ChildSpec {
    /// `pool-N`, `target` or `standby`. Also names the child's log and socket.
    pub(crate) name: String,
    pub(crate) kind: ProcessKind,
    pub(crate) program: PathBuf,
    pub(crate) args: Vec<OsString>,
}

/// The lifecycle state of a child.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ProcessStatus {
    pub(crate) state: ProcessState,
    /// The pid, while the child runs.
    pub(crate) pid: Option<u32>,
    /// The number of starts so far, which identifies the current process.
    pub(crate) starts: u32,
    /// Consecutive exits without a healthy run between them.
    pub(crate) failures: u32,
    /// How the child last exited.
    pub(crate) last_exit: Option<String>,
}

/// Sending a grace period stops the child for good.
pub(crate) type StopRequest = watch::Sender<Option<Duration>>;

/// A child under supervision.
pub(crate) struct Process {
    pub(crate) spec: ChildSpec,
    status: watch::Receiver<ProcessStatus>,
    stop: StopRequest,
    task: JoinHandle<()>,
}

impl Process {
    /// Starts supervising `spec`.
    pub(crate) fn start(spec: ChildSpec, dir: DataDir) -> Self {
        let first = ProcessStatus { state: ProcessState::Stopped, pid: None, starts: 0, failures: 0, last_exit: None };
        let (publish, status) = watch::channel(first);
        let (stop, stopped) = watch::channel(None);
        let task = tokio::spawn(Monitor { spec: spec.clone(), dir, publish, stopped }.run());
        Self { spec, status, stop, task }
    }

    /// Subscribes to the child's state.
    pub(crate) fn status(&self) -> watch::Receiver<ProcessStatus> {
        self.status.clone()
    }

    pub(crate) fn stop_request(&self) -> StopRequest {
        self.stop.clone()
    }

    /// Sends SIGTERM, then SIGKILL if the child still runs after `grace`. Returns when it has
    /// exited.
    pub(crate) async fn stop(self, grace: Duration) {
        self.stop.send_replace(Some(grace));
        if let Err(error) = self.task.await {
            tracing::error!(process = self.spec.name, %error, "process supervision failed");
        }
    }
}

struct Monitor {
    spec: ChildSpec,
    dir: DataDir,
    publish: watch::Sender<ProcessStatus>,
    stopped: watch::Receiver<Option<Duration>>,
}

impl Monitor {
    async fn run(mut self) {
        let mut backoff = Backoff::default();
        loop {
            let started = Instant::now();
            let exit = match self.spawn() {
                Ok(mut child) => {
                    let pid = child.id();
                    self.publish.send_modify(|status| {
                        status.state = ProcessState::Running;
                        status.pid = pid;
                        status.starts += 1;
                    });
                    tokio::select! {
                        exit = child.wait() => exit.map_or_else(|error| format!("wait failed: {error}"), describe),
                        () = hangs(&self.spec.name, &self.dir), if self.spec.kind == ProcessKind::Target => {
                            child.kill().await.map_or_else(|error| format!("kill failed: {error}"), |()| "hung".to_owned())
                        }
                        grace = wait_for_stop(&mut self.stopped) => {
                            let exit = terminate(&mut child, grace, &self.spec.name).await;
                            return self.publish_stopped(Some(exit));
                        }
                    }
                }
                Err(error) => error,
            };
            let wait = backoff.exited(started.elapsed());
            tracing::warn!(
                process = self.spec.name,
                exit,
                restart_in_ms = wait.as_millis(),
                log = %self.dir.log_file(&self.spec.name).display(),
                "process exited; restarting it"
            );
            self.publish.send_modify(|status| {
                status.state = ProcessState::Restarting;
                status.pid = None;
                status.failures = backoff.failures();
                status.last_exit = Some(exit);
            });
            if !wait.is_zero() && tokio::time::timeout(wait, wait_for_stop(&mut self.stopped)).await.is_ok() {
                return self.publish_stopped(None);
            }
        }
    }

    fn spawn(&self) -> Result<Child, String> {
        let log = self.dir.open_log(&self.spec.name).map_err(|error| error.to_string())?;
        Command::new(&self.spec.program)
            .args(&self.spec.args)
            .env(SUPERVISOR_PID, std::process::id().to_string())
            .env(ARENAS.0, ARENAS.1)
            .env(ballast_api::internal::STAMPS_VARIABLE, self.dir.stamps())
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log)
            // Ctrl-C signals the terminal's whole process group. A separate group lets the
            // supervisor control the order of shutdown.
            .process_group(0)
            .kill_on_drop(true)
            .spawn()
            .map_err(|error| format!("cannot start {}: {error}", self.spec.program.display()))
    }

    fn publish_stopped(&self, exit: Option<String>) {
        self.publish.send_modify(|status| {
            status.state = ProcessState::Stopped;
            status.pid = None;
            if exit.is_some() {
                status.last_exit = exit;
            }
        });
    }
}

/// Returns once a target hangs. Its hosts reconnect only to its portal, which it still holds. Other errors do not count,
/// because a target whose socket was deleted still serves.
async fn hangs(target: &str, dir: &DataDir) {
    let Rpc(rpc) = Rpc::new(target, dir.socket(target));
    let mut silent = 0;
    while silent < MAX_SILENT_PROBES {
        tokio::time::sleep(PROBE_INTERVAL).await;
        silent = if matches!(rpc.target_status().await, Err(RpcError::Timeout { .. })) { silent + 1 } else { 0 };
    }
}

async fn wait_for_stop(stopped: &mut watch::Receiver<Option<Duration>>) -> Duration {
    match stopped.wait_for(Option::is_some).await {
        Ok(grace) => grace.unwrap_or_default(),
        // The owner was dropped without calling `stop`, so stop immediately.
        Err(_) => Duration::ZERO,
    }
}

/// Sends SIGTERM, and SIGKILL after `grace`. Returns a description of the exit.
async fn terminate(child: &mut Child, grace: Duration, name: &str) -> String {
    let pid = child.id().and_then(|pid| i32::try_from(pid).ok()).and_then(Pid::from_raw);
    if let Some(pid) = pid
        && let Err(error) = kill_process(pid, Signal::TERM)
    {
        tracing::warn!(process = name, %error, "cannot send SIGTERM to a process");
    }
    let exit = match tokio::time::timeout(grace, child.wait()).await {
        Ok(exit) => exit,
        Err(_) => {
            tracing::warn!(process = name, grace_s = grace.as_secs(), "a process did not stop in time; killing it");
            if let Err(error) = child.start_kill() {
                tracing::warn!(process = name, %error, "cannot kill a process");
            }
            child.wait().await
        }
    };
    exit.map_or_else(|error| format!("wait failed: {error}"), describe)
}

fn describe(exit: ExitStatus) -> String {
    match (exit.code(), exit.signal()) {
        (Some(code), _) => format!("exited with code {code}"),
        (None, Some(signal)) => format!("killed by signal {signal}"),
        (None, None) => exit.to_string(),
    }
}

#[cfg(test)]
mod tests;
