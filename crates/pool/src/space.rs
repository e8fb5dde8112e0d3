//! When a pool refuses what is new, so that it never runs into a wall: metadata, and the threshold for new writes.
//!
//! *Metadata.* A checkpoint must always fit into the metadata region. The store says how much it holds and how much it may
//! hold (`meta::MetaRoom`); what the next checkpoint adds is counted here, as an upper bound. Well below the limit new
//! writes are refused, so that what is in the log of a leader still finds room here; a replica that refuses that never gets to the
//! entries behind it, which may be those that make room. At the limit that is refused too, and new replicas. Above it by a *step*, so
//! are appends with data, although they may have been admitted: better one replica that stops than a pool that does. Whatever makes
//! room is never refused; it may wait for a checkpoint. Checkpoints make room themselves, a piece at a time (`versions.rs`, `reclaim.rs`).
//! Where they would fall behind, writes wait for them: nobody is refused for what the next checkpoint would have cleared.
//!
//! *Threshold.* [`OpenOptions::read_only_percent`](crate::OpenOptions::read_only_percent) of the blocks, without those that
//! logs only keep for followers. It concerns only writes that are in no log yet. It ends by itself, one percent below.

use std::time::Duration;

use crate::error::{PoolError, Result};
use crate::meta::MetaRoom;
use crate::state::Core;
use crate::types::{LogOp, LogRecord, SpaceLimit};

/// Larger headers are refused like data when metadata is short.
const SMALL_HEADER: usize = 4096;
/// What the log of a replica takes at least, once it has one.
const REPLICA: u64 = 1024;

/// So many points below the threshold somebody should know.
const EARLY: u8 = 10;

/// How long a checkpoint makes room when there is plenty.
const PORTION: Duration = Duration::from_millis(200);
/// With no room left for new writes, this part of a step is added for each checkpoint that makes some: less than it makes.
const CLEARING: u64 = 4;

/// What is known of the room for metadata, and the state of the threshold.
#[derive(Debug, Default)]
pub(crate) struct Space {
    /// At the last checkpoint.
    pub(crate) meta: MetaRoom,
    /// Bytes that the next checkpoint adds at most.
    pending: u64,
    /// The same of the one that is on its way to the store.
    leaving: u64,
    /// The last checkpoint has left something to make room with.
    has_left: bool,
    /// The next checkpoint will make room.
    is_clearing: bool,
    read_only: bool,
    is_filling: bool,
    is_short: bool,
}

impl Space {
    pub(crate) fn new(meta: MetaRoom) -> Self {
        Self { meta, ..Self::default() }
    }

    /// A log entry of so many bytes goes into the next checkpoint. Its blocks make the map grow by no more than that again.
    pub(crate) fn expect(&mut self, bytes: usize) {
        self.pending += 2 * bytes as u64;
    }

    /// So many bytes go into the next checkpoint because snapshots need what was there.
    pub(crate) fn expect_versions(&mut self, bytes: u64) {
        self.pending += bytes;
    }

    /// A checkpoint holds everything but so many bytes.
    pub(crate) fn frozen(&mut self, rest: usize) {
        let rest = 2 * rest as u64;
        self.leaving = self.pending.saturating_sub(rest);
        self.pending = rest;
    }

    /// It is stored. `outdated`: with it came what the next one can make smaller. `true`: writes need that one soon.
    pub(crate) fn checkpointed(&mut self, meta: MetaRoom, outdated: bool) -> bool {
        self.meta = meta;
        self.leaving = 0;
        self.is_clearing = self.has_left || outdated;
        self.is_clearing && meta.stored > self.meta.enough()
    }

    /// A checkpoint has made room, which will be there when it is stored. `more`: there is something left for the next one.
    pub(crate) fn cleared(&mut self, more: bool) {
        self.has_left = more;
    }

    /// How long a checkpoint looks for metadata that nobody needs, or that could be smaller: the longer, the less room there is.
    pub(crate) fn time_to_clear(&self) -> Duration {
        PORTION
            + (4 * PORTION).mul_f64(self.meta.stored.min(self.meta.enough()) as f64 / self.meta.enough().max(1) as f64)
    }

    /// The most that is added between two checkpoints: so much that writes need not wait while there is room. When checkpoints make some, it is
    /// what is left before new writes would be refused, and in the end less than the next one clears; a margin is for those that find little
    /// to clear.
    fn limit(&self) -> u64 {
        let stored = self.meta.stored + self.leaving;
        let least = self.meta.step / CLEARING;
        if self.is_clearing {
            return self.most().saturating_sub(stored + least).max(least);
        }
        self.meta.step + self.meta.enough().saturating_sub(stored) / 2
    }

    /// How much of what may be added before the next checkpoint has been.
    pub(crate) fn used_until_checkpoint(&self) -> f64 {
        self.pending as f64 / self.limit().max(1) as f64
    }

    /// Whether a checkpoint should come soon, so that nobody has to wait for it.
    pub(crate) fn wants_checkpoint(&self) -> bool {
        self.used_until_checkpoint() > 0.5
    }

    /// Whether metadata is within a quarter of the level at which new writes are refused.
    pub(crate) fn is_nearly_short(&self) -> bool {
        self.meta.stored > self.meta.enough() / 4 * 3
    }

    /// Whether half of the room for metadata is used.
    pub(crate) fn is_half_full(&self) -> bool {
        self.meta.stored > self.meta.usable / 2
    }

    /// Whether nothing more may be appended before the next checkpoint.
    pub(crate) fn needs_checkpoint(&self) -> bool {
        self.used_until_checkpoint() > 1.0
    }

