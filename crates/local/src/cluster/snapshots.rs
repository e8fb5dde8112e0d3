//! Snapshots, rollbacks and clones.
//!
//! The volume's Raft group stores its snapshots; the registry has no record of them. A clone's
//! initial replicas are on the pools of its origin, where they share its blocks.

use std::time::Duration;

use ballast_api::control::snapshot_request::Action;
use ballast_api::control::{ReplicaStatus, SnapshotStatus, SnapshotUsageReply, VolumeRef};
use ballast_api::standby::is_internal;
use ballast_api::{BLOCK_SIZE, Frontend, ReplicaId, ReplicaRole, SnapshotId, VolumeId};

use super::error::{RepairError, SnapshotError, VolumeError};
use super::leader::{Change, leader_of};
use super::model::MAX_REPLICAS;
use super::model::{Member, Origin, Phase, RepairState, Volume};
use super::{Cluster, Location};
use crate::backups::is_standby;
use crate::names::VolumeName;
use crate::report::SnapshotReport;

/// How long to wait for followers to apply a new snapshot, which arrives with the leader's next
/// message.
const FOLLOWER_TIMEOUT: Duration = Duration::from_secs(10);

/// The snapshots of a volume, oldest first.
pub(crate) struct Snapshots {
    pub(super) volume: Volume,
    pub(super) list: Vec<SnapshotStatus>,
    /// Whether the volume has a rewind window.
    pub(super) has_window: bool,
}

impl Snapshots {
    pub(super) fn find(&self, name: &str) -> Result<(usize, SnapshotId), SnapshotError> {
        let at = self.list.iter().position(|snapshot| snapshot.name == name);
        let found = at.and_then(|at| Some((at, SnapshotId::from_slice(&self.list[at].snapshot).ok()?)));
        found.ok_or_else(|| SnapshotError::NotFound { volume: self.volume.name.clone(), name: name.to_owned() })
    }

    fn reports(&self, usage: Option<&SnapshotUsageReply>) -> Vec<SnapshotReport> {
        let unique = |id: &[u8]| {
            let usage = usage?.snapshots.iter().find(|usage| usage.snapshot.as_ref() == id);
            usage.map(|usage| usage.unique_bytes)
        };
        let bytes = |blocks: u64| blocks.saturating_mul(BLOCK_SIZE as u64);
        let report = |snapshot: &SnapshotStatus| SnapshotReport {
            name: snapshot.name.clone(),
            id: SnapshotId::from_slice(&snapshot.snapshot).map(|id| id.to_string()).unwrap_or_default(),
            taken_ms: snapshot.taken_ms,
            size_bytes: bytes(snapshot.blocks),
            mapped_bytes: bytes(snapshot.mapped_blocks),
            unique_bytes: unique(&snapshot.snapshot),
        };
        self.list.iter().map(report).collect()
    }
}

fn replica_of(replicas: &[ReplicaStatus], volume: VolumeId) -> Option<&ReplicaStatus> {
    replicas.iter().find(|replica| replica.volume.as_ref() == volume.as_bytes())
}

impl Cluster {
    pub(super) fn ready_volume(&self, name: &VolumeName) -> Result<Volume, VolumeError> {
        let volume = self.table.borrow().by_name(name).cloned();
        volume.ok_or_else(|| VolumeError::NotFound(name.clone()))
    }

    /// The snapshots that the volume's leader reports, without internal ones and those of incomplete groups.
    pub(crate) async fn snapshots(&self, name: &VolumeName) -> Result<Snapshots, VolumeError> {
        let volume = self.ready_volume(name)?;
        let scans = self.scan().await;
        let leader = leader_of(&volume, &scans);
        let (_, leader) = leader.ok_or_else(|| VolumeError::NoLeader { name: name.clone() })?;
        let (mut list, pending) = (leader.snapshots.clone(), self.pending_snapshots()?);
        list.retain(|snapshot| !is_internal(&snapshot.name) && !pending.iter().any(|one| one.is(snapshot)));
        Ok(Snapshots { volume, list, has_window: leader.rewind.is_some() })
    }

