//! Process helpers: starts children that die with the test, inspects them in `/proc`, and signals them by PID.

use std::fs;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
pub use rustix::process::Signal;
use rustix::process::{Pid, kill_process};

/// The timeout for operations that normally take seconds. It allows for a heavily loaded machine.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(90);
/// The released name of [`WAIT_TIMEOUT`].
pub const PATIENCE: Duration = WAIT_TIMEOUT;

/// A command that is killed when the test process dies, even by Ctrl-C or SIGKILL.
pub fn bound(program: impl AsRef<std::ffi::OsStr>) -> Command {
    let mut command = Command::new("setpriv");
    command.args(["--pdeathsig", "KILL", "--"]).arg(program).stdin(Stdio::null());
    command
}

/// Runs a command and returns its standard output. Fails if it exceeds `limit` or exits with a non-zero status.
pub fn run(command: &mut Command, limit: Duration) -> Result<String> {
    let shown = format!("{command:?}");
    let output = run_any(command, limit)?;
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    if !output.status.success() {
        bail!("{shown}: {}\n{stdout}{}", output.status, String::from_utf8_lossy(&output.stderr));
    }
    Ok(stdout)
}

/// Like [`run`], but does not require a zero exit status.
pub fn run_any(command: &mut Command, limit: Duration) -> Result<Output> {
    let shown = format!("{command:?}");
    // Unlike a watchdog thread, `timeout` also kills the command's children.
    let mut limited = Command::new("timeout");
    limited
        .arg("--kill-after=5")
        .arg(format!("{}", limit.as_secs()))
        .arg(command.get_program())
        .args(command.get_args());
    for (key, value) in command.get_envs() {
        match value {
            Some(value) => limited.env(key, value),
            None => limited.env_remove(key),
        };
    }
    if let Some(directory) = command.get_current_dir() {
        limited.current_dir(directory);
    }
    let output = limited.stdin(Stdio::null()).output().with_context(|| format!("cannot run {shown}"))?;
    if matches!(output.status.code(), Some(124 | 137)) {
        bail!("{shown}: no end within {} s\n{}", limit.as_secs(), String::from_utf8_lossy(&output.stderr));
    }
    Ok(output)
}

/// Sends a signal. Errors are ignored, because the process may have exited.
pub fn signal(pid: u32, signal: Signal) {
    if let Some(pid) = i32::try_from(pid).ok().and_then(Pid::from_raw) {
        let _may_have_exited = kill_process(pid, signal);
    }
}

/// Whether the process exists and is not a zombie.
pub fn alive(pid: u32) -> bool {
    fs::read_to_string(format!("/proc/{pid}/stat"))
        .ok()
        .and_then(|stat| stat.rsplit_once(") ").map(|(_, rest)| !rest.starts_with(['Z', 'X'])))
        .unwrap_or(false)
}

/// Polls until `done` returns true. Returns false after `limit`.
pub fn wait_until(limit: Duration, mut done: impl FnMut() -> bool) -> bool {
    let started = Instant::now();
    while !done() {
        if started.elapsed() > limit {
            return false;
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    true
}

/// The PIDs of all other processes whose command line contains `path`. A test uses its directory to find its processes.
pub fn mentioning(path: &Path) -> Vec<u32> {
    let wanted = path.to_string_lossy();
    let own = std::process::id();
    let Ok(entries) = fs::read_dir("/proc") else { return Vec::new() };
    entries
        .filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok())
        .filter(|&pid| pid != own && alive(pid))
        .filter(|pid| {
            fs::read(format!("/proc/{pid}/cmdline")).is_ok_and(|line| String::from_utf8_lossy(&line).contains(&*wanted))
        })
        .collect()
}

/// CPU time used by a process so far (user and system, all threads).
pub fn cpu_time(pid: u32) -> Result<Duration> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).with_context(|| format!("process {pid} is gone"))?;
    let fields: Vec<&str> = stat.rsplit_once(") ").map_or("", |(_, rest)| rest).split(' ').collect();
    let ticks = |index: usize| fields.get(index).and_then(|f| f.parse::<u64>().ok()).context("odd /proc/PID/stat");
    // utime and stime are fields 14 and 15 of proc(5); the state, field 3, is the first one here.
    Ok(Duration::from_millis((ticks(11)? + ticks(12)?) * 1000 / rustix::param::clock_ticks_per_second()))
}

/// The voluntary context switches of a process's threads, each of which needs a wake-up. Unlike CPU time, the count
/// does not depend on the machine.
pub fn sleeps(pid: u32) -> Result<u64> {
    let mut all = 0;
    for thread in fs::read_dir(format!("/proc/{pid}/task")).with_context(|| format!("process {pid} is gone"))? {
        // The thread may have exited.
        let status = fs::read_to_string(thread?.path().join("status")).unwrap_or_default();
        let count = status.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:"));
        all += count.map_or(Ok(0), |count| count.trim().parse()).context("odd /proc/PID/task/TID/status")?;
    }
    Ok(all)
}

/// The number of bytes that a process has written to storage.
pub fn bytes_written(pid: u32) -> Result<u64> {
    let io = fs::read_to_string(format!("/proc/{pid}/io")).with_context(|| format!("no /proc/{pid}/io"))?;
    let line =
        io.lines().find_map(|line| line.strip_prefix("write_bytes: ")).context("no write_bytes in /proc/PID/io")?;
    line.parse().context("odd write_bytes")
}

/// The resident memory of a process in bytes, without mapped files. How much of the executable is mapped
/// depends on the state of the page cache.
pub fn resident_bytes(pid: u32) -> Result<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).with_context(|| format!("process {pid} is gone"))?;
    let kib = |field: &str| -> Result<u64> {
        let value = status.lines().find_map(|line| line.strip_prefix(field)).context("a field is missing")?;
        Ok(value.trim().trim_end_matches(" kB").parse()?)
    };
    Ok((kib("VmRSS:")? - kib("RssFile:")?) * 1024)
}

/// The last `lines` lines of a file under a heading, with long lines truncated. Empty if the file cannot be read.
pub fn tail(path: &Path, lines: usize) -> String {
    const WIDTH: usize = 300;
    let Ok(bytes) = fs::read(path) else { return String::new() };
    let text = String::from_utf8_lossy(&bytes);
    let all: Vec<String> = text.lines().map(|line| line.chars().take(WIDTH).collect()).collect();
    let from = all.len().saturating_sub(lines);
    format!(
        "---- {} (last {} of {} lines) ----\n{}",
        path.display(),
        all.len() - from,
        all.len(),
        all[from..].join("\n")
    )
}