    /// With more than that stored, new writes are refused. As long as checkpoints may make room they only wait for them, but a step is left
    /// for the logs in any case.
    fn most(&self) -> u64 {
        if self.is_clearing { self.meta.usable.saturating_sub(self.meta.step) } else { self.meta.enough() }
    }

    fn is_short_of_metadata(&self) -> bool {
        self.meta.stored > self.most()
    }

    /// Whether who has time should wait for the next checkpoint: it makes room, or it must come first.
    pub(crate) fn should_wait(&self) -> bool {
        self.needs_checkpoint() || (self.is_clearing && self.is_short_of_metadata())
    }

    /// Refuses writes that would fill the metadata region.
    pub(crate) fn check_metadata(&self, needed: u64, free: u64) -> Result<()> {
        if self.meta.stored <= self.meta.usable { Ok(()) } else { Err(Self::metadata_full(needed, free)) }
    }

    /// The same for entries that may have been admitted, or that carry nothing: only when it is getting serious.
    pub(crate) fn check_records(&self, records: &[LogRecord], free: u64) -> Result<()> {
        let heavy = |record: &LogRecord| matches!(record.op, LogOp::Write { .. }) || record.header.len() > SMALL_HEADER;
        if self.meta.stored <= self.meta.usable + self.meta.step || !records.iter().any(heavy) {
            return Ok(());
        }
        Err(Self::metadata_full(0, free))
    }

    fn metadata_full(needed: u64, free: u64) -> PoolError {
        PoolError::NoSpace { needed, free, limit: SpaceLimit::Metadata }
    }
}

impl Core {
    /// Refuses a new replica that the metadata region has no room for, with a log for each that there is.
    pub(crate) fn check_new_replica(&self) -> Result<()> {
        let logs = REPLICA * self.replicas.len() as u64;
        if self.space.meta.stored + self.space.pending + logs <= self.space.meta.usable {
            return Ok(());
        }
        Err(Space::metadata_full(0, self.alloc.free()))
    }

    /// Blocks in use that do not come back by themselves.
    fn used_for_long(&self) -> u64 {
        // What is only kept for followers comes back with new writes, so it must not keep them out. A replica that is filled
        // anew is there twice for a while, which is no reason to refuse the writes of all others.
        let apart = self.replicas.values().map(|rs| rs.kept_for_followers() + rs.passing());
        // Nor may what is free as soon as the next batch or checkpoint is stored.
        let returning = self.frees_soon + self.frees_checkpoint.len() + self.frees_frozen;
        self.alloc.used().saturating_sub(apart.sum::<u64>() + returning as u64)
    }

    /// Whether the pool will soon be over its threshold. Says so once.
    pub(crate) fn is_filling(&mut self) -> bool {
        let (capacity, percent) = (self.alloc.capacity(), self.options.read_only_percent);
        let limit = u64::from(percent.saturating_sub(EARLY + u8::from(self.space.is_filling)));
        let is_over = |used: u64| used * 100 > capacity * limit;
        let is_filling = is_over(self.alloc.used()) && is_over(self.used_for_long());
        if is_filling && !self.space.is_filling {
            let (pool, used) = (&self.options.name, self.alloc.used());
            tracing::warn!(pool, used, capacity, "the pool is filling up; above {percent} % it takes no new writes");
        }
        self.space.is_filling = is_filling;
        is_filling
    }

    /// Whether the pool is over its threshold. Says so once, on each way.
    pub(crate) fn watch_threshold(&mut self) -> bool {
        let percent = u64::from(self.options.read_only_percent);
        if percent >= 100 {
            return false;
        }
        let (mut used, capacity) = (self.alloc.used(), self.alloc.capacity());
        let limit = if self.space.read_only { percent.saturating_sub(1) } else { percent };
        let is_over = |used: u64| used * 100 > capacity * limit;
        if is_over(used) {
            used = self.used_for_long();
        }
        let over = is_over(used);
        if over != std::mem::replace(&mut self.space.read_only, over) {
            let pool = &self.options.name;
            if over {
                tracing::warn!(pool, used, capacity, percent, "the pool is over its threshold; new writes are refused");
            } else {
                tracing::warn!(pool, used, capacity, percent, "the pool is below its threshold again; it takes writes");
            }
        }
        over
    }

    /// Why the pool takes no new writes, if it does not. Says so once, on each way.
    pub(crate) fn takes_no_writes(&mut self) -> Option<SpaceLimit> {
        let is_short = self.space.is_short_of_metadata() && self.replicas.values().all(|rs| rs.passing() == 0);
        if is_short != std::mem::replace(&mut self.space.is_short, is_short) {
            let (pool, bytes, of) = (&self.options.name, self.space.meta.stored, self.space.meta.usable);
            if is_short {
                tracing::warn!(
                    pool,
                    bytes,
                    of,
                    "little room is left for metadata; new writes are refused. Delete snapshots or volumes"
                );
            } else {
                tracing::warn!(pool, bytes, of, "there is room for metadata again; the pool takes writes");
            }
        }
        let is_over = self.watch_threshold();
        match is_short {
            true => Some(SpaceLimit::Metadata),
            false => is_over.then_some(SpaceLimit::Threshold(self.options.read_only_percent)),
        }
    }

    /// Refuses a new write of `blocks` blocks while the pool takes none.
    pub(crate) fn check_new_write(&mut self, blocks: u64) -> Result<()> {
        match self.takes_no_writes().filter(|_| blocks > 0) {
            Some(limit) => Err(PoolError::NoSpace { needed: blocks, free: self.alloc.free(), limit }),
            None => Ok(()),
        }
    }
}