    /// Reports a volume's snapshots, with the space that each holds exclusively.
    pub(crate) async fn list_snapshots(&self, name: &VolumeName) -> Result<Vec<SnapshotReport>, VolumeError> {
        let known = self.snapshots(name).await?;
        let mut usage = None;
        for member in known.volume.replicas() {
            let Location::Here(node) = self.locate(member.pool) else { continue };
            let volume =
                VolumeRef { volume: known.volume.id.to_bytes(), pool: member.pool.to_bytes(), ..VolumeRef::default() };
            // All replicas have the same snapshots, but a lagging replica may lack the newest.
            if let Ok(found) = node.rpc.snapshot_usage(volume).await {
                let is_complete =
                    known.list.iter().all(|one| found.snapshots.iter().any(|usage| usage.snapshot == one.snapshot));
                usage = Some(found);
                if is_complete {
                    break;
                }
            }
        }
        Ok(known.reports(usage.as_ref()))
    }

    /// Refuses a reserved name, and a volume that is still being filled.
    pub(super) fn check_new_snapshot(&self, volume: &Volume, name: &str) -> Result<(), SnapshotError> {
        self.refuse_standby(volume)?;
        if self.is_restoring(volume.id) {
            return Err(SnapshotError::Restoring(volume.name.clone()));
        }
        if is_internal(name) { Err(SnapshotError::Reserved(name.to_owned())) } else { Ok(()) }
    }

    /// Takes a snapshot through the volume's leader.
    pub(crate) async fn take_snapshot(&self, volume: &VolumeName, name: String) -> Result<(), VolumeError> {
        let _change = self.changes.lock().await;
        let known = self.snapshots(volume).await?;
        self.check_new_snapshot(&known.volume, &name)?;
        match self.revert_intent(known.volume.id)? {
            Some(revert) if revert.before != name => return Err(SnapshotError::Reverting(volume.clone()).into()),
            None if self.is_marked_in_log(&known.volume).await => {
                return Err(SnapshotError::Restoring(volume.clone()).into());
            }
            _ => {}
        }
        if known.find(&name).is_ok() {
            return Err(SnapshotError::Exists { volume: volume.clone(), name }.into());
        }
        let change = Change::Snapshot { action: Action::Take, id: SnapshotId::random(), name };
        self.send_to_leader(&known.volume, &change).await
    }

    /// Deletes a snapshot. Returns its clones, which keep their data.
    pub(crate) async fn delete_snapshot(
        &self,
        volume: &VolumeName,
        name: &str,
    ) -> Result<Vec<VolumeName>, VolumeError> {
        let _change = self.changes.lock().await;
        let known = self.snapshots(volume).await?;
        let (_, id) = known.find(name)?;
        if self.revert_intent(known.volume.id)?.is_some_and(|revert| revert.needs(name)) {
            return Err(SnapshotError::Reverting(volume.clone()).into());
        }
        let change = Change::Snapshot { action: Action::Delete, id, name: String::new() };
        self.send_to_leader(&known.volume, &change).await?;
        let table = self.table.borrow();
        let clones = table.live().filter(|volume| volume.origin.is_some_and(|origin| origin.snapshot == id));
        Ok(clones.map(|clone| clone.name.clone()).collect())
    }

    /// Reverts a volume to a snapshot. Logins are refused during the rollback.
    pub(crate) async fn rollback(
        &self,
        volume: &VolumeName,
        name: &str,
        delete_newer: bool,
    ) -> Result<(), VolumeError> {
        let change = self.changes.lock().await;
        let known = self.snapshots(volume).await?;
        self.refuse_standby(&known.volume)?;
        let (at, id) = known.find(name)?;
        if self.is_reverting(known.volume.id) {
            return Err(SnapshotError::Reverting(volume.clone()).into());
        }
        let newer: Vec<String> = known.list[at + 1..].iter().map(|snapshot| snapshot.name.clone()).collect();
        if !newer.is_empty() && !delete_newer {
            return Err(SnapshotError::Newer { name: name.to_owned(), newer }.into());
        }
        let closed = self.close(known.volume.id).ok_or_else(|| SnapshotError::RollbackInProgress(volume.clone()))?;
        let unused = self.shut_out_hosts(&known.volume).await;
        // A rollback may take long and conflicts with no other change, so it runs without the lock.
        drop(change);
        let change = Change::Snapshot { action: Action::Rollback, id, name: String::new() };
        let done = match unused {
            Ok(()) => self.send_to_leader(&known.volume, &change).await,
            Err(used) => Err(used),
        };
        let _change = self.changes.lock().await;
        drop(closed);
        self.push_volumes_or_retry().await;
        done
    }

