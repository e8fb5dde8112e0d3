//! Appending to a replica's log.

use std::ops::Range;
use std::sync::Arc;

use ballast_api::BLOCK_SIZE;
use smallvec::SmallVec;

use super::Replica;
use crate::alloc::Availability;
use crate::engine::{Locked, backpressure};
use crate::error::{PoolError, Result};
use crate::format::checksum::verify_received;
use crate::journal::Done;
use crate::state::{Kind, ReplicaState, State, Summary};
use crate::types::{LogOp, LogRecord, MAX_HEADER_BYTES, MAX_RECORD_BLOCKS};

/// Verified entries that are not in the log yet.
struct Append {
    records: Vec<LogRecord>,
    /// The content hashes of each write.
    hashes: SmallVec<Option<Arc<[u32]>>, 1>,
    done: Done,
}

impl Append {
    fn blocks(&self) -> u64 {
        self.hashes.iter().flatten().map(|hashes| hashes.len() as u64).sum()
    }
}

/// An append that must wait until space is preallocated or freed.
#[must_use]
pub struct DeferredAppend {
    replica: Replica,
    append: Append,
}

impl std::fmt::Debug for DeferredAppend {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("DeferredAppend").field("volume", &self.replica.volume()).finish()
    }
}

impl DeferredAppend {
    /// Blocks until there is space, and appends the entries.
    pub fn wait(self) -> Result<(), PoolError> {
        let engine = self.replica.pool().engine();
        self.replica.push(backpressure::wait_for_space(engine, self.append.blocks(), State::availability)?, self.append)
    }
}

impl Replica {
    /// Appends entries with consecutive indices, after verifying their payloads. They are readable at
    /// once. `done` is called on a pool thread, in append order, when they are durable or cannot be
    /// written; it must not block. The call blocks while space is being preallocated. If the pool is
    /// full, it fails and changes nothing.
    pub fn append(
        &self,
        records: Vec<LogRecord>,
        done: Box<dyn FnOnce(Result<(), PoolError>) + Send>,
    ) -> Result<(), PoolError> {
        self.try_append(records, done)?.map_or(Ok(()), DeferredAppend::wait)
    }

    /// Like [`Replica::append`], but returns the append if it would block.
    pub fn try_append(
        &self,
        records: Vec<LogRecord>,
        done: Box<dyn FnOnce(Result<(), PoolError>) + Send>,
    ) -> Result<Option<DeferredAppend>, PoolError> {
        let capacity = self.with_summary(|summary| summary.log_capacity);
        let capacity = capacity.ok_or(PoolError::UnknownReplica { volume: self.volume() })?;
        if records.windows(2).any(|pair| pair[0].mark.index.checked_add(1) != Some(pair[1].mark.index)) {
            return Err(PoolError::invalid("the indices of the records are not consecutive"));
        }
        let hashes = records.iter().map(|record| self.check_record(record, capacity)).collect::<Result<_>>()?;
        let append = Append { records, hashes, done };
        match backpressure::space_now(self.pool().engine(), append.blocks())? {
            Some(state) => self.push(state, append).map(|()| None),
            None => Ok(Some(DeferredAppend { replica: self.clone(), append })),
        }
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
        let hashes =
            (lba.0..).zip(payload.as_chunks::<BLOCK_SIZE>().0.iter().zip(crcs.iter())).map(|(lba, (block, crc))| {
                verify_received(block, *crc).ok_or(PoolError::PayloadMismatch { lba, volume: self.volume() })
            });
        hashes.collect::<Result<SmallVec<u32, 32>>>().map(|hashes| Some(hashes.as_slice().into()))
    }

    /// Adds entries whose blocks are available.
    fn push(&self, mut state: Locked<'_>, Append { records, hashes, done }: Append) -> Result<()> {
        let slot = state.replicas().slot_of(self.volume())?;
        let rs = state.replicas().live(slot).map_err(|e| self.unknown(e))?;
        if rs.is_installing() {
            return Err(PoolError::invalid("a full rebuild of this replica is being completed"));
        }
        rs.check_not_rebuilding()?;
        if let Some(first) = records.first() {
            rs.check_next(first.mark.index)?;
        }
        let written: SmallVec<Range<u64>, 4> = records.iter().filter_map(written_range).collect();
        state.append(slot, records, hashes, done)?;
        drop(state);
        let engine = self.pool().engine();
        // The appends of one turn share a batch.
        ballast_shard::defer(&engine.signals.writer);
        // Evict after the allocation, when every earlier version of these blocks has been cached.
        engine.cache.evict(slot, written.into_iter().flatten());
        Ok(())
    }

    /// Whether [`Replica::append`] of that many blocks would return at once. Otherwise it waits, on the calling thread,
    /// until space is preallocated or freed.
    pub fn has_space_now(&self, blocks: u64) -> bool {
        !matches!(self.pool().engine().state().availability(blocks), Ok(Availability::Later { .. }))
    }

    /// Whether the entry with index `next` must wait for a full rebuild that is in progress.
    pub fn awaits_full_rebuild(&self, next: u64) -> bool {
        let continues_log =
            |now: &Summary| !now.is_installing && now.log.last.is_some_and(|last| last.index + 1 == next);
        if self.with_summary(continues_log) == Some(true) {
            return false;
        }
        let state = self.pool().engine().state();
        let Some(rs) = state.replicas().of(self.volume()) else { return false };
        let is_staging = |rs: &ReplicaState| rs.volume() == self.volume() && rs.kind() == Kind::Staging;
        let follows = rs.check_next(next).is_ok() && (next == 0 || rs.last().is_some());
        rs.is_installing() || (!follows && state.replicas().values().any(is_staging))
    }
}

fn written_range(record: &LogRecord) -> Option<Range<u64>> {
    match &record.op {
        LogOp::Write { lba, crcs, .. } => Some(lba.0..lba.0 + crcs.len() as u64),
        _ => None,
    }
}
