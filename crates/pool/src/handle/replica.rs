//! The handle to one volume's replica.

use std::ops::Range;
use std::sync::Arc;

use ballast_api::{BlockCount, Lba, VolumeId};
use bytes::Bytes;
use tokio::sync::watch;

use super::Pool;
use crate::engine::{checkpoint, commit};
use crate::error::{PoolError, Result};
use crate::format::batch::{StoredEntry, StoredOp};
use crate::replica::read::OnDamage;
use crate::replica::{apply, install, read};
use crate::state::{Entry, Published, ReplicaState, Summary};
use crate::types::{
    BlockData, Extents, LogMark, LogOp, LogRecord, LogState, MAX_HARD_STATE_BYTES, ReplicaConfig, Usage,
};

/// One volume's replica in a pool. Clones are the same replica.
#[derive(Clone)]
pub struct Replica {
    pool: Pool,
    volume: VolumeId,
    published: Arc<Published>,
}

impl std::fmt::Debug for Replica {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Replica").field("pool", &self.pool).field("volume", &self.volume).finish()
    }
}

impl Replica {
    pub(crate) fn new(pool: Pool, rs: &ReplicaState) -> Self {
        Self { pool, volume: rs.volume(), published: Arc::clone(rs.published()) }
    }

    /// Looked up each time, because a rebuild moves the replica to a new slot.
    pub(crate) fn slot(&self) -> u32 {
        self.with_summary(|summary| summary.slot).unwrap_or(u32::MAX)
    }

    /// Like [`Self::with_state`], usually without the pool's lock.
    pub(super) fn with_summary<T>(&self, read: impl Fn(&Summary) -> T) -> Option<T> {
        self.published.read(&read).or_else(|| {
            let state = self.pool.engine().state();
            let rs = state.replicas().of(self.volume)?;
            state.publish(rs.slot());
            Some(read(&Summary::of(rs)))
        })
    }

    /// Reads a log entry, with the replica's slot and base. The last one needs only the summary.
    fn with_entry<T>(&self, index: u64, read: impl Fn(&StoredEntry, u32, u64) -> T) -> Option<T> {
        let last = |now: &Summary| now.last_entry(index).map(|(entry, _)| read(entry, now.slot, now.base));
        let any = |rs: &ReplicaState| Some(read(rs.entry(index)?.stored(), rs.slot(), rs.map().lineage().base));
        self.published.read(last).flatten().or_else(|| self.with_state(any)?)
    }

    /// Reads the replica's state under the pool's lock. `None` if the replica no longer exists.
    pub(crate) fn with_state<T>(&self, read: impl FnOnce(&ReplicaState) -> T) -> Option<T> {
        let state = self.pool.engine().state();
        state.replicas().of(self.volume).map(read)
    }

    /// Changes the replica's state. The next checkpoint stores the change.
    pub(crate) fn change(&self, change: impl FnOnce(&mut ReplicaState)) {
        self.pool.engine().state().update_replica(self.volume, change);
    }

    /// Whether a rebuild has replaced this slot meanwhile.
    fn moved(&self, slot: u32) -> bool {
        let now = self.slot();
        now != slot && now != u32::MAX
    }

    pub(super) fn unknown(&self, error: PoolError) -> PoolError {
        match error {
            PoolError::UnknownReplica { .. } => PoolError::UnknownReplica { volume: self.volume },
            other => other,
        }
    }

    /// The volume.
    pub fn volume(&self) -> VolumeId {
        self.volume
    }

    /// The pool.
    pub fn pool(&self) -> &Pool {
        &self.pool
    }

    /// The replica's configuration, with its current size.
    pub fn config(&self) -> ReplicaConfig {
        self.with_state(|rs| ReplicaConfig { blocks: BlockCount(rs.capacity()), user: rs.user().clone() })
            .unwrap_or(ReplicaConfig { blocks: BlockCount(0), user: Bytes::new() })
    }

    /// The bounds of the log.
    pub fn log_state(&self) -> LogState {
        self.with_summary(|summary| summary.log).unwrap_or_default()
    }

