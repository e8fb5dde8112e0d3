//! Creates, grows and deletes volumes. The intent is recorded first, so that the next start
//! completes a change that a crash interrupted (see [`super::reconcile`]).
//!
//! ```text
//! create: record Creating -> CreateReplica on each pool -> FormGroup -> record Ready -> update the target
//! grow:   GrowVolume on the leader's pool -> record the size -> update the target
//! delete: record Deleting -> update the target -> DeleteReplica on each pool -> remove the record
//! ```
//! A creation that fails becomes a deletion.

use ballast_api::control::{CreateReplicaRequest, FormGroupRequest, PoolStatus, SnapshotRef, VolumeRef};
use ballast_api::{BLOCK_SIZE, Frontend, PoolId, ReplicaId, VolumeId};
use ballast_planner::witness;

use super::error::VolumeError;
use super::leader::Change;
use super::model::{Member, Phase, RepairState, Volume};
use super::placement::{Candidates, PlacementError};
use super::reconcile::PoolScan;
use super::{Cluster, ClusterError, Location};
use crate::backups::RestoreMarker;
use crate::names::VolumeName;

/// The default replica count, if there are enough pools.
pub(super) const DEFAULT_REPLICAS: usize = 3;
/// The maximum volume size in bytes. Its 512-byte sectors must fit the signed 64-bit offsets of
/// initiators, with a margin.
pub(super) const MAX_BYTES: u64 = 1 << 50;

/// A request for a new volume.
#[derive(Clone, Debug)]
pub(crate) struct NewVolume {
    pub(crate) name: VolumeName,
    /// The size, which is rounded up to whole blocks.
    pub(crate) bytes: u64,
    /// The replica count. `None` means 3, or the number of pools if that is smaller.
    pub(crate) replicas: Option<usize>,
}

impl Cluster {
    /// Creates a volume. Returns whether the target serves it already.
    pub(crate) async fn create_volume(&self, new: NewVolume, frontend: Frontend) -> Result<bool, VolumeError> {
        let _change = self.changes.lock().await;
        self.provision(self.plan_volume(new).await?, frontend).await
    }

    /// Fails unless no pool can have a volume of this name. The caller holds the change lock.
    pub(super) fn check_name_is_free(&self, name: &VolumeName) -> Result<(), VolumeError> {
        let name = name.clone();
        if let Some(known) = self.table.borrow().by_name(&name) {
            return Err(VolumeError::Exists { name, bytes: known.blocks.saturating_mul(BLOCK_SIZE as u64) });
        }
        match self.unidentified_pool() {
            Some(pool) => Err(PlacementError::NameInDoubt { pool: pool.to_owned(), name }.into()),
            None => Ok(()),
        }
    }

    /// Checks a new volume and chooses its pools. The caller holds the change lock.
    pub(super) async fn plan_volume(&self, new: NewVolume) -> Result<Volume, VolumeError> {
        self.check_name_is_free(&new.name)?;
        if new.bytes == 0 || new.bytes > MAX_BYTES {
            return Err(VolumeError::Size(new.bytes));
        }
        let replicas = new.replicas.unwrap_or_else(|| self.open_pools().count().clamp(1, DEFAULT_REPLICAS));
        let mut scans = self.scan().await;
        scans.retain(|(scan, _)| !self.table.borrow().is_draining(scan.pool));
        let members = choose_members(&scans, replicas)?;
        Ok(Volume {
            id: VolumeId::random(),
            name: new.name,
            blocks: new.bytes.div_ceil(BLOCK_SIZE as u64),
            members,
            phase: Phase::Creating,
            origin: None,
            repair: RepairState::default(),
        })
    }

    /// Records a planned volume and creates its replicas. On failure the volume is deleted again.
    pub(super) async fn provision(&self, volume: Volume, frontend: Frontend) -> Result<bool, VolumeError> {
        self.record_frontend(volume.id, frontend).await?;
        self.save(volume.clone()).await?;
        let pools: Vec<PoolId> = volume.members.iter().map(|member| member.pool).collect();
        if let Err(error) = self.complete(&volume, &pools).await {
            self.begin_deletion(volume.clone()).await?;
            self.delete_replicas(&volume).await?;
            return Err(match error {
                VolumeError::Rpc(source) => VolumeError::NotCreated { name: volume.name, source },
                other => other,
            });
        }
        Ok(self.push_volumes_or_retry().await)
    }

