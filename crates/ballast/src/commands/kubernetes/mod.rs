//! The commands that run in or against a Kubernetes cluster.

mod backup_job;
mod causes;
mod check;
mod crds;
mod csi;
mod export_task;
#[cfg(test)]
mod fake_server;
mod kubectl;
mod mover;
mod ndm;
mod nfs_server;
mod operator;
mod provisioner;
mod uninstall;

use ballast_kubeutil::Stop;
use ballast_kubeutil::lease::{Ended, LeaseOptions, lead};

use super::{StopSignals, small_runtime};
use crate::cli::KubernetesCommand;

/// The log filter that applies unless the user sets one.
pub(super) fn log_filter(command: &KubernetesCommand) -> &'static str {
    match command {
        KubernetesCommand::Operator(_)
        | KubernetesCommand::Provisioner(_)
        | KubernetesCommand::Csi(_)
        | KubernetesCommand::BackupJob(_)
        | KubernetesCommand::NfsServer(_) => "info",
        KubernetesCommand::Ndm(args) if !args.once => "info",
        // The plugin reports failed requests itself.
        KubernetesCommand::Kubectl(_) => "warn,kube_client=off",
        _ => "warn",
    }
}

/// The operator issues its own credentials; the directory in its pod is for `kubectl exec`.
pub(super) fn ignores_tls_dir(command: &KubernetesCommand) -> bool {
    matches!(command, KubernetesCommand::Operator(_))
}

pub(super) fn run(command: KubernetesCommand) -> anyhow::Result<()> {
    match command {
        KubernetesCommand::Operator(args) => small_runtime(operator::run(*args)),
        KubernetesCommand::Provisioner(args) => small_runtime(provisioner::run(args)),
        KubernetesCommand::Csi(command) => csi::run(command),
        KubernetesCommand::Crds(args) => small_runtime(crds::run(args)),
        KubernetesCommand::Check(args) => small_runtime(check::run(args)),
        KubernetesCommand::UninstallCheck(args) => small_runtime(uninstall::check(args)),
        KubernetesCommand::UninstallClean(args) => small_runtime(uninstall::clean(args)),
        KubernetesCommand::BackupJob(args) => backup_job::run(args),
        KubernetesCommand::Mover(args) => mover::run(args),
        KubernetesCommand::Kubectl(args) => kubectl::run(args),
        KubernetesCommand::Ndm(args) => ndm::run(args),
        KubernetesCommand::NfsServer(args) => nfs_server::run(args),
        KubernetesCommand::DrainGuard => small_runtime(wait_for_signal()),
    }
}

/// A container's first process is not stopped by a signal that it does not handle.
async fn wait_for_signal() -> anyhow::Result<()> {
    StopSignals::new()?.next().await;
    Ok(())
}

/// Runs `work` under leader election. Fails if the lease is lost.
async fn run_as_leader<W>(lease: &LeaseOptions, work: W) -> anyhow::Result<()>
where
    W: AsyncFnOnce(kube::Client, Stop) -> anyhow::Result<()>,
{
    let mut signals = StopSignals::new()?;
    let client = ballast_kubeutil::connect().await?;
    let shutdown = async {
        let signal = signals.next().await;
        tracing::info!(signal, "stopping");
    };
    match lead(client.clone(), lease, shutdown, |stop| work(client, stop)).await {
        Ended::Done(result) => result,
        Ended::NeverLed => Ok(()),
        Ended::Lost => anyhow::bail!("lost the leader lease; exiting to restart as a candidate"),
    }
}
