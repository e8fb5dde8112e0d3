//! Snapshots of several volumes at one instant.
//!
//! ```text
//! record the ids as pending -> take the snapshots -> remove the record
//! ```
//! A pending snapshot is never listed. After a failure or a crash it is deleted, so a group is visible
//! either whole or not at all.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ballast_api::SnapshotId;
use ballast_api::control::PoolStatus;
use ballast_api::control::snapshot_request::Action;
use ballast_api::rewind::MAX_GROUP_MEMBERS;
use ballast_rpc::Endpoint;
use ballast_rpc::group_snapshot::{self, Error, Member};
use tokio::time::Instant;
use tonic::Code;

use super::error::{SnapshotError, VolumeError};
use super::leader::{Change, leader_of};
use super::reconcile::PoolScan;
use super::{Cluster, Location};
use crate::delay::doubled;
use crate::intents::{self, PendingSnapshot, now_s};
use crate::names::VolumeName;

/// No attempt starts after this time, which covers the restart of a pool and an election.
const RETRY_FOR: Duration = Duration::from_secs(30);
/// Every attempt may pause the volumes, so the delay between attempts doubles.
const FIRST_DELAY: Duration = Duration::from_millis(50);
const MAX_DELAY: Duration = Duration::from_secs(2);
/// A request that has failed may still take effect, so its snapshot is looked for this long.
const WATCH_SECONDS: u64 = 60;
const SWEEP_INTERVAL: Duration = Duration::from_secs(3);

fn is_transient(error: &VolumeError) -> bool {
    match error {
        VolumeError::Snapshot(SnapshotError::Group { code, .. }) => {
            !matches!(code, Code::InvalidArgument | Code::Unimplemented | Code::ResourceExhausted)
        }
        other => matches!(other, VolumeError::NoLeader { .. }),
    }
}

/// Deletes the snapshots that failed or interrupted groups have left.
pub(super) async fn sweep_loop(cluster: Arc<Cluster>) {
    loop {
        while !cluster.pending_snapshots().unwrap_or_default().is_empty() {
            tokio::time::sleep(SWEEP_INTERVAL).await;
            let _change = cluster.changes.lock().await;
            if let Err(error) = cluster.sweep(&cluster.scan().await).await {
                tracing::warn!(%error, "cannot clean up after a group snapshot");
            }
        }
        cluster.sweep_needed.notified().await;
    }
}

impl Cluster {
    /// Takes a snapshot called `name` of each volume. Returns their time in milliseconds since 1970.
    pub(crate) async fn take_group(&self, volumes: &[VolumeName], name: &str) -> Result<u64, VolumeError> {
        let distinct = volumes.iter().collect::<BTreeSet<_>>().len();
        if distinct != volumes.len() || !(1..=MAX_GROUP_MEMBERS).contains(&distinct) {
            return Err(SnapshotError::GroupMembers.into());
        }
        let (deadline, mut delay) = (Instant::now() + RETRY_FOR, FIRST_DELAY);
        loop {
            // The lock is released between attempts, because a restarted pool needs it to rejoin.
            match self.attempt_group(volumes, name).await {
                Err(error) if is_transient(&error) && Instant::now() + delay < deadline => {
                    tracing::info!(%error, "retrying a group snapshot");
                }
                result => return result,
            }
            tokio::time::sleep(delay).await;
            delay = doubled(delay, 1, MAX_DELAY);
        }
    }

