//! Decides whether the pods of a silent node are failed over.

use std::collections::BTreeMap;
use std::time::Duration;

use ballast_api::k8s::attachments::{DRIVER, Fence};
use ballast_api::k8s::config::{Config, ConfigError};
use ballast_api::k8s::{CStorVolume, labels};
use ballast_share::handle;
use futures_util::future::{join_all, try_join, try_join_all};
use k8s_openapi::api::core::v1::{PersistentVolume, Pod};
use kube::api::ListParams;
use kube::{Api, ResourceExt as _};
use tokio::time::Instant;

use super::workload::{self, Claim, Workload};
use super::{fence, nfs, node};
use crate::attachments;
use crate::context::Context;
use crate::error::Error;
use crate::heartbeats::Silence;

/// How long a probe waits for a target that died with the node. All of the node's workloads wait
/// side by side, so that none has to sit out the probe of another before it tries again.
const TARGET_WAIT: Duration = Duration::from_secs(20);
const TARGET_PAUSE: Duration = Duration::from_millis(250);
/// How long a probe's result stays valid while other nodes have yet to renew their Leases.
const CONFIRMATION_POLLS: u32 = 10;
const CONFIRMATION_PAUSE: Duration = Duration::from_millis(200);

/// How a node reaches its volumes, by their names.
pub(super) struct Access {
    /// CHAP users.
    pub(super) users: BTreeMap<String, String>,
    /// Ids of NFS clients.
    pub(super) clients: BTreeMap<String, String>,
}

pub(super) async fn fail_over(node: &str, access: &Access, context: &Context) -> Result<(), Error> {
    if context.node_heartbeats.silence(node) == Some(Silence::Widespread) {
        let note = "many nodes went silent together, so their pods are not failed over";
        node::publish_event(node, "FailoverSuspended", note, context).await;
        return Ok(());
    }
    let on_node = ListParams::default().fields(&format!("spec.nodeName={node}"));
    let pods = Api::<Pod>::all(context.client.clone()).list(&on_node).await?.items;
    let claim = |namespace: &str, name: &str| {
        context.persistent_volumes_of(namespace, name).iter().find_map(|persistent| claim_of(persistent, context))
    };
    let mut workloads = workload::group(&pods, claim);
    drop(pods);
    // The pods of such a volume were deleted by force, and it would stay attached for six minutes.
    let is_abandoned = |volume: &&String| !workloads.iter().any(|workload| workload.volumes.contains(*volume));
    let abandoned: Vec<_> = access.users.keys().filter(is_abandoned).cloned().collect();
    let allows_failover = |volume: &String| {
        let handles = [volume.clone(), handle::of_server(volume)];
        let mut all = handles.iter().flat_map(|handle| context.persistent_volumes_with(handle));
        all.any(|persistent| claim_of(&persistent, context) == Some(Claim::Ballast(volume.clone())))
    };
    workloads.extend(abandoned.into_iter().filter(allows_failover).map(Workload::without_pods));
    for volume in access.clients.keys() {
        let allowed = Some(Claim::Shared { volume: volume.clone(), is_opted_out: false });
        if !workloads.iter().any(|workload| workload.shares.contains(volume))
            && context.persistent_volumes_with(volume).iter().any(|persistent| claim_of(persistent, context) == allowed)
        {
            workloads.push(Workload::of_share_without_pods(volume.clone()));
        }
    }
    let attempts: Vec<_> =
        workloads.iter().map(|workload| fail_over_workload(node, workload, access, context)).collect();
    join_all(attempts).await.into_iter().collect()
}

