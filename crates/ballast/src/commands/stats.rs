//! `ballast volume stats`: I/O latency by stage, as measured by the target.

use std::io;
use std::time::{Duration, Instant};

use ballast_api::control::LatencyReport;
use ballast_local::datadir::DataDir;
use ballast_local::protocol::{ProtocolError, Request, ask};
use ballast_local::rpc::{Rpc, RpcError};
use ballast_local::supervisor::{STANDBY, TARGET};
use ballast_rpc::{Endpoint, EndpointError};

use super::StopSignals;
use crate::cli::VolumeStatsArgs;
use crate::output::{Format, stats as table, try_print};
use crate::stats::{Baseline, VolumeStats, merge, volumes};

#[derive(Debug, thiserror::Error)]
enum StatsError {
    #[error("the target is too old to report latencies; restart it with this version")]
    TargetTooOld,
    #[error("the target is not serving volume {0}; see `ballast volume list`")]
    NoVolume(String),
    #[error("--target: {0}")]
    Endpoint(#[from] EndpointError),
    #[error(transparent)]
    Rpc(#[from] RpcError),
    #[error(transparent)]
    NotRunning(#[from] ProtocolError),
}

/// The targets to query.
struct Source {
    /// Includes the standby target, if there is one.
    targets: Vec<Rpc>,
    /// The data directory, if the targets belong to a local cluster.
    supervisor: Option<DataDir>,
}

impl Source {
    async fn ask(&self) -> Result<LatencyReport, StatsError> {
        let responses = futures_util::future::join_all(self.targets.iter().map(Rpc::latencies)).await;
        let (mut reports, mut error) = (Vec::new(), None);
        for response in responses {
            match response {
                Ok(report) => reports.push(report),
                Err(why) => error = Some(why),
            }
        }
        match error.filter(|_| reports.is_empty()) {
            None => Ok(merge(reports)),
            Some(RpcError::Refused { status, .. }) if status.code() == tonic::Code::Unimplemented => {
                Err(StatsError::TargetTooOld)
            }
            Some(error) => {
                if let (RpcError::Connect { .. }, Some(dir)) = (&error, &self.supervisor) {
                    // If the supervisor is down too, its error explains how to start it.
                    ask(dir, &Request::Status).await?;
                }
                Err(error.into())
            }
        }
    }
}

pub(super) async fn run(args: VolumeStatsArgs) -> anyhow::Result<()> {
    let source = match &args.target {
        Some(at) => {
            let endpoint: Endpoint = at.parse().map_err(StatsError::from)?;
            Source { targets: vec![Rpc::at(&format!("the target at {endpoint}"), &endpoint)], supervisor: None }
        }
        None => {
            let dir = DataDir::new(&args.read.dir.data_dir)?;
            let is_present = |name: &&str| *name == TARGET || dir.socket(name).exists();
            let targets = [STANDBY, TARGET].into_iter().filter(is_present).map(|name| Rpc::new(name, dir.socket(name)));
            Source { targets: targets.collect(), supervisor: Some(dir) }
        }
    };
    // From here on, a signal ends the loop instead of the process, so that no report is truncated.
    let mut signals = StopSignals::new()?;
    let first = tokio::select! {
        first = source.ask() => first?,
        _ = signals.next() => return Ok(()),
    };
    let mut last = (first, Instant::now());
    if !show(&require_named(volumes(&last.0, None, args.name.as_deref()), &args)?, &args)? {
        return Ok(());
    }
    let Some(seconds) = args.watch else { return Ok(()) };
    loop {
        let poll = async {
            tokio::time::sleep(Duration::from_secs(seconds)).await;
            source.ask().await
        };
        let polled = tokio::select! {
            polled = poll => polled,
            _ = signals.next() => return Ok(()),
        };
        // Errors are retried, because the user may be watching a target restart.
        let shown = match polled {
            Ok(now) => {
                let at = Instant::now();
                let earlier = Baseline { report: &last.0, seconds: at.duration_since(last.1).as_secs_f64() };
                let shown = require_named(volumes(&now, Some(&earlier), args.name.as_deref()), &args);
                last = (now, at);
                shown
            }
            Err(error) => Err(error),
        };
        match shown {
            Ok(stats) if show(&stats, &args)? => {}
            Ok(_) => return Ok(()),
            Err(error) => tracing::warn!("{error}; retrying"),
        }
    }
}

/// Fails if a volume was requested by name and is missing.
fn require_named(stats: Vec<VolumeStats>, args: &VolumeStatsArgs) -> Result<Vec<VolumeStats>, StatsError> {
    match &args.name {
        Some(name) if stats.is_empty() => Err(StatsError::NoVolume(name.clone())),
        _ => Ok(stats),
    }
}

/// Prints the statistics. Returns `false` if the reader has closed the pipe.
fn show(stats: &[VolumeStats], args: &VolumeStatsArgs) -> anyhow::Result<bool> {
    let text = match (args.read.output, args.watch) {
        (Format::Json, None) => serde_json::to_string_pretty(stats)? + "\n",
        // One line per interval.
        (Format::Json, Some(_)) => serde_json::to_string(stats)? + "\n",
        (Format::Table, None) => table::stats(stats),
        (Format::Table, Some(_)) => table::stats(stats) + "\n",
    };
    match try_print(&text) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(false),
        result => Ok(result.map(|()| true)?),
    }
}