    async fn attempt_group(&self, volumes: &[VolumeName], name: &str) -> Result<u64, VolumeError> {
        let _change = self.changes.lock().await;
        let scans = self.scan().await;
        // This frees the name after a failed attempt.
        let earlier = self.sweep(&scans).await?;
        let members = volumes.iter().map(|volume| self.group_member(volume, name, &scans, &earlier));
        let members = members.collect::<Result<Vec<_>, _>>()?;
        for volume in volumes {
            if self.is_marked_in_log(&self.ready_volume(volume)?).await {
                return Err(SnapshotError::Restoring(volume.clone()).into());
            }
        }
        let requested_s = now_s();
        let new = members.iter().map(|one| PendingSnapshot { volume: one.volume, snapshot: one.snapshot, requested_s });
        let pending = earlier.iter().copied().chain(new).collect();
        self.record_pending(pending).await?;
        let result = match group_snapshot::take(&members).await {
            Ok(taken_ms) => self.record_pending(earlier).await.map(|()| taken_ms),
            Err(Error::Member { volume, status }) => {
                let at = members.iter().position(|member| member.volume == volume).unwrap_or(0);
                let (code, reason) = (status.code(), status.message().to_owned());
                Err(SnapshotError::Group { volume: volumes[at].clone(), code, reason })
            }
            Err(_) => Err(SnapshotError::GroupMembers),
        };
        Ok(result.inspect_err(|_| self.sweep_needed.notify_one())?)
    }

    fn group_member(
        &self,
        volume: &VolumeName,
        name: &str,
        scans: &[(PoolScan, PoolStatus)],
        pending: &[PendingSnapshot],
    ) -> Result<Member, VolumeError> {
        let record = self.ready_volume(volume)?;
        self.check_new_snapshot(&record, name)?;
        let id = record.id;
        if self.is_reverting(id) {
            return Err(SnapshotError::Reverting(volume.clone()).into());
        }
        let leader = leader_of(&record, scans);
        let Some((Location::Here(node), leader)) = leader.map(|(pool, leader)| (self.locate(pool), leader)) else {
            return Err(VolumeError::NoLeader { name: volume.clone() });
        };
        if leader.snapshots.iter().any(|snapshot| snapshot.name == name && !pending.iter().any(|one| one.is(snapshot)))
        {
            return Err(SnapshotError::Exists { volume: volume.clone(), name: name.to_owned() }.into());
        }
        Ok(Member::new(id, Endpoint::Unix(self.dir.socket(&node.name)), SnapshotId::random(), name.to_owned()))
    }

    /// Deletes the pending snapshots that exist, and returns those that stay on record. The caller holds the
    /// change lock.
    pub(super) async fn sweep(&self, scans: &[(PoolScan, PoolStatus)]) -> Result<Vec<PendingSnapshot>, SnapshotError> {
        let (pending, mut kept) = (self.pending_snapshots()?, Vec::new());
        for one in &pending {
            let Some(volume) = self.table.borrow().volumes.get(&one.volume).cloned() else { continue };
            let leader = leader_of(&volume, scans);
            match leader.map(|(_, leader)| leader.snapshots.iter().any(|snapshot| one.is(snapshot))) {
                Some(false) if now_s().abs_diff(one.requested_s) > WATCH_SECONDS => continue,
                Some(true) => {
                    let change = Change::Snapshot { action: Action::Delete, id: one.snapshot, name: String::new() };
                    if let Err(error) = self.send_to_leader(&volume, &change).await {
                        tracing::warn!(volume = %volume.name, %error, "cannot delete a pending snapshot; will retry");
                    }
                }
                Some(false) | None => {}
            }
            kept.push(*one);
        }
        if kept != pending {
            self.record_pending(kept.clone()).await?;
        }
        Ok(kept)
    }

    pub(super) fn pending_snapshots(&self) -> Result<Vec<PendingSnapshot>, SnapshotError> {
        Ok(intents::pending_snapshots(&self.dir).read().map_err(SnapshotError::Intent)?.unwrap_or_default())
    }

    pub(super) async fn record_pending(&self, pending: Vec<PendingSnapshot>) -> Result<(), SnapshotError> {
        let content = Some(pending).filter(|pending| !pending.is_empty());
        intents::pending_snapshots(&self.dir).write(content).await.map_err(SnapshotError::Intent)
    }
}
