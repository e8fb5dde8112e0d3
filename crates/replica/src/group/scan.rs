//! Reads all blocks of a replica, and repairs the damaged ones.

use std::sync::Arc;

use ballast_api::Lba;
use ballast_pool::{PoolError, Replica};
use futures_util::{StreamExt as _, stream};

use crate::transport::directory::Directory;
use crate::transport::link::Link;
use crate::transport::repair::{Secured, secure};

pub(super) const PARALLEL_REPAIRS: usize = 16;
/// A scan may read this many times as fast as a rebuild, so that it adds little to a move.
const RATE_FACTOR: u64 = 10;

/// The blocks that stayed unreadable.
#[derive(Clone, Debug, Default)]
pub(super) struct Unreadable {
    pub blocks: u64,
    /// The address and CRC of as many of them as a replica can list.
    pub listed: Vec<(Lba, u32)>,
    /// Those that a leaving replica may hold.
    pub missing: u64,
    /// The address and CRC of the first of those.
    pub first_missing: Option<(Lba, u32)>,
}

pub(super) struct Scan<'a> {
    pub store: &'a Replica,
    pub directory: &'a Directory,
    /// The pools of replicas that are to be deleted. They need not be members.
    pub leaving: &'a [Arc<Link>],
}

impl Scan<'_> {
    /// Checks the volume and its snapshots.
    pub(super) async fn all(&self) -> Result<Unreadable, PoolError> {
        let (mut scan, mut found) = (self.store.scan_blocks().await?, Unreadable::default());
        loop {
            let turn = self.directory.scans().acquire().await;
            let Some(step) = scan.step().await? else { return Ok(found) };
            drop(turn);
            self.check_each(step.suspects, &mut found).await?;
            let rate = self.store.pool().rebuild_rate().saturating_mul(RATE_FACTOR);
            self.directory.throttle().wait(step.bytes, rate).await;
        }
    }

    /// Checks these blocks, and adds the result to `found`.
    pub(super) async fn check_each(&self, blocks: Vec<(Lba, u32)>, found: &mut Unreadable) -> Result<(), PoolError> {
        let check =
            |(lba, crc)| async move { ((lba, crc), secure(self.store, self.directory, self.leaving, lba, crc).await) };
        let mut outcomes = stream::iter(blocks).map(check).buffered(PARALLEL_REPAIRS);
        while let Some((block, outcome)) = outcomes.next().await {
            let outcome = outcome?;
            if outcome == Secured::Readable {
                continue;
            }
            found.blocks += 1;
            if found.listed.len() < Replica::MAX_KNOWN_DAMAGE {
                found.listed.push(block);
            }
            if outcome == Secured::Missing {
                found.missing += 1;
                found.first_missing.get_or_insert(block);
            }
        }
        Ok(())
    }
}
