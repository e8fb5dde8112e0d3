//! Background work: reports a missing initiator, sweeps orphaned sessions and restores missing paths.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use ballast_api::Frontend;
use ballast_kubeutil::Reporter;
use futures_util::future::join_all;
use k8s_openapi::api::core::v1::Node;
use kube::Client;
use kube::api::ObjectMeta;
use tracing::warn;

use super::error::{Fault, Result};
use super::runner::Runner;
use super::volume::{multipath, sweep};
use crate::identity::DRIVER;

const INTERVAL: Duration = Duration::from_secs(20);
/// Not a valid volume name, so it collides with no volume's lock.
const LOCK: &str = "/monitor";

pub(super) async fn run(client: Client, node_name: &str, runner: Arc<Runner>) -> Infallible {
    let reporter = Reporter::new(client, DRIVER, node_name);
    // As in the kubelet's own events, the name stands in for the UID; `kubectl describe` expects that.
    let name = Some(node_name.to_owned());
    let node = Node { metadata: ObjectMeta { uid: name.clone(), name, ..ObjectMeta::default() }, ..Node::default() };
    // Records without a session are left by a reboot, a crash or a failure, not by normal operation.
    let mut with_records = true;
    loop {
        let has_iscsi = check_initiator(&runner, Frontend::Iscsi, &reporter, &node).await;
        let swept = sweep_orphans(&runner, with_records && has_iscsi).await;
        with_records = swept.is_err() || !has_iscsi;
        if let Err(error) = swept {
            warn!(%error, "cannot sweep orphaned sessions");
        }
        check_initiator(&runner, Frontend::Nvme, &reporter, &node).await;
        if let Err(error) = restore_paths(&runner).await {
            warn!(%error, "cannot restore a missing NVMe path");
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

/// Returns whether the check passed.
async fn check_initiator(runner: &Runner, protocol: Frontend, reporter: &Reporter, node: &Node) -> bool {
    let Err(fault) = runner.inspect(LOCK, move |host| host.check_initiator(protocol)).await else { return true };
    let (reason, name) = match (&fault, protocol) {
        (Fault::NoIscsid | Fault::NoIscsiadm, _) | (Fault::InContainer, Frontend::Iscsi) => {
            ("ISCSIUnavailable", "iSCSI")
        }
        (Fault::NoNvmeTcp(_) | Fault::NvmeTcpNotInstalled(_) | Fault::InContainer, _) => {
            ("NVMeUnavailable", "NVMe/TCP")
        }
        _ => {
            warn!(%protocol, error = %fault, "cannot check the initiator");
            return false;
        }
    };
    let note = format!("Ballast volumes cannot be mounted over {name}: {fault}");
    match fault {
        // Only `doctor` knows whether a class uses NVMe.
        Fault::NvmeTcpNotInstalled(_) => reporter.normal(node, reason, &note).await,
        _ => reporter.warning(node, reason, &note).await,
    }
    false
}

async fn sweep_orphans(runner: &Runner, with_records: bool) -> Result<()> {
    let (volumes, listed) = runner.inspect(LOCK, move |host| sweep::candidates(host, with_records)).await?;
    let sweeps = volumes.into_iter().map(|volume| runner.change("orphan check", volume, sweep::sweep));
    join_all(sweeps).await.into_iter().chain([listed]).collect()
}

/// One at a time, because the kernel serialises connects, and a stage should not wait behind all of them.
async fn restore_paths(runner: &Runner) -> Result<()> {
    let volumes = runner.inspect(LOCK, multipath::candidates).await?;
    let mut result = Ok(());
    for volume in volumes {
        let restored = runner.change("path repair", volume, |host, _, volume| multipath::restore(host, volume)).await;
        result = result.and(restored);
    }
    result
}