    /// Reads the existing entries of `range`, and stops after the one that exceeds `max_bytes`. It
    /// returns at least one entry if there is any.
    pub async fn read_log(&self, range: Range<u64>, max_bytes: usize) -> Result<Vec<LogRecord>, PoolError> {
        let last = |summary: &Summary| match summary.last_entry(range.start).filter(|_| !range.is_empty())? {
            (entry @ StoredEntry { op: StoredOp::Write { lba, crcs, .. }, .. }, payload) => {
                let op = LogOp::Write { lba: Lba(*lba), crcs: Arc::clone(crcs), payload: payload?.clone() };
                Some(LogRecord { mark: entry.mark, header: entry.header.clone(), op })
            }
            (entry, _) => Some(without_payload(entry)),
        };
        match self.published.read(last).flatten() {
            Some(record) => Ok(vec![record]),
            None => self.read_log_or(range, max_bytes, OnDamage::Fail).await,
        }
    }

    /// One entry, with a placeholder ([`crate::is_lost_block`]) for each damaged block.
    pub async fn read_damaged_entry(&self, index: u64) -> Result<Vec<LogRecord>, PoolError> {
        self.read_log_or(index..index + 1, 0, OnDamage::Placeholder).await
    }

    async fn read_log_or(&self, range: Range<u64>, max_bytes: usize, on_damage: OnDamage) -> Result<Vec<LogRecord>> {
        loop {
            let slot = self.slot();
            match read::read_log(self.pool.engine(), slot, range.clone(), max_bytes, on_damage).await {
                Err(PoolError::UnknownReplica { .. }) if self.moved(slot) => {}
                result => return result.map_err(|e| self.unknown(e)),
            }
        }
    }

    /// The lowest index from which the log up to `upto` has at most `entries` entries and `blocks`
    /// payload blocks.
    pub fn first_of_tail(&self, upto: u64, entries: u64, blocks: u64) -> u64 {
        self.with_state(|rs| {
            let (mut first, mut held) = (upto + 1, 0);
            while let Some(entry) = first.checked_sub(1).and_then(|index| rs.entry(index)) {
                held += entry.blocks();
                if held > blocks || upto + 1 - first >= entries {
                    break;
                }
                first -= 1;
            }
            first
        })
        .unwrap_or(upto + 1)
    }

    /// The entries of a range that neither write nor unmap, without I/O. The caller's state machine
    /// replays these after a restart.
    pub fn records_without_data(&self, range: Range<u64>) -> Vec<LogRecord> {
        self.with_state(|rs| {
            let entries = (range.start.max(rs.log().indices().start)..range.end).map_while(|index| rs.entry(index));
            entries
                .filter(|entry| !matches!(entry.stored().op, StoredOp::Write { .. } | StoredOp::Unmap { .. }))
                .map(|entry| without_payload(entry.stored()))
                .collect()
        })
        .unwrap_or_default()
    }

    /// Up to `count` entries from the start of a range, without the payload of writes and without I/O.
    pub fn records_without_payload(&self, range: Range<u64>, count: usize) -> Vec<LogRecord> {
        if range.is_empty() || count == 0 {
            return Vec::new();
        }
        let last = |summary: &Summary| summary.last_entry(range.start).map(|(entry, _)| without_payload(entry));
        if let Some(record) = self.published.read(last).flatten() {
            return vec![record];
        }
        self.with_state(|rs| {
            let entries = (range.start.max(rs.log().indices().start)..range.end).map_while(|index| rs.entry(index));
            entries.take(count).map(Entry::stored).map(without_payload).collect()
        })
        .unwrap_or_default()
    }

    /// The mark of an entry, or of the last purged one.
    pub fn log_mark(&self, index: u64) -> Option<LogMark> {
        let last = self.log_state().last?;
        if index >= last.index {
            return (index == last.index).then_some(last);
        }
        self.with_state(|rs| {
            rs.entry(index).map(|entry| entry.stored().mark).or(rs.log().purged().filter(|mark| mark.index == index))
        })?
    }

