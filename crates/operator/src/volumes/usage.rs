//! Whether an application uses a volume, and which pools it cannot do without.

use std::collections::BTreeMap;

use ballast_api::k8s::attachments::{Published, REVOKING};
use ballast_api::k8s::backup::RESTORING;
use ballast_api::k8s::records::{REQUIRE_ATTACHMENT, Record as _, is_set};
use ballast_api::k8s::standby::STANDBY;
use ballast_api::k8s::{CStorVolume, labels};
use ballast_kubeutil::internal::reclaim;
use ballast_planner::view::{Replica, View};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::api::ListParams;
use kube::{Api, ResourceExt as _};
use serde_json::{Value, json};

use crate::context::Context;
use crate::error::Error;
use crate::{api, attachments};

/// The smallest group that keeps its quorum when a voter stops.
const TOLERANT_VOTERS: usize = 3;
/// A dead node never reports its unmount.
const UNMOUNT_WAIT: SignedDuration = SignedDuration::from_mins(2);
/// The CSI controller's record of VolumeSnapshots.
const SNAPSHOTS: &str = "openebs.io/snapshots";
/// The label with which the backup controllers name a Job's volume.
const JOB_VOLUME: &str = "openebs.io/backup-volume";

/// Whether a node, a restore or a revert uses the volume. `sessions` is `None` if its target does not serve.
pub(super) fn is_attached(volume: &CStorVolume, sessions: Option<u32>, context: &Context) -> bool {
    let is_published = Published::read(volume).map_or(true, |record| record.is_some_and(|r| !r.nodes.is_empty()));
    let is_written = [RESTORING, labels::REVERT_WRITING].iter().any(|key| volume.annotations().contains_key(*key));
    is_published || is_written || sessions.map_or_else(|| is_mounted(volume, context), |count| count > 0)
}

/// An in-tree volume has no record of attachments, but the kubelet lists it as `kubernetes.io/iscsi/PORTAL:IQN:LUN`.
pub(super) fn is_mounted(volume: &CStorVolume, context: &Context) -> bool {
    let iqn = format!(":{}:", volume.spec.iqn.as_deref().unwrap_or_default());
    let nodes = context.nodes.state();
    let mut in_use = nodes.iter().filter_map(|node| node.status.as_ref()?.volumes_in_use.as_ref()).flatten();
    !is_set(volume, REQUIRE_ATTACHMENT) && in_use.any(|name| name.contains(&iqn))
}

/// Whether a deleted in-tree volume must still be served. Its PVC can go before the node has unmounted it,
/// and without a target that unmount hangs for two minutes.
pub(super) fn awaits_unmount(volume: &CStorVolume, context: &Context) -> bool {
    let is_recent = |deleted: &Time| Timestamp::now().duration_since(deleted.0) < UNMOUNT_WAIT;
    volume.metadata.deletion_timestamp.as_ref().is_some_and(is_recent) && is_mounted(volume, context)
}

/// Whether the volume follows backups. The label outlasts the promotion.
pub(super) fn is_standby(volume: &CStorVolume) -> bool {
    volume.annotations().contains_key(RESTORING) && volume.labels().contains_key(STANDBY)
}

/// The namespace and name of the volume's PVC. Without a PersistentVolume, it is the last that was bound, or else
/// the one that the volume was created for.
pub(super) fn claim_of(volume: &CStorVolume, context: &Context) -> Option<(String, String)> {
    let persistent = context.persistent_volumes_for(&volume.name_any());
    let bound = persistent.iter().find_map(|persistent| persistent.spec.as_ref()?.claim_ref.clone());
    let noted = |key| volume.annotations().get(key).cloned();
    let noted = || noted(labels::PVC_NAMESPACE).zip(noted(labels::PERSISTENT_VOLUME_CLAIM));
    let last = volume.annotations().get(reclaim::BOUND_CLAIM).and_then(|claim| claim.split_once('/'));
    let last = last.map(|(namespace, name)| (namespace.to_owned(), name.to_owned()));
    bound.and_then(|claim| claim.namespace.zip(claim.name)).or(last).or_else(noted)
}

/// Whether one of the volume's PersistentVolumes is bound.
pub(super) fn is_bound(volume: &CStorVolume, context: &Context) -> bool {
    context.persistent_volumes_for(&volume.name_any()).iter().any(|one| reclaim::is_bound(one))
}

/// The CSI controller's records of the volume's snapshots, by name. `None` if they are malformed.
pub(super) fn snapshots(volume: &CStorVolume) -> Option<BTreeMap<String, Value>> {
    volume.annotations().get(SNAPSHOTS).map_or(Some(BTreeMap::new()), |text| serde_json::from_str(text).ok())
}

/// Whether a backup or restore is in progress. Its Job knows only the pools that it started with, so
/// no replica may move. A standby never ends, and its worker is replaced when the pools change.
pub(super) async fn is_being_copied(volume: &CStorVolume, context: &Context) -> Result<bool, Error> {
    if volume.annotations().contains_key(RESTORING) && !is_standby(volume) {
        return Ok(true);
    }
    let has_ended = |job: &Job| {
        let mut conditions = job.status.iter().flat_map(|status| status.conditions.iter().flatten());
        conditions.any(|found| ["Complete", "Failed"].contains(&found.type_.as_str()) && found.status == "True")
    };
    let jobs: Api<Job> = api::namespaced(&context.client, &context.options.namespace);
    match jobs.list(&ListParams::default().labels(&format!("{JOB_VOLUME}={}", volume.name_any()))).await {
        // An operator that may not list Jobs runs no backups.
        Err(error) if api::is_code(&error, 403) => Ok(false),
        result => Ok(!result?.iter().all(has_ended)),
    }
}

/// The pools whose loss would stop the volume. Without a leader, every recorded replica may be a voter.
pub(super) fn essential_pools(view: &View) -> Vec<String> {
    let votes = |replica: &&Replica| view.group.as_ref().is_none_or(|group| group.is_voter(replica.id));
    if view.replicas.iter().filter(votes).count() >= TOLERANT_VOTERS {
        return Vec::new();
    }
    // A learner is included, because it may replace a voter at any moment.
    view.replicas.iter().map(|replica| replica.pool.clone()).collect()
}

/// Completes a detach that happened while the volume had no target.
pub(super) async fn finish_revocation(
    volumes: &Api<CStorVolume>,
    volume: &CStorVolume,
    context: &Context,
) -> Result<(), Error> {
    if is_set(volume, REVOKING) {
        let enforced = attachments::enforce(volume, context).await?;
        let metadata = json!({ "resourceVersion": enforced.resource_version(), "annotations": { REVOKING: null } });
        api::merge(volumes, &volume.name_any(), &json!({ "metadata": metadata })).await?;
    }
    Ok(())
}
