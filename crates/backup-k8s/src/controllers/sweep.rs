//! Deletes the Jobs, workers and snapshots that no object needs, and releases abandoned volumes.
//!
//! Jobs, workers, snapshots and volumes are read before their owners, so the owner of each is seen if it exists.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use ballast_api::control::snapshot_request::Action;
use ballast_api::control::{ReplicaStatus, SnapshotStatus};
use ballast_api::k8s::backup::extended::{VolumeBackup, VolumeRestore, VolumeSchedule};
use ballast_api::k8s::{CStorVolume, VolumeRevert, VolumeStandby};
use ballast_api::standby::{PROMOTED_PREFIX, SHIPPING_PREFIX};
use ballast_api::{SnapshotId, VolumeId};
use ballast_kubeutil::write::is_status;
use futures_util::future::join_all;
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::batch::v1::Job;
use kube::api::ListParams;
use kube::{Api, ResourceExt as _};

use super::context::{Context, Object};
use super::error::Error;
use super::{RECONCILE_TIMEOUT, jobs, revert, volumes, workers};
use crate::job::UndoStep;
use crate::job::object::{KIND, Kind, OWNER, REQUEST};
use crate::job::state::has_failed;
use crate::job::worker::{STREAM, stream_of};
use crate::model::revert::{HOLDER, is_active};
use crate::model::{FAILED, is_finished, is_in_progress, is_purged, pending_verification, phase_of, snapshots};

const INTERVAL: Duration = Duration::from_secs(30);
const MIN_INTERVAL: Duration = Duration::from_secs(2);
/// How long the snapshot of a planned promotion waits for a continuous backup.
const PROMOTED_LIFETIME_MS: i64 = 24 * 3600 * 1000;

pub(super) async fn run(context: Arc<Context>) {
    loop {
        tokio::time::sleep(MIN_INTERVAL).await;
        if let Ok(Err(error)) = tokio::time::timeout(RECONCILE_TIMEOUT, sweep_workers(&context)).await {
            tracing::warn!(%error, "cannot clean up workers; will retry");
        }
        if let Ok(Err(error)) = tokio::time::timeout(RECONCILE_TIMEOUT, sweep(&context)).await {
            tracing::warn!(%error, "cannot clean up after backups; will retry");
        }
        _ = tokio::time::timeout(INTERVAL, context.sweep.notified()).await;
    }
}

async fn sweep(context: &Context) -> Result<(), Error> {
    let (jobs, leaders) = (jobs::all(context).await?, leaders_with_snapshots(context).await?);
    let held = context.own::<CStorVolume>().list(&ListParams::default().labels(HOLDER)).await?.items;
    if jobs.is_empty() && leaders.is_empty() && held.is_empty() {
        return Ok(());
    }
    let (backups, restores) = (by_uid(context).await?, by_uid(context).await?);
    let reverts = reverts_by_uid(context, !held.is_empty()).await?;
    for job in &jobs {
        if !is_needed(job, &backups, &restores, &reverts) {
            jobs::delete(context, job).await?;
        }
    }
    let workers = workers::all(context).await?;
    for (endpoint, replica) in leaders {
        let Ok(volume) = VolumeId::from_slice(&replica.volume) else { continue };
        let mut obsolete = snapshots::obsolete(&replica.snapshots, &backups);
        obsolete.extend(of_ended_streams(volume, &replica.snapshots, &workers, context.services.now()));
        for snapshot in obsolete {
            // The base of a revert is named like the snapshot of a backup.
            if reverts.get(&snapshot.to_string()).is_some_and(|revert| !revert.is_finished()) {
                continue;
            }
            let request = volumes::snapshot_request(Action::Delete, volume, snapshot);
            if let Err(error) = context.services.change_snapshot(&endpoint, request).await {
                tracing::warn!(volume = replica.name, %snapshot, %error, "cannot delete a backup's snapshot; will retry");
                break;
            }
        }
    }
    revert::release_abandoned(context, &held, &reverts).await
}

async fn sweep_workers(context: &Context) -> Result<(), Error> {
    let (shippers, followers): (Vec<_>, Vec<_>) =
        workers::all(context).await?.into_iter().partition(|worker| worker.annotations().contains_key(STREAM));
    stop_orphans::<VolumeSchedule>(context, &shippers, |schedule| schedule.spec.continuous.is_some()).await?;
    stop_orphans::<VolumeStandby>(context, &followers, |_| true).await
}

