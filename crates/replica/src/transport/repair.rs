//! Read repair: replaces a corrupt block with a good copy from another replica.
//!
//! ```text
//! checksum mismatch or device read error
//!   -> ReadCopy on each other pool, until one has a block with the expected checksum
//!   -> the pool overwrites the corrupt block -> the read is retried
//! ```
//! The local checksum identifies the right copy. How much the other replicas have applied does not
//! matter, and the block may be one that only a snapshot or the log still holds.
//!
//! Repair covers reads by initiators, data sent to lagging followers, and blocks that a scrub finds
//! on leaders and followers. One bad block must stop neither a rebuild nor its source.

use std::future::Future;
use std::sync::Arc;

use ballast_api::replica::CopyRequest;
use ballast_api::replica::replica_client::ReplicaClient;
use ballast_api::{BLOCK_SIZE, BlockCount, Lba};
use ballast_pool::{BlockData, PoolError, Replica};
use bytes::Bytes;

use super::directory::Directory;
use super::link::Link;
use crate::model::settings::COMMIT_DELAY;

/// Runs `read`, and retries it after each repaired block. Fails if a block cannot be repaired.
pub(crate) async fn with_repair<T, F>(
    store: &Replica,
    directory: &Directory,
    mut read: impl FnMut() -> F,
) -> Result<T, PoolError>
where
    F: Future<Output = Result<T, PoolError>>,
{
    let mut last = None;
    loop {
        match read().await {
            Err(damage @ PoolError::Corrupt { lba, expected, .. }) if last != Some((lba, expected)) => {
                if !repair(store, directory, Lba(lba), expected).await? {
                    return Err(damage);
                }
                last = Some((lba, expected));
            }
            result => return result,
        }
    }
}

/// Reads blocks of which some may be damaged here. An error when one of them is damaged everywhere.
pub(crate) async fn read_blocks(
    store: &Replica,
    directory: &Directory,
    lba: Lba,
    count: BlockCount,
) -> Result<BlockData, PoolError> {
    // Always all at once: a write that comes between must be seen as a whole, or not at all.
    let read = || with_repair(store, directory, || store.read(lba, count));
    match read().await {
        Err(PoolError::Io { .. }) => {
            // The device does not say which of them it cannot read.
            for lba in (lba.0..lba.0 + count.0).map(Lba) {
                if store.read(lba, BlockCount(1)).await.is_err() {
                    repair(store, directory, lba, store.checksum(lba).await?).await?;
                }
            }
            read().await
        }
        result => result,
    }
}

/// Repairs the block that should have checksum `crc`. Returns `false` if no replica has a copy.
pub(crate) async fn repair(store: &Replica, directory: &Directory, lba: Lba, crc: u32) -> Result<bool, PoolError> {
    let (volume, others) = (store.volume(), directory.links());
    let mut copy = from_others(store, &others, lba, crc).await;
    if copy.is_none() {
        // What was written a moment ago the others have in their logs, perhaps not on the medium yet.
        tokio::time::sleep(2 * COMMIT_DELAY).await;
        copy = from_others(store, &others, lba, crc).await;
    }
    let Some((payload, from)) = copy else {
        tracing::error!(%volume, lba = lba.0, "cannot repair a corrupt block: no reachable replica has a good copy");
        return Ok(false);
    };
    // Otherwise it was overwritten meanwhile, and the new one is elsewhere.
    if store.mend(lba, payload).await? {
        tracing::warn!(%volume, lba = lba.0, from, "corrupt block repaired from another replica");
    }
    Ok(true)
}

/// The block with this checksum, and who had it. Pools without a replica of the volume say so at once.
async fn from_others(store: &Replica, others: &[Arc<Link>], lba: Lba, crc: u32) -> Option<(Bytes, String)> {
    for link in others {
        let Ok(channel) = link.bulk_channel().await else { continue };
        let request = CopyRequest { volume: store.volume().to_bytes(), lba: lba.0, blocks: 1, crc: Some(crc) };
        let mut client = ReplicaClient::new(channel).max_decoding_message_size(ballast_rpc::MAX_MESSAGE);
        let Ok(copy) = client.read_copy(request).await else { continue };
        let payload = copy.into_inner().payload;
        if payload.len() == BLOCK_SIZE && crc32fast::hash(&payload) == crc {
            return Some((payload, link.endpoint().to_string()));
        }
    }
    None
}