    /// Drops the entries after `index`, or all for `None`. Durable on return. Applied entries cannot be
    /// dropped.
    pub async fn truncate_after(&self, index: Option<u64>) -> Result<(), PoolError> {
        let engine = self.pool.engine();
        let (done, result) = commit::callback();
        loop {
            install::wait_until_durable(engine, self.volume).await?;
            let mut state = engine.state();
            state.check()?;
            if state.replicas().is_installing(self.volume) {
                continue;
            }
            let slot = state.replicas().slot_of(self.volume)?;
            state.truncate(slot, index, done).map_err(|e| self.unknown(e))?;
            break;
        }
        commit::wait(engine, result).await
    }

    /// Drops the entries up to `upto`, which a checkpoint must cover (see [`Replica::checkpointed`]). Durable lazily.
    pub fn purge(&self, upto: LogMark) -> Result<(), PoolError> {
        let mut state = self.pool.engine().state();
        state.check()?;
        let slot = state.replicas().slot_of(self.volume)?;
        state.purge(slot, upto)
    }

    /// Stores a small opaque value, ordered with appends. Durable on return.
    pub async fn save_hard_state(&self, state: Bytes) -> Result<(), PoolError> {
        if state.len() > MAX_HARD_STATE_BYTES {
            return Err(PoolError::invalid(format!("a hard state of {} bytes", state.len())));
        }
        let value = Bytes::copy_from_slice(&state);
        commit::record(self.pool.engine(), |state| state.save_hard_state(self.volume, value).map(Some)).await
    }

    /// The value of the last [`Replica::save_hard_state`].
    pub fn hard_state(&self) -> Option<Bytes> {
        self.with_state(|rs| rs.log().hard_state().cloned())?
    }

    /// Records the commit mark. It is written with the next batch.
    pub fn note_committed(&self, mark: LogMark) {
        let mut state = self.pool.engine().state();
        if let Ok(slot) = state.replicas().slot_of(self.volume) {
            state.note_committed(slot, mark);
        }
    }

    /// The last committed mark that is known.
    pub fn committed(&self) -> Option<LogMark> {
        self.with_state(|rs| rs.log().committed())?
    }

    /// Applies the entries up to `upto` to the map, in order; those in `skip` without effect. Waits until they are
    /// durable here. `state` is an opaque value that is valid at `upto` and goes into the next checkpoint.
    pub async fn apply(&self, upto: u64, skip: &[u64], state: Option<Bytes>) -> Result<(), PoolError> {
        self.wait_durable(upto).await?;
        apply::apply(self.pool.engine(), self.slot(), upto, skip, state).await.map_err(|e| self.unknown(e))
    }

    /// How far the log is applied.
    pub fn applied(&self) -> Option<LogMark> {
        self.with_summary(|summary| summary.applied)?
    }

    /// The state in the last checkpoint, and where it was valid.
    pub fn state_at_checkpoint(&self) -> (Option<LogMark>, Option<Bytes>) {
        self.with_state(|rs| rs.checkpoint().saved_blob().cloned()).flatten().unzip()
    }

    /// Reads blocks; unmapped ones are zeroes.
    pub async fn read(&self, lba: Lba, count: BlockCount) -> Result<BlockData, PoolError> {
        loop {
            let slot = self.slot();
            match read::read(self.pool.engine(), slot, lba, count).await {
                Err(PoolError::UnknownReplica { .. }) if self.moved(slot) => {}
                result => return result.map_err(|e| self.unknown(e)),
            }
        }
    }

    /// Which blocks of a range are mapped; the range is held in memory meanwhile, so it should not be long.
    pub async fn extents(&self, lba: Lba, count: BlockCount) -> Result<Extents, PoolError> {
        loop {
            let slot = self.slot();
            match read::extents(self.pool.engine(), slot, lba, count).await {
                Err(PoolError::UnknownReplica { .. }) if self.moved(slot) => {}
                result => return result.map_err(|e| self.unknown(e)),
            }
        }
    }

