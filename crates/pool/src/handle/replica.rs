//! The handle to one volume's replica.

use std::ops::Range;
use std::sync::Arc;

use ballast_api::{BLOCK_SIZE, BlockCount, Lba, VolumeId};
use bytes::Bytes;
use tokio::sync::watch;

use super::Pool;
use crate::alloc::Availability;
use crate::engine::{backpressure, checkpoint, commit};
use crate::error::{PoolError, Result};
use crate::format::batch::StoredOp;
use crate::format::checksum::verify_received;
use crate::replica::read::OnDamage;
use crate::replica::{apply, install, read};
use crate::state::{Entry, Kind, ReplicaState, State};
use crate::types::{
    BlockData, Extents, LogMark, LogOp, LogRecord, LogState, MAX_HARD_STATE_BYTES, MAX_HEADER_BYTES, MAX_RECORD_BLOCKS,
    ReplicaConfig, Usage,
};

/// One volume's replica in a pool. Clones are the same replica.
#[derive(Clone, Debug)]
pub struct Replica {
    pool: Pool,
    volume: VolumeId,
}

impl Replica {
    pub(crate) fn new(pool: Pool, volume: VolumeId) -> Self {
        Self { pool, volume }
    }

    /// Looked up each time, because a rebuild moves the replica to a new slot.
    pub(crate) fn slot(&self) -> u32 {
        self.pool.engine().state().replicas().slot_of(self.volume).unwrap_or(u32::MAX)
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

    /// Returns the content hashes of a write.
    fn check_record(&self, record: &LogRecord, capacity: u64) -> Result<Option<Arc<[u32]>>> {
        if record.header.len() > MAX_HEADER_BYTES {
            return Err(PoolError::invalid(format!("a header of {} bytes", record.header.len())));
        }
        let (lba, count) = match &record.op {
            LogOp::None | LogOp::Snapshot(_) | LogOp::DropSnapshot(_) | LogOp::Rollback(_) => return Ok(None),
            LogOp::Unmap { lba, count } => (lba.0, count.0),
            LogOp::Write { lba, crcs, .. } => (lba.0, crcs.len() as u64),
        };
        if count == 0 || lba.checked_add(count).is_none_or(|end| end > capacity) {
            return Err(PoolError::OutOfRange { lba, count, capacity });
        }
        let LogOp::Write { lba, crcs, payload } = &record.op else { return Ok(None) };
        if crcs.len() > MAX_RECORD_BLOCKS || payload.len() != crcs.len() * BLOCK_SIZE {
            return Err(PoolError::invalid(format!("a write of {} blocks with {} bytes", crcs.len(), payload.len())));
        }
        let hashes = (lba.0..).zip(payload.chunks_exact(BLOCK_SIZE).zip(crcs.iter())).map(|(lba, (block, crc))| {
            verify_received(block, *crc).ok_or(PoolError::PayloadMismatch { lba, volume: self.volume })
        });
        hashes.collect::<Result<_>>().map(Some)
    }

    /// Appends entries with consecutive indices, after verifying their payloads. They are readable at
    /// once. `done` is called on a pool thread, in append order, when they are durable or cannot be
    /// written; it must not block. The call blocks while space is being preallocated. If the pool is
    /// full, it fails and changes nothing.
    pub fn append(
        &self,
        records: Vec<LogRecord>,
        done: Box<dyn FnOnce(Result<(), PoolError>) + Send>,
    ) -> Result<(), PoolError> {
        let capacity =
            self.with_state(|rs| rs.log_capacity()).ok_or(PoolError::UnknownReplica { volume: self.volume })?;
        for pair in records.windows(2) {
            if pair[0].mark.index.checked_add(1) != Some(pair[1].mark.index) {
                return Err(PoolError::invalid("the indices of the records are not consecutive"));
            }
        }
        let hashes = records.iter().map(|record| self.check_record(record, capacity)).collect::<Result<Vec<_>>>()?;
        let blocks = hashes.iter().flatten().map(|hashes| hashes.len() as u64).sum();
        let written: Vec<Range<u64>> = records.iter().filter_map(written_range).collect();
        let engine = self.pool.engine();
        let mut state = backpressure::wait_for_space(engine, blocks, State::availability)?;
        let slot = state.replicas().slot_of(self.volume)?;
        let rs = state.replicas().live(slot).map_err(|e| self.unknown(e))?;
        if rs.is_installing() {
            return Err(PoolError::invalid("a full rebuild of this replica is being completed"));
        }
        rs.check_not_rebuilding()?;
        if let Some(first) = records.first() {
            rs.check_next(first.mark.index)?;
        }
        state.append(slot, records, hashes, done)?;
        drop(state);
        if !engine.is_manual() {
            engine.signals.writer.notify_one();
        }
        // Evict after the allocation, when every earlier version of these blocks has been cached.
        engine.cache.evict(slot, written.into_iter().flatten());
        Ok(())
    }

    /// Whether [`Replica::append`] of that many blocks would return at once. Otherwise it waits, on the calling thread,
    /// until space is preallocated or freed.
    pub fn has_space_now(&self, blocks: u64) -> bool {
        !matches!(self.pool.engine().state().availability(blocks), Ok(Availability::Later { .. }))
    }

    /// Whether the entry with index `next` must wait for a full rebuild that is in progress.
    pub fn awaits_full_rebuild(&self, next: u64) -> bool {
        let state = self.pool.engine().state();
        let Some(rs) = state.replicas().of(self.volume) else { return false };
        let is_staging = |rs: &ReplicaState| rs.volume() == self.volume && rs.kind() == Kind::Staging;
        let follows = rs.check_next(next).is_ok() && (next == 0 || rs.last().is_some());
        rs.is_installing() || (!follows && state.replicas().values().any(is_staging))
    }

    /// The bounds of the log.
    pub fn log_state(&self) -> LogState {
        self.with_state(|rs| LogState {
            purged: rs.log().purged(),
            last: rs.last(),
            durable: rs.log().durable().or(rs.log().purged().map(|mark| mark.index)),
        })
        .unwrap_or_default()
    }

    /// Reads the existing entries of `range`, and stops after the one that exceeds `max_bytes`. It
    /// returns at least one entry if there is any.
    pub async fn read_log(&self, range: Range<u64>, max_bytes: usize) -> Result<Vec<LogRecord>, PoolError> {
        self.read_log_or(range, max_bytes, OnDamage::Fail).await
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
                .map(without_payload)
                .collect()
        })
        .unwrap_or_default()
    }

    /// Up to `count` entries from the start of a range, without the payload of writes and without I/O.
    pub fn records_without_payload(&self, range: Range<u64>, count: usize) -> Vec<LogRecord> {
        self.with_state(|rs| {
            let entries = (range.start.max(rs.log().indices().start)..range.end).map_while(|index| rs.entry(index));
            entries.take(count).map(without_payload).collect()
        })
        .unwrap_or_default()
    }

    /// The mark of an entry, or of the last purged one.
    pub fn log_mark(&self, index: u64) -> Option<LogMark> {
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
        apply::apply(self.pool.engine(), self.slot(), upto, skip, state).await.map_err(|e| self.unknown(e))
    }

    /// How far the log is applied.
    pub fn applied(&self) -> Option<LogMark> {
        self.with_state(|rs| rs.applied())?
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
        let op = |rs: &ReplicaState| {
            rs.entry(index).map(|entry| (rs.slot(), rs.map().lineage().base, entry.stored().op.clone()))
        };
        let Some((slot, base, written)) = self.with_state(op).flatten() else { return };
        if written.blocks(0).next().is_none_or(|(first, _)| first != lba.0) {
            return;
        }
        let cache = &self.pool.engine().cache;
        cache.put(slot, lba.0, written.blocks(base + index).map(|(_, block)| block), payload);
        // The log keeps the blocks allocated only for as long as it has the entry.
        if self.with_state(|rs| rs.entry(index).is_some_and(|entry| entry.stored().op == written)) != Some(true) {
            cache.evict(slot, written.blocks(0).map(|(lba, _)| lba));
        }
    }

    /// Waits until an entry is durable.
    pub async fn wait_durable(&self, index: u64) -> Result<(), PoolError> {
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

    /// The error, if a scrub has found the map corrupt since the pool was opened, or if the map has
    /// diverged. Only a rebuild repairs that.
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

fn written_range(record: &LogRecord) -> Option<Range<u64>> {
    match &record.op {
        LogOp::Write { lba, crcs, .. } => Some(lba.0..lba.0 + crcs.len() as u64),
        _ => None,
    }
}

fn without_payload(entry: &Entry) -> LogRecord {
    let stored = entry.stored();
    LogRecord { mark: stored.mark, header: stored.header.clone(), op: stored.op.without_payload() }
}
