//! Repairs lost blocks with copies from outside the pools.
//!
//! A matching CRC alone does not identify a version of a block. So the caller names the snapshot that its copies are of,
//! and they replace only blocks that this snapshot shows.

use ballast_api::control::{RepairBlocksReply, RepairBlocksRequest};
use ballast_api::{BLOCK_SIZE, Lba, SnapshotId};
use ballast_pool::{PoolError, Replica};
use tonic::Status;

use super::snapshots;
use crate::group::member::Member;

/// The most blocks in one request.
const MAX_BLOCKS: usize = 256;

pub(super) async fn repair(member: &Member, request: &RepairBlocksRequest) -> Result<RepairBlocksReply, Status> {
    if request.lbas.len() > MAX_BLOCKS || request.payload.len() != request.lbas.len() * BLOCK_SIZE {
        return Err(Status::invalid_argument(format!("send at most {MAX_BLOCKS} blocks, with 4 KiB for each")));
    }
    let (store, id) = (member.store(), member.view().stored_id(snapshots::id(&request.snapshot)?));
    if store.snapshots().iter().all(|held| held.id != id) {
        return Err(Status::not_found("this replica does not have the snapshot"));
    }
    let mut reply = RepairBlocksReply::default();
    let result = match request.lbas.is_empty() {
        true => lost_in(store, id).await.map(|lost| reply.lost = lost),
        false => rewrite(store, id, request).await.map(|repaired| reply.repaired = repaired),
    };
    result.map(|()| reply).map_err(|error| match error {
        PoolError::OutOfRange { .. } => Status::invalid_argument(error.to_string()),
        _ => Status::unavailable(error.to_string()),
    })
}

async fn lost_in(store: &Replica, snapshot: SnapshotId) -> Result<Vec<u64>, PoolError> {
    let mut lost = Vec::new();
    for (lba, crc) in store.known_damage() {
        match store.damaged_views(lba, crc).await {
            Ok(views) if views.contains(&Some(snapshot)) => lost.push(lba.0),
            // Without its map entry, nothing shows that a copy is the right one.
            Ok(_) | Err(PoolError::BadMetadata { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    lost.dedup();
    Ok(lost)
}

async fn rewrite(store: &Replica, snapshot: SnapshotId, request: &RepairBlocksRequest) -> Result<u64, PoolError> {
    let mut repaired = Vec::new();
    for (lba, block) in request.lbas.iter().zip(request.payload.as_chunks::<BLOCK_SIZE>().0) {
        if store.repair_in_snapshot(snapshot, Lba(*lba), request.payload.slice_ref(block)).await? {
            repaired.push((Lba(*lba), crc32fast::hash(block)));
        }
    }
    store.flush_repairs().await?;
    // A full list is the only sign of further damage, so the member's next review must find it full.
    let is_full = store.known_damage().len() == Replica::MAX_KNOWN_DAMAGE;
    for &(lba, crc) in repaired.iter().filter(|_| !is_full) {
        if store.damaged_versions(lba, crc).await?.is_empty() {
            store.forget_damage(lba, crc);
        }
    }
    Ok(repaired.len() as u64)
}