async fn fail_over_workload(node: &str, workload: &Workload, access: &Access, context: &Context) -> Result<(), Error> {
    let (mut volumes, mut shares) = (access.users.clone(), access.clients.clone());
    volumes.retain(|volume, _| workload.volumes.contains(volume));
    shares.retain(|volume, _| workload.shares.contains(volume));
    if volumes.is_empty() && shares.is_empty() {
        return Ok(());
    }
    if let Some(refusal) = workload.refusal() {
        return explain(workload, &format!("node {node} is silent, but {refusal}"), context).await;
    }
    let delay_of = |name: &String| config_of(&*context.cached(&context.volumes, name)?).ok()?.pod_failover_delay().ok();
    let delay = workload.volumes.union(&workload.shares).filter_map(delay_of).max().unwrap_or_default();
    if context.node_heartbeats.silent_for(node) < delay {
        let note =
            format!("node {node} is silent, but a volume's PodFailoverDelay of {} s has not passed", delay.as_secs());
        return explain(workload, &note, context).await;
    }
    let probes: Vec<_> = volumes.iter().map(|(name, user)| is_alive(name, user, context)).collect();
    let nfs_probes: Vec<_> = shares.iter().map(|(name, client)| nfs::is_alive(name, client, context)).collect();
    match try_join(try_join_all(probes), try_join_all(nfs_probes)).await {
        Ok((iscsi, nfs)) if iscsi.contains(&true) || nfs.contains(&true) => {
            let note = format!("the kubelet of node {node} is silent, but the node still uses the volume");
            return explain(workload, &note, context).await;
        }
        Ok(_) => {}
        Err(error) => {
            tracing::info!(node, %error, "cannot probe the node's sessions yet");
            let needed = if shares.is_empty() { "targets" } else { "targets and NFS servers" };
            let note = format!("node {node} is silent, but cannot be fenced until the {needed} of its volumes serve");
            return explain(workload, &note, context).await;
        }
    }
    if !is_lost(node, context).await? {
        return Ok(());
    }
    // Kubernetes still takes the node for ready, and could schedule the new pods there.
    node::set_taint(node, true, context).await?;
    let pods = workload.pods.iter().map(|pod| (workload::key(pod), pod.uid().unwrap_or_default()));
    let mut record = Fence::default();
    (record.volumes, record.shares, record.pods) = (volumes, shares, pods.collect());
    Box::pin(fence::start(node, &record, context)).await
}

async fn is_alive(name: &str, chap_user: &str, context: &Context) -> Result<bool, Error> {
    let volume = context.cached(&context.volumes, name).ok_or_else(|| Error::NotYet(format!("{name} is gone")))?;
    let began = Instant::now();
    loop {
        match attachments::is_alive(&volume, chap_user, context).await {
            Err(_) if began.elapsed() < TARGET_WAIT => tokio::time::sleep(TARGET_PAUSE).await,
            result => return result,
        }
    }
}

/// Whether the node is silent while most others are not. The API server confirms it, because a watch may lag.
async fn is_lost(node: &str, context: &Context) -> Result<bool, Error> {
    for _ in 0..CONFIRMATION_POLLS {
        match context.node_heartbeats.silence(node) {
            Some(Silence::Isolated) => {
                return Ok(context.node_heartbeats.confirm_overdue(node, &context.client).await?);
            }
            Some(Silence::Unconfirmed) => tokio::time::sleep(CONFIRMATION_PAUSE).await,
            Some(Silence::Widespread) | None => break,
        }
    }
    Ok(false)
}

async fn explain(workload: &Workload, note: &str, context: &Context) -> Result<(), Error> {
    for pod in &workload.pods {
        context.publish_event(pod, true, "NotFailedOver", note).await;
    }
    Ok(())
}

fn config_of(volume: &CStorVolume) -> Result<Config, ConfigError> {
    Config::parse(volume.annotations().get(labels::CONFIG).map_or("", String::as_str))
}

/// `None` unless it is a bound CSI volume of this installation.
fn claim_of(persistent: &PersistentVolume, context: &Context) -> Option<Claim> {
    let (spec, phase) = (persistent.spec.as_ref()?, persistent.status.as_ref()?.phase.as_deref()?);
    let handle = &spec.csi.as_ref().filter(|csi| csi.driver == DRIVER && phase == "Bound")?.volume_handle;
    let (name, is_server) = handle::split(handle);
    let volume = context.cached(&context.volumes, name)?;
    let is_multi_node = spec.access_modes.iter().flatten().any(|mode| mode.ends_with("Many"));
    Some(match config_of(&volume).and_then(|config| config.pod_failover_delay().and(config.pod_failover())) {
        allowed if is_multi_node && spec.volume_mode.as_deref() != Some("Block") => {
            Claim::Shared { volume: name.to_owned(), is_opted_out: !allowed.unwrap_or(false) }
        }
        _ if is_server => Claim::Ballast(name.to_owned()),
        Ok(true) => Claim::Ballast(handle.clone()),
        Ok(false) | Err(_) => Claim::OptedOut(handle.clone()),
    })
}