    /// Caches the payload of an applied entry for upcoming reads. Call it on the replica that serves
    /// reads.
    pub fn cache_payload(&self, lba: Lba, index: u64, payload: &Bytes) {
        let op = |entry: &StoredEntry, slot, base| (slot, base, entry.op.clone());
        let Some((slot, base, written)) = self.with_entry(index, op) else { return };
        if written.blocks(0).next().is_none_or(|(first, _)| first != lba.0) {
            return;
        }
        let cache = &self.pool.engine().cache;
        cache.put(slot, lba.0, written.blocks(base + index).map(|(_, block)| block), payload);
        // The log keeps the blocks allocated only for as long as it has the entry.
        if self.with_entry(index, |entry, _, _| entry.op == written) != Some(true) {
            cache.evict(slot, written.blocks(0).map(|(lba, _)| lba));
        }
    }

    /// Waits until an entry is durable.
    pub async fn wait_durable(&self, index: u64) -> Result<(), PoolError> {
        if self.published.read(|summary| summary.log.durable >= Some(index)) == Some(true) {
            return self.pool.engine().check_invariants();
        }
        commit::wait_durable(self.pool.engine(), self.slot(), index).await.map_err(|e| self.unknown(e))
    }

    /// The applied mark of the last checkpoint. The log may be purged up to there.
    pub fn checkpointed(&self) -> watch::Receiver<Option<LogMark>> {
        self.with_state(|rs| rs.checkpoint().subscribe()).unwrap_or_else(|| watch::channel(None).1)
    }

    /// Requests a checkpoint without waiting for it.
    pub fn request_checkpoint(&self) {
        let engine = self.pool.engine();
        engine.state().request_checkpoint();
        engine.signals.checkpointer.notify_all();
    }

    /// Checkpoints the pool, and returns this replica's applied mark in that checkpoint.
    pub async fn checkpoint(&self) -> Result<Option<LogMark>, PoolError> {
        checkpoint::run_and_wait(self.pool.engine()).await?;
        self.with_state(|rs| rs.checkpoint().covered()).ok_or(PoolError::UnknownReplica { volume: self.volume })
    }

    /// Allows entries that name blocks up to this size, because the log holds a resize that may be
    /// committed. The limit never shrinks.
    pub fn expect_capacity(&self, blocks: BlockCount) {
        self.change(|rs| rs.expect_capacity(blocks.0));
    }

    /// Extends the volume; a smaller size changes nothing. Durable with the next checkpoint. Until then
    /// the resize is in the log, and the caller repeats this call when it applies that entry after a
    /// crash.
    pub fn grow(&self, blocks: BlockCount) {
        self.change(|rs| rs.grow(blocks.0));
    }

    /// The error, if a part of the map was found to be unreadable, or if the map has diverged.
    pub fn corrupt_map(&self) -> Option<String> {
        self.with_state(ReplicaState::map_fault)?
    }

    /// The replica's block counts.
    pub fn usage(&self) -> Usage {
        let usage = |rs: &ReplicaState| Usage {
            logical: rs.capacity(),
            mapped: rs.map().mapped(),
            inherited: rs.map().lineage().inherited,
            snapshots: rs.map().lineage().held,
            log: rs.log().log_only(),
        };
        self.with_state(usage).unwrap_or_default()
    }

    /// Counts the overwritten blocks that were kept only for readers, such as an
    /// [`Exporter`](crate::Exporter), since the pool was opened. It never decreases.
    pub fn held_for_readers(&self) -> u64 {
        self.with_state(|rs| rs.map().lineage().held_for_readers).unwrap_or_default()
    }

    /// The progress of freeing the blocks of deleted snapshots, in percent. `None` if there is no such
    /// work.
    pub fn gc_progress(&self) -> Option<u8> {
        self.with_state(|rs| rs.map().gc_progress(rs.purged_index())).flatten()
    }

    /// Blocks that are mapped, or kept for the log or for snapshots. Those of a clone's origin do not
    /// count.
    pub fn allocated_blocks(&self) -> u64 {
        self.usage().allocated()
    }
}

fn without_payload(stored: &StoredEntry) -> LogRecord {
    LogRecord { mark: stored.mark, header: stored.header.clone(), op: stored.op.without_payload() }
}
