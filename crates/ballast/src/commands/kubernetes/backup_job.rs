//! `ballast backup-job`: one backup, restore, revert, verification or deletion, in a Job that the operator has created.

use std::io::Write as _;

use ballast_backup_k8s::job::{self, Failure, PERMANENT_FAILURE};

use crate::cli::backup_job::BackupJobArgs;
use crate::commands::StopSignals;

/// The kubelet copies this file into the pod's status.
const TERMINATION_LOG: &str = "/dev/termination-log";
const WORKER_THREADS: usize = 2;

pub(super) fn run(args: BackupJobArgs) -> anyhow::Result<()> {
    let order = serde_json::from_str(&args.task).map_err(|error| anyhow::anyhow!("invalid --task: {error}"))?;
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(WORKER_THREADS).enable_all().build()?;
    let result = runtime.block_on(async {
        let mut signals = StopSignals::new()?;
        anyhow::Ok(tokio::select! {
            result = job::run_order(order, &args.secret_dir) => result,
            signal = signals.next() => Err(Failure { message: format!("stopped by {signal}"), is_permanent: false }),
        })
    });
    let result = result?;
    let message = match &result {
        Ok(report) => serde_json::to_string(report)?,
        Err(failure) => failure.message.clone(),
    };
    // The file exists only in a pod, and is never created here.
    if let Ok(mut log) = std::fs::OpenOptions::new().write(true).open(TERMINATION_LOG) {
        _ = log.write_all(message.as_bytes());
    }
    let Err(failure) = result else { return Ok(()) };
    if failure.is_permanent {
        tracing::error!("{failure}");
        std::process::exit(PERMANENT_FAILURE);
    }
    Err(failure.into())
}