    /// Grows a volume. Returns whether the targets were updated already.
    pub(crate) async fn grow_volume(&self, name: &VolumeName, bytes: u64) -> Result<bool, VolumeError> {
        let _change = self.changes.lock().await;
        let volume = self.table.borrow().by_name(name).cloned();
        let volume = volume.ok_or_else(|| VolumeError::NotFound(name.clone()))?;
        if bytes > MAX_BYTES {
            return Err(VolumeError::Size(bytes));
        }
        let blocks = bytes.div_ceil(BLOCK_SIZE as u64);
        if blocks < volume.blocks {
            let bytes = volume.blocks.saturating_mul(BLOCK_SIZE as u64);
            return Err(VolumeError::Smaller { name: name.clone(), bytes });
        }
        self.send_to_leader(&volume, &Change::Grow(blocks)).await?;
        self.save(Volume { blocks, ..volume }).await?;
        Ok(self.push_volumes_or_retry().await)
    }

    /// Deletes a volume. Returns whether every replica is already deleted.
    pub(crate) async fn delete_volume(&self, name: &VolumeName) -> Result<bool, VolumeError> {
        let _change = self.changes.lock().await;
        let volume = self.table.borrow().by_name(name).cloned();
        self.delete(volume.ok_or_else(|| VolumeError::NotFound(name.clone()))?).await
    }

    /// The caller holds the change lock.
    pub(super) async fn delete(&self, mut volume: Volume) -> Result<bool, VolumeError> {
        let scans = self.scan().await;
        let responds = |member: &&Member| {
            matches!(self.locate(member.pool), Location::Gone) || scans.iter().any(|(scan, _)| scan.pool == member.pool)
        };
        let answered = volume.members.iter().filter(responds).count();
        if answered < volume.quorum() {
            return Err(VolumeError::TooFewToDelete { name: volume.name, answered, total: volume.members.len() });
        }
        // The record may lack a member that was just added, and never lists former ones. Either would
        // resurrect the volume, so the tombstone names every pool that may hold a replica.
        for pool in self.table().pools.values().map(|pool| pool.id) {
            let scan = scans.iter().map(|(scan, _)| scan).find(|scan| scan.pool == pool);
            let may_hold = scan.is_none_or(|scan| scan.replicas.iter().any(|replica| replica.volume == volume.id));
            if may_hold && volume.members.iter().all(|member| member.pool != pool) {
                volume.members.push(Member { replica: ReplicaId(0), pool });
            }
        }
        self.begin_deletion(volume.clone()).await?;
        // Update the target first, so that its sessions close cleanly instead of failing with
        // errors from pools that no longer have the volume.
        self.push_volumes_or_retry().await;
        Ok(self.delete_replicas(&volume).await?)
    }

    /// Creates the replicas on `missing`, forms the group, and records the volume as ready.
    pub(super) async fn complete(&self, volume: &Volume, missing: &[PoolId]) -> Result<(), VolumeError> {
        let members: Vec<_> = volume.members.iter().map(wire_member).collect();
        let create = volume.members.iter().filter(|member| missing.contains(&member.pool)).map(async |member| {
            let Location::Here(node) = self.locate(member.pool) else {
                return Err(VolumeError::UnknownPool(member.pool));
            };
            let request = CreateReplicaRequest {
                volume: volume.id.to_bytes(),
                name: volume.name.to_string(),
                blocks: volume.blocks,
                replica: member.replica.0,
                members: members.clone(),
                origin: volume.origin.map(|origin| SnapshotRef {
                    volume: origin.volume.to_bytes(),
                    snapshot: origin.snapshot.to_bytes(),
                }),
                ..CreateReplicaRequest::default()
            };
            Ok::<(), VolumeError>(node.rpc.create_replica(request).await?)
        });
        // Wait for every response, so that no request is in flight when a failed creation is
        // undone.
        futures_util::future::join_all(create).await.into_iter().collect::<Result<(), VolumeError>>()?;
        // The member that forms the group usually leads it, so vary that member between volumes.
        let first = usize::from(volume.id.as_bytes()[15]) % volume.replicas().count().max(1);
        if let Some(member) = volume.replicas().nth(first) {
            let Location::Here(node) = self.locate(member.pool) else {
                return Err(VolumeError::UnknownPool(member.pool));
            };
            node.rpc
                .form_group(FormGroupRequest { volume: volume.id.to_bytes(), members, ..Default::default() })
                .await?;
        }
        Ok(self.save(Volume { phase: Phase::Ready, ..volume.clone() }).await?)
    }