    /// Pushes the volume table, in which the caller has closed the volume, and fails if it has
    /// sessions.
    pub(super) async fn ensure_unused(&self, volume: &Volume) -> Result<(), VolumeError> {
        let is_withheld = is_standby(&self.dir, volume.id) || self.revert_intent(volume.id)?.is_some();
        if is_withheld || self.served_frontend(volume.id)?.is_none() {
            // No target has it.
            return Ok(());
        }
        let name = || volume.name.clone();
        if !self.push_volumes_or_retry().await {
            return Err(SnapshotError::SessionsUnknown(name()).into());
        }
        match self.sessions(volume.id).await {
            Some(0) => Ok(()),
            Some(sessions) => Err(SnapshotError::InUse { volume: name(), sessions }.into()),
            None => Err(SnapshotError::SessionsUnknown(name()).into()),
        }
    }

    /// Creates a clone of a snapshot, with its source's protocol. Returns whether the target serves it already.
    pub(crate) async fn clone_volume(
        &self,
        source: &VolumeName,
        snapshot: &str,
        name: VolumeName,
        replicas: Option<usize>,
    ) -> Result<bool, VolumeError> {
        let _change = self.changes.lock().await;
        self.check_name_is_free(&name)?;
        if let Some(wanted) = replicas {
            if !(1..=MAX_REPLICAS).contains(&wanted) {
                return Err(RepairError::Count(wanted).into());
            }
            let pools = self.open_pools().count();
            if wanted > pools {
                return Err(RepairError::TooFewPools { volume: name, wanted, pools }.into());
            }
        }
        let known = self.snapshots(source).await?;
        let (_, id) = known.find(snapshot)?;
        let frontend = self.frontend(known.volume.id)?;
        self.create_clone(&known.volume, id, VolumeId::random(), name, frontend, replicas).await
    }

    /// The caller holds the change lock, and has checked that the name is free.
    pub(super) async fn create_clone(
        &self,
        source: &Volume,
        snapshot: SnapshotId,
        id: VolumeId,
        name: VolumeName,
        frontend: Frontend,
        replicas: Option<usize>,
    ) -> Result<bool, VolumeError> {
        let (mut holders, blocks) = self.find_holders(source, snapshot).await?;
        if let Some(count) = replicas {
            holders.truncate(count);
        }
        // Repair adds the replicas that cannot start as clones.
        let wanted = replicas.or(source.repair.wanted).unwrap_or(source.replicas().count());
        let members = holders.iter().zip(1..);
        let volume = Volume {
            id,
            name,
            blocks,
            members: members
                .map(|(member, replica)| Member { replica: ReplicaId(replica), pool: member.pool })
                .collect(),
            phase: Phase::Creating,
            origin: Some(Origin { volume: source.id, snapshot }),
            repair: RepairState { wanted: (wanted != holders.len()).then_some(wanted), ..RepairState::default() },
        };
        let created = self.provision(volume, frontend).await;
        // A clone with two replicas needs its witness.
        self.repairs.notify_one();
        created
    }

    /// The members that have the snapshot, at least one, and its size in blocks. Waits a while for running
    /// members that lack it.
    async fn find_holders(&self, volume: &Volume, id: SnapshotId) -> Result<(Vec<Member>, u64), VolumeError> {
        let deadline = tokio::time::Instant::now() + FOLLOWER_TIMEOUT;
        loop {
            let scans = self.scan().await;
            let running = volume.replicas().filter_map(|member| {
                let (_, pool) = scans.iter().find(|(scan, _)| scan.pool == member.pool)?;
                Some((
                    *member,
                    replica_of(&pool.replicas, volume.id)
                        .filter(|replica| !matches!(replica.role(), ReplicaRole::Failed | ReplicaRole::Forked))?,
                ))
            });
            // A replica that is being rebuilt lists a snapshot without a size until it has received that.
            let is_held = |held: &SnapshotStatus| held.snapshot.as_ref() == id.as_bytes() && held.blocks > 0;
            let (mut holders, others): (Vec<_>, Vec<_>) =
                running.partition(|(_, replica)| replica.snapshots.iter().any(is_held));
            if others.is_empty() || tokio::time::Instant::now() >= deadline {
                // A clone with fewer replicas takes the first ones.
                let table = self.table();
                holders.sort_by_key(|(member, replica)| (replica.damaged_blocks, table.is_draining(member.pool)));
                let mut held = holders.iter().flat_map(|(_, replica)| &replica.snapshots);
                let Some(snapshot) = held.find(|held| is_held(held)) else {
                    return Err(SnapshotError::Unavailable(volume.name.clone()).into());
                };
                return Ok((holders.iter().map(|(member, _)| *member).collect(), snapshot.blocks));
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }
}
