//! Supervises the children of `ballast up`: one process per pool, a target and an optional standby.
//!
//! Children start in any order, because each waits for the others. Targets stop first, so that
//! initiators are logged out cleanly and no write is in flight. Then all pools stop together.

mod backoff;
mod process;

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

pub(crate) use process::{ChildSpec, Process, ProcessStatus, StopRequest};

use crate::datadir::{DataDir, PoolDir};
use crate::report::ProcessKind;
use crate::rpc::unix_endpoint;

/// How long a child may take to stop before it is killed.
pub(crate) const STOP_GRACE: Duration = Duration::from_secs(20);

/// Name of the target process.
pub const TARGET: &str = "target";

/// Name of the standby target process.
pub const STANDBY: &str = "standby";

/// Settings of the iSCSI target processes.
#[derive(Clone, Debug)]
pub struct TargetOptions {
    /// Listen addresses of the first target. Must not be empty.
    pub portals: Vec<SocketAddr>,
    /// Listen address of a second, standby target.
    pub standby: Option<SocketAddr>,
    /// Directory of CHAP credentials.
    pub chap: Option<PathBuf>,
    /// IQNs and host NQNs that may log in. Empty allows all.
    pub initiators: Vec<String>,
    /// Seconds that I/O waits for a quorum.
    pub io_wait: u64,
}

/// Owns all child processes.
pub(crate) struct Supervisor {
    processes: Vec<Process>,
}

impl Supervisor {
    /// Starts all of `specs`.
    pub(crate) fn start(specs: Vec<ChildSpec>, dir: &DataDir) -> Self {
        Self { processes: specs.into_iter().map(|spec| Process::start(spec, dir.clone())).collect() }
    }

    /// The children.
    pub(crate) fn processes(&self) -> &[Process] {
        &self.processes
    }

    /// Stops all children, and returns when they have exited.
    pub(crate) async fn stop(self, grace: Duration, before_pools: impl Future<Output = ()>) {
        let (targets, pools): (Vec<_>, Vec<_>) =
            self.processes.into_iter().partition(|process| process.spec.kind == ProcessKind::Target);
        // Together, because either would hand its volumes over to the other.
        futures_util::future::join_all(targets.into_iter().map(|process| process.stop(grace))).await;
        before_pools.await;
        futures_util::future::join_all(pools.into_iter().map(|process| process.stop(grace))).await;
    }
}

/// The command line of a pool. `cache` is the size in bytes of its cache of recently written
/// blocks, and `read_only_percent` is the usage above which it refuses new writes.
pub(crate) fn pool_spec(
    program: PathBuf,
    dir: &DataDir,
    pool: &PoolDir,
    cache: u64,
    read_only_percent: u8,
) -> ChildSpec {
    let mut args: Vec<OsString> = ["pool", "serve", "--name", &pool.name].map(OsString::from).to_vec();
    // Pass the directory instead of its files: by the next restart the pool may have grown, or a
    // missing file may be back.
    args.extend(["--device".into(), dir.pool(&pool.name).into()]);
    args.extend(["--listen".into(), unix_endpoint(&dir.socket(&pool.name)).into()]);
    // A small number without a unit is refused as a likely mistake.
    args.extend(["--cache".into(), if cache == 0 { "0".into() } else { format!("{cache}B").into() }]);
    args.extend(["--read-only-percent".into(), read_only_percent.to_string().into()]);
    ChildSpec { name: pool.name.clone(), kind: ProcessKind::Pool, program, args }
}

/// The command lines of the target and, if configured, the standby.
pub(crate) fn target_specs(program: &Path, dir: &DataDir, target: &TargetOptions) -> Vec<ChildSpec> {
    let spec = |name: &str, portals: &[SocketAddr]| {
        let control = unix_endpoint(&dir.socket(name));
        let io_wait = target.io_wait.to_string();
        let args = ["target", "serve", "--control", &control, "--io-wait", &io_wait];
        let mut args: Vec<OsString> = args.map(OsString::from).to_vec();
        args.extend(["--hosts".into(), dir.hosts().into()]);
        for portal in portals {
            args.extend(["--portal".into(), portal.to_string().into()]);
        }
        for initiator in &target.initiators {
            args.extend(["--initiator".into(), initiator.into()]);
        }
        if let Some(chap) = &target.chap {
            args.extend(["--chap".into(), chap.into()]);
        }
        if target.standby.is_some() {
            args.extend(["--standby".into(), portals[0].ip().to_string().into()]);
        }
        ChildSpec { name: name.to_owned(), kind: ProcessKind::Target, program: program.to_owned(), args }
    };
    let standby = target.standby.map(|portal| spec(STANDBY, &[portal]));
    // The standby redirects to the first portal, which its hosts must be able to reach.
    let mut portals = target.portals.clone();
    if let Some(standby) = target.standby.map(|portal| portal.ip()) {
        portals.sort_by_key(|portal| (portal.ip() != standby, portal.ip().is_loopback() != standby.is_loopback()));
    }
    std::iter::once(spec(TARGET, &portals)).chain(standby).collect()
}
