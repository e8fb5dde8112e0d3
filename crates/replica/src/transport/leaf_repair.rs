//! Repairs a damaged map leaf with the blocks that another replica shows in the same snapshot or at the same log index.

use std::time::Duration;

use ballast_api::replica::map_repair_client::MapRepairClient;
use ballast_api::replica::{LeafReply, LeafRequest};
use ballast_api::{BLOCK_SIZE, Lba};
use ballast_pool::internal::{FilledLeaf, LeafCopy, LeafGap};
use ballast_pool::{PoolError, Replica};
use futures_util::stream::{FuturesUnordered, StreamExt as _};

use super::directory::Directory;
use super::link::Link;
use super::repair::fetch_timeout;
use crate::model::settings::COMMIT_DELAY;

/// The blocks of a leaf.
const BLOCKS: usize = 512;
/// A replica that responds may need a moment to apply the entries that this one has.
const ATTEMPTS: u32 = 4;
/// How long this replica may take to apply the entries that the other one has.
const APPLY_WAIT: Duration = Duration::from_secs(2);

/// Repairs the versions of this block's leaf. Returns whether all are intact now.
pub(crate) async fn repair_leaf(store: &Replica, directory: &Directory, lba: Lba) -> Result<bool, PoolError> {
    let others = directory.data_members();
    if others.is_empty() {
        return Ok(!store.has_lost_leaves() && store.damaged_leaf(lba).await?.1.is_empty());
    }
    let mut last = FilledLeaf::default();
    'gaps: for gap in store.leaf_gaps(lba).await? {
        for attempt in 0..ATTEMPTS {
            if attempt > 0 {
                tokio::time::sleep(COMMIT_DELAY * 4_u32.pow(attempt)).await;
            }
            let mut fetches: FuturesUnordered<_> = others.iter().map(|link| fetch(store, link, lba, &gap)).collect();
            let mut has_copy = false;
            while let Some(response) = fetches.next().await {
                let Some(copy) = response else { continue };
                has_copy = true;
                if gap.snapshot.is_none() {
                    await_applied(store, copy.applied).await;
                }
                if store.fill_leaf(gap.clone(), copy, &mut last).await? {
                    tracing::warn!(volume = %store.volume(), lba = lba.0, "damaged map leaf repaired from another replica");
                    continue 'gaps;
                }
            }
            if !has_copy {
                break;
            }
        }
    }
    // A leaf that a clone inherits has no gap of its own.
    Ok(store.leaf_gaps(lba).await?.is_empty() && store.damaged_leaf(lba).await?.1.is_empty())
}

async fn await_applied(store: &Replica, index: u64) {
    let applied = async {
        while store.applied().is_none_or(|mark| mark.index < index) {
            tokio::time::sleep(COMMIT_DELAY).await;
        }
    };
    _ = tokio::time::timeout(APPLY_WAIT, applied).await;
}

async fn fetch(store: &Replica, link: &Link, lba: Lba, gap: &LeafGap) -> Option<LeafCopy> {
    let mut request = LeafRequest::default();
    (request.volume, request.lba) = (store.volume().to_bytes(), lba.0);
    request.snapshot = gap.snapshot.map(|id| id.to_bytes()).unwrap_or_default();
    let call = async { MapRepairClient::new(link.bulk_channel().await.ok()?).read_leaf(request).await.ok() };
    from_wire(&tokio::time::timeout(fetch_timeout(link), call).await.ok()??.into_inner())
}

pub(crate) fn to_wire(copy: &LeafCopy) -> LeafReply {
    let mut reply = LeafReply::default();
    reply.applied = copy.applied;
    reply.mapped = (0..).zip(&copy.blocks).filter(|(_, block)| block.is_some()).map(|(at, _)| at).collect();
    reply.payload = Vec::from_iter(copy.blocks.iter().flatten().map(|block| &block[..])).concat().into();
    reply.crc = checksum(&reply);
    reply
}

/// `None` unless it has arrived intact.
fn from_wire(reply: &LeafReply) -> Option<LeafCopy> {
    if reply.payload.len() != reply.mapped.len() * BLOCK_SIZE || reply.crc != checksum(reply) {
        return None;
    }
    let mut blocks = vec![None; BLOCKS];
    for (at, block) in reply.mapped.iter().zip(reply.payload.as_chunks::<BLOCK_SIZE>().0) {
        *blocks.get_mut(*at as usize)? = Some(reply.payload.slice_ref(block));
    }
    Some(LeafCopy { applied: reply.applied, blocks })
}

fn checksum(reply: &LeafReply) -> u32 {
    let mut crc = crc32fast::Hasher::new();
    crc.update(&reply.applied.to_le_bytes());
    reply.mapped.iter().for_each(|at| crc.update(&at.to_le_bytes()));
    crc.update(&reply.payload);
    crc.finalize()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_arrives_intact_or_not_at_all() {
        let mut blocks = vec![None; BLOCKS];
        (blocks[3], blocks[511]) = (Some(vec![3; BLOCK_SIZE].into()), Some(vec![9; BLOCK_SIZE].into()));
        let sent = to_wire(&LeafCopy { applied: 7, blocks: blocks.clone() });
        assert!(from_wire(&sent).is_some_and(|copy| copy.applied == 7 && copy.blocks == blocks));
        let changes: [fn(&mut LeafReply); 4] = [
            |reply| reply.applied += 1,
            |reply| reply.mapped[0] += 1,
            |reply| reply.payload = reply.payload.slice(BLOCK_SIZE..),
            |reply| {
                reply.mapped[1] = 512;
                reply.crc = checksum(reply);
            },
        ];
        for change in changes {
            let mut reply = sent.clone();
            change(&mut reply);
            assert!(from_wire(&reply).is_none());
        }
    }
}