    async fn begin_deletion(&self, volume: Volume) -> Result<(), ClusterError> {
        self.save(Volume { phase: Phase::Deleting, ..volume }).await
    }

    /// Deletes the reachable replicas. Returns whether all replicas are deleted.
    async fn delete_replicas(&self, volume: &Volume) -> Result<bool, ClusterError> {
        let delete = volume.members.iter().map(async |member| {
            let deleted = self.delete_replica(volume.id, member.pool).await;
            if let Err(error) = &deleted {
                tracing::warn!(volume = %volume.name, %error, "cannot delete a replica; will retry");
            }
            deleted.is_ok()
        });
        let gone = futures_util::future::join_all(delete).await.into_iter().all(|gone| gone);
        // A removed pool may come back. Without the tombstone, it would resurrect the volume.
        let pool_removed = volume.members.iter().any(|member| matches!(self.locate(member.pool), Location::Gone));
        if !gone {
            self.retry_needed.notify_one();
        } else if !pool_removed {
            self.remove_record(volume.id).await?;
        }
        Ok(gone)
    }

    pub(super) async fn delete_replica(&self, volume: VolumeId, pool: PoolId) -> Result<(), VolumeError> {
        match self.locate(pool) {
            Location::Here(node) => {
                Ok(node.rpc.delete_replica(VolumeRef { volume: volume.to_bytes(), ..VolumeRef::default() }).await?)
            }
            Location::Gone => Ok(()),
            Location::Unknown => Err(VolumeError::UnknownPool(pool)),
        }
    }

    /// Removes the tombstones whose replicas are all deleted.
    pub(super) async fn remove_tombstones(&self) -> Result<(), ClusterError> {
        let deleting = |volume: &&Volume| volume.phase == Phase::Deleting;
        if !self.table.borrow().volumes.values().any(|volume| deleting(&volume)) {
            return Ok(());
        }
        let scans: Vec<_> = self.scan().await.into_iter().map(|(scan, _)| scan).collect();
        let plan = super::reconcile::reconcile(&self.table.borrow(), &scans);
        let gone = |id: &VolumeId| self.table.borrow().volumes.get(id).is_some_and(|volume| deleting(&volume));
        for id in plan.removed.into_iter().filter(gone) {
            self.remove_record(id).await?;
        }
        Ok(())
    }

    pub(super) async fn remove_record(&self, id: VolumeId) -> Result<(), ClusterError> {
        self.registry.remove_volume(id).await?;
        self.table.send_modify(|table| {
            if let Some(volume) = table.volumes.remove(&id) {
                // The records of absent hosts stay, and keep those out of a new volume with this name.
                self.host_records(&volume.name).tidy();
            }
        });
        if let Err(error) = self.change_marker(id, RestoreMarker::clear).await {
            tracing::debug!(volume = %id, %error, "cannot remove the restore marker of a deleted volume");
        }
        if let Err(error) = self.record_revert(id, None).await {
            tracing::debug!(volume = %id, %error, "cannot remove the revert record of a deleted volume");
        }
        if let Err(error) = self.record_frontend(id, Frontend::default()).await {
            tracing::debug!(volume = %id, %error, "cannot remove the protocol record of a deleted volume");
        }
        if let Err(error) = self.record_standby(id, None).await {
            tracing::debug!(volume = %id, %error, "cannot remove the standby record of a deleted volume");
        }
        if let Err(error) = self.record_search(id, None).await {
            tracing::debug!(volume = %id, %error, "cannot remove the search record of a deleted volume");
        }
        Ok(())
    }
}

/// The members of a new volume. Two replicas get a witness if a pool is left over.
pub(super) fn choose_members(scans: &[(PoolScan, PoolStatus)], replicas: usize) -> Result<Vec<Member>, PlacementError> {
    let supports_witness = scans.iter().all(|(_, status)| status.protocol >= ballast_api::protocol::WITNESS);
    let candidates = Candidates::new(scans);
    let mut members = candidates.place(replicas)?;
    if replicas == witness::REPLICAS && supports_witness {
        members.extend(candidates.place_witness(replicas));
    }
    Ok(members)
}

pub(super) fn wire_member(member: &Member) -> ballast_api::control::Member {
    ballast_api::control::Member { replica: member.replica.0, pool: member.pool.to_bytes() }
}
