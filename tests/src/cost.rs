//! Counts the task polls, allocations and copies of an I/O, over all server processes.
//!
//! It probes the binary from outside, so it also works on earlier releases, unless they are stripped.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, Stdio};
use std::{fmt, fs};

use anyhow::{Context, Result, ensure};

use crate::cluster::{Cluster, Options};
use crate::process::{self, WAIT_TIMEOUT};
use crate::{bench, tools};

/// tokio calls the first for each poll of a task, which includes a shard's loop. That loop calls the second.
const POLLS: [&str; 2] = ["transition_to_running", "poll_shard_task"];
const ALLOCATIONS: [&str; 3] = ["__rust_alloc", "__rust_alloc_zeroed", "__rust_realloc"];
/// The size of all volumes together. Each pool's cache holds a sixty-fourth of it.
const SPAN: u64 = 64 << 20;
const ARGUMENTS: &[&str] = &["--busy-poll", "0", "--cache", "3Mi"];
const COPY_COUNTER: &str = "copied";
const UNSUPPORTED: i32 = 77;

/// The mean cost of one I/O.
#[derive(Clone, Copy, Debug)]
pub struct Cost {
    /// Polls of tasks, by tokio and by shards.
    pub polls: f64,
    /// Heap allocations and reallocations.
    pub allocations: f64,
    /// KiB copied or filled in user space, in pieces of at least 4 KiB.
    pub copied_kib: f64,
}

impl fmt::Display for Cost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.1} polls, {:.1} allocations, {:.1} KiB copied", self.polls, self.allocations, self.copied_kib)
    }
}

/// Three pools and a target with prefilled volumes, under observation.
pub struct Meter {
    cluster: Cluster,
    urls: Vec<String>,
    counter: Child,
}

impl Meter {
    /// `None` if the kernel does not allow uprobes.
    pub fn start(volumes: u64) -> Result<Option<Self>> {
        let names = (0..volumes).map(|number| format!("v{number}"));
        let sized = names.clone().map(|name| (name, "64Mi".to_owned())).collect();
        let mut cluster = Cluster::stopped(Options { volumes: sized, arguments: ARGUMENTS, ..Options::default() })?;
        let copied = cluster.scratch().join(COPY_COUNTER);
        fs::write(&copied, [0; 8])?;
        let mut up = cluster.up_command()?;
        up.env("LD_PRELOAD", tools::library_for_ballast("copycount")?).env("COPYCOUNT_FILE", copied);
        up.env("BALLAST_WORKER_THREADS", "1");
        cluster.spawn_command(up)?;
        cluster.wait_whole(WAIT_TIMEOUT)?;
        let urls: Vec<String> = names.map(|name| cluster.url(&name)).collect();
        urls.iter().try_for_each(|url| bench::prefill(url, SPAN / volumes).map(drop))?;

        let pids: Vec<String> =
            cluster.status()?.processes.iter().filter_map(|server| Some(server.pid?.to_string())).collect();
        let mut counter = process::bound(tools::own_alone("callcount")?);
        counter.arg(tools::ballast()?).arg(pids.join(",")).args(POLLS).args(ALLOCATIONS);
        let mut meter = Self { cluster, urls, counter: counter.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()? };
        match meter.totals() {
            Err(_) if meter.counter.wait()?.code() == Some(UNSUPPORTED) => Ok(None),
            totals => totals.map(|_| Some(meter)),
        }
    }

    /// Runs `ops` commands. `kind` and `size` are iobench's `--rw` and `--bs`.
    pub fn measure(&mut self, kind: &str, size: &str, depth: u32, ops: u32) -> Result<Cost> {
        let mut load = Command::new(tools::own("iobench")?);
        load.args(self.urls.iter().map(|url| format!("--url={url}")));
        load.args(["--rw", kind, "--bs", size, "--depth", &depth.to_string(), "--ops", &ops.to_string()]);
        load.args(["--span", &(SPAN / self.urls.len() as u64).to_string()]);
        let before = self.totals()?;
        process::run(&mut load, 4 * WAIT_TIMEOUT)?;
        let after = self.totals()?;
        let [polls, allocations, bytes] = [0, 1, 2].map(|at| (after[at] - before[at]) as f64 / f64::from(ops));
        ensure!(polls > 0.0 && allocations > 0.0, "nothing was counted; the binary must have its symbols");
        Ok(Cost { polls, allocations, copied_kib: bytes / 1024.0 })
    }

    /// The polls, allocations and copied bytes so far.
    fn totals(&mut self) -> Result<[u64; 3]> {
        writeln!(self.counter.stdin.as_mut().context("callcount has no input")?)?;
        let mut line = String::new();
        BufReader::new(self.counter.stdout.as_mut().context("callcount has no output")?).read_line(&mut line)?;
        let calls: Vec<u64> = line.split_whitespace().map(str::parse).collect::<Result<_, _>>()?;
        let (polls, allocations) = calls.split_at_checked(POLLS.len()).context("callcount has failed")?;
        let copied = fs::read(self.cluster.scratch().join(COPY_COUNTER))?;
        Ok([polls.iter().sum(), allocations.iter().sum(), u64::from_ne_bytes(copied.as_slice().try_into()?)])
    }
}

impl Drop for Meter {
    fn drop(&mut self) {
        // This closes its input, which ends it.
        _ = self.counter.wait();
    }
}