async fn stop_orphans<K: Object>(
    context: &Context,
    found: &[Deployment],
    has_workers: fn(&K) -> bool,
) -> Result<(), Error> {
    if found.is_empty() {
        return Ok(());
    }
    let owners = Api::<K>::all(context.client.clone()).list(&ListParams::default()).await;
    // Deleting a CRD deletes its objects.
    let mut owners = if is_status(&owners, 404) { Vec::new() } else { owners?.items };
    owners.retain(|owner| owner.meta().deletion_timestamp.is_none() && has_workers(owner));
    for worker in found {
        if owners.iter().all(|owner| owner.meta().uid.as_ref() != worker.labels().get(OWNER)) {
            workers::stop(context, &worker.name_any()).await?;
        }
    }
    Ok(())
}

fn is_for_shipping(snapshot: &SnapshotStatus) -> bool {
    snapshot.name.starts_with(SHIPPING_PREFIX)
}

/// The snapshots of those continuous backups of a volume that no longer have a shipper, and an old promoted state.
fn of_ended_streams(
    volume: VolumeId,
    held: &[SnapshotStatus],
    workers: &[Deployment],
    now: Timestamp,
) -> Vec<SnapshotId> {
    let awaits_shipper = |held: &SnapshotStatus| {
        held.name.starts_with(PROMOTED_PREFIX)
            && now.as_millisecond() - held.taken_ms.cast_signed() < PROMOTED_LIFETIME_MS
    };
    let live: Vec<String> =
        workers.iter().filter_map(|worker| stream_of(worker, volume)).map(ballast_standby::stream_prefix).collect();
    held.iter()
        .filter(|held| is_for_shipping(held) && !live.iter().any(|prefix| held.name.starts_with(prefix)))
        .filter(|held| !awaits_shipper(held))
        .filter_map(|held| SnapshotId::from_slice(&held.snapshot).ok())
        .collect()
}

/// Empty until an upgrade has installed the CRD and the permission. A held volume shows that they were there.
async fn reverts_by_uid(context: &Context, is_any_held: bool) -> Result<HashMap<String, VolumeRevert>, Error> {
    let all = Api::<VolumeRevert>::all(context.client.clone()).list(&ListParams::default()).await;
    if is_status(&all, 404) || (is_status(&all, 403) && !is_any_held) {
        return Ok(HashMap::new());
    }
    Ok(all?.into_iter().filter_map(|revert| Some((revert.uid()?, revert))).collect())
}

async fn by_uid<K: Object>(context: &Context) -> Result<HashMap<String, K>, Error> {
    let all = Api::<K>::all(context.client.clone()).list(&ListParams::default()).await?;
    Ok(all.into_iter().filter_map(|object| Some((object.uid()?, object))).collect())
}

/// The leading replicas that hold snapshots of backups, with their pools' endpoints.
async fn leaders_with_snapshots(context: &Context) -> Result<Vec<(String, ReplicaStatus)>, Error> {
    let endpoints = volumes::all_endpoints(context).await?;
    let mut calls = Vec::new();
    for endpoint in &endpoints {
        calls.push(context.services.pool_status(endpoint));
    }
    let mut leaders = Vec::new();
    for (status, endpoint) in join_all(calls).await.into_iter().zip(&endpoints) {
        for replica in status.map(|status| status.replicas).unwrap_or_default() {
            let is_swept = |held: &SnapshotStatus| snapshots::automatic(held).is_some() || is_for_shipping(held);
            if replica.is_leader() && replica.snapshots.iter().any(is_swept) {
                leaders.push((endpoint.clone(), replica));
            }
        }
    }
    Ok(leaders)
}

/// A failed backup, restore or revert Job stays as long as its owner, for its logs.
fn is_needed(
    job: &Job,
    backups: &HashMap<String, VolumeBackup>,
    restores: &HashMap<String, VolumeRestore>,
    reverts: &HashMap<String, VolumeRevert>,
) -> bool {
    let Some(owner) = job.labels().get(OWNER) else { return true };
    if let Some(revert) = reverts.get(UndoStep::uid_of(owner)) {
        return has_failed(job) || is_active(revert);
    }
    if let Some(restore) = restores.get(owner) {
        return has_failed(job) || !restore.status.as_ref().is_some_and(|status| is_finished(&status.phase));
    }
    backups.get(owner).is_some_and(|backup| {
        let is = |kind: Kind| job.labels().get(KIND).is_some_and(|found| found == kind.as_str());
        if is(Kind::Purge) {
            is_purged(backup)
        } else if is(Kind::Verify) {
            pending_verification(backup)
                .is_some_and(|request| job.annotations().get(REQUEST).is_some_and(|own| own == request))
        } else {
            is_in_progress(backup) || (has_failed(job) && phase_of(backup) == FAILED)
        }
    })
}
