//! Snapshots that are valid only if one attempt succeeds as a whole: groups, and frozen file systems.
//!
//! ```text
//! record all as Creating -> freeze -> pause and take -> thaw -> mark each Ready, in the order of the volumes
//! ```
//!
//! The first Ready record commits the attempt, and a repeated call finishes it. Without one, a repeated call
//! deletes what exists and starts again with new ids.

use std::time::Duration;

use ballast_api::SnapshotId;
use ballast_api::rewind::MAX_PAUSE_MS;
use ballast_rpc::group_snapshot::Member;
use tonic::{Code, Status};

use super::cluster::{Cluster, no_volume};
use super::records::{Membership, SnapshotRecord, SnapshotState, check_present, volume_id};
use super::{freezing, snapshots};

/// Covers an election. A freeze is not repeated at once, because it delays the application for longer.
const ATTEMPTS: u32 = 5;

pub(super) struct Plan<'a> {
    /// Sorted. The caller holds their locks.
    pub(super) volumes: &'a [&'a str],
    pub(super) name: &'a str,
    pub(super) is_group: bool,
    pub(super) freeze: bool,
}

/// Leaves a Ready record on every volume.
pub(super) async fn take(cluster: &Cluster, plan: &Plan<'_>) -> Result<(), Status> {
    let mut records = records(cluster, plan).await?;
    if !records.iter().flatten().any(|record| record.taken().is_some()) {
        records = attempts(cluster, plan).await?.into_iter().map(Some).collect();
    }
    let first = records.iter().flatten().next().and_then(|record| record.group);
    let is_intact = |record: &SnapshotRecord| record.group == first && record.state != SnapshotState::Deleting;
    for (volume, record) in plan.volumes.iter().zip(records) {
        let record = record.filter(is_intact);
        let record = record.ok_or_else(|| Status::aborted(format!("snapshot {:?} is being deleted", plan.name)))?;
        if record.taken().is_none() {
            snapshots::finish(cluster, volume, plan.name, &record).await?;
        }
    }
    Ok(())
}

async fn records(cluster: &Cluster, plan: &Plan<'_>) -> Result<Vec<Option<SnapshotRecord>>, Status> {
    let mut records = Vec::new();
    for volume in plan.volumes {
        records.push(snapshots::find(cluster, volume, plan.name).await?);
    }
    Ok(records)
}

/// An error other than UNAVAILABLE or ABORTED means that nothing is left.
async fn attempts(cluster: &Cluster, plan: &Plan<'_>) -> Result<Vec<SnapshotRecord>, Status> {
    discard(cluster, plan).await?;
    let mut left = if plan.freeze { 1 } else { ATTEMPTS };
    loop {
        let status = match attempt(cluster, plan).await {
            Ok(records) => return Ok(records),
            Err(status) => status,
        };
        tracing::warn!(snapshot = plan.name, error = status.message(), "discarding a failed attempt");
        discard(cluster, plan).await?;
        left -= 1;
        if left == 0 || status.code() != Code::Unavailable {
            return Err(status);
        }
    }
}

async fn attempt(cluster: &Cluster, plan: &Plan<'_>) -> Result<Vec<SnapshotRecord>, Status> {
    let (mut volumes, mut members) = (Vec::new(), Vec::new());
    for name in plan.volumes {
        let volume = cluster.live(name).await?;
        check_present(&volume)?;
        let leader = cluster.leader(&volume).await?;
        let leader = leader.parse().map_err(|error| Status::unavailable(format!("volume {name}: {error}")))?;
        members.push(Member::new(volume_id(&volume)?, leader, SnapshotId::random(), plan.name.to_owned()));
        volumes.push(volume);
    }
    let group = plan.is_group.then(|| Membership { attempt: uuid::Uuid::new_v4(), size: members.len() });
    let mut records = Vec::new();
    for (volume, member) in plan.volumes.iter().zip(&members) {
        let new = SnapshotRecord { group, ..SnapshotRecord::creating(member.snapshot) };
        let record = snapshots::record(cluster, volume, plan.name, &new).await?;
        if record.id != new.id {
            return Err(Status::aborted(format!("snapshot {:?} is being created concurrently", plan.name)));
        }
        records.push(record);
    }
    let take = cluster.data_plane.take_group(&members);
    if plan.freeze {
        freezing::around(cluster, &volumes, take).await?
    } else {
        take.await?
    }
    for name in plan.volumes {
        check_present(&cluster.find(name).await?.ok_or_else(|| no_volume(name))?)?;
    }
    Ok(records)
}

async fn discard(cluster: &Cluster, plan: &Plan<'_>) -> Result<(), Status> {
    if records(cluster, plan).await?.iter().all(Option::is_none) {
        return Ok(());
    }
    // Once the pauses have lapsed, a delayed request cannot create a snapshot after its deletion.
    tokio::time::sleep(Duration::from_millis(MAX_PAUSE_MS.into())).await;
    for volume in plan.volumes {
        snapshots::discard(cluster, volume, plan.name).await?;
    }
    Ok(())
}
