//! The receiving side of a full rebuild.

use std::sync::Arc;

use ballast_api::{BLOCK_SIZE, VolumeId};
use bytes::Bytes;

use super::{Pool, Replica};
use crate::engine::{backpressure, checkpoint, commit, paging};
use crate::error::{PoolError, Result};
use crate::format::leaf::{LEAF_BLOCKS, MapEntry};
use crate::replica::{apply, install};
use crate::state::State;
use crate::types::{ExportChunk, History, LogMark, MAX_RECORD_BLOCKS};

/// A chunk waits for at most this many checkpoints, because other volumes can keep them busy forever.
const CHECKPOINTS: usize = 16;

/// A full rebuild in progress. If it is dropped before [`Installer::finish`], the replica is unchanged.
#[derive(Debug)]
pub struct Installer {
    pool: Pool,
    volume: VolumeId,
    /// Identifies the replica that it replaces.
    first_slot: u32,
    slot: u32,
    at: LogMark,
    state: Bytes,
    /// The generations of the views that an export numbers: those of its snapshots, and the head's.
    views: Vec<u32>,
}

impl Replica {
    /// Starts a full rebuild from another replica, as of entry `at` ([`crate::Exporter`]).
    pub fn begin_install(&self, at: LogMark, state: Bytes, history: &History) -> Result<Installer, PoolError> {
        let (pool, volume) = (self.pool().clone(), self.volume());
        let (first_slot, (slot, views)) = {
            let mut state = pool.engine().state();
            state.check()?;
            let first_slot = state.replicas().of(volume).ok_or(PoolError::UnknownReplica { volume })?.first_slot();
            (first_slot, state.begin_staging(volume, history)?)
        };
        Ok(Installer { pool, volume, first_slot, slot, at, state, views })
    }
}

impl Installer {
    /// Starts the next round ([`crate::Replica::begin_next_export`]), which brings the replica up to `at` and
    /// to these snapshots.
    pub fn next_round(&mut self, at: LogMark, state: Bytes, history: &History) -> Result<(), PoolError> {
        self.views = self.pool.engine().state().begin_staging_round(self.slot, history)?;
        (self.at, self.state) = (at, state);
        Ok(())
    }

    /// Writes a chunk. Chunks must come in the order in which [`crate::Exporter::next`] returned them.
    pub async fn write(&mut self, chunk: ExportChunk) -> Result<(), PoolError> {
        let ExportChunk { view, lba, holes, births, crcs, payload } = chunk;
        let count = crcs.len() as u64 + u64::from(holes);
        if births.len() != crcs.len() || payload.len() != crcs.len() * BLOCK_SIZE || (holes > 0 && !crcs.is_empty()) {
            return Err(PoolError::invalid("births, checksums and payload differ in length"));
        }
        let Some(view) = self.views.get(view as usize).copied() else {
            return Err(PoolError::invalid(format!("a block of view {view}, and there are {}", self.views.len())));
        };
        for (at, (block, crc)) in payload.as_chunks::<BLOCK_SIZE>().0.iter().zip(&crcs).enumerate() {
            if crc32fast::hash(block) != *crc {
                return Err(PoolError::PayloadMismatch { lba: lba.0 + at as u64, volume: self.volume });
            }
        }
        let capacity = self.pool.engine().state().replicas().get(self.slot).map_or(0, |rs| rs.capacity());
        if lba.0.checked_add(count).is_none_or(|end| end > capacity) {
            return Err(PoolError::OutOfRange { lba: lba.0, count, capacity });
        }
        let engine = self.pool.engine();
        for _ in 0..CHECKPOINTS {
            if !engine.state().staging_needs_checkpoint(self.slot) {
                break;
            }
            checkpoint::run_and_wait(engine).await?;
        }
        if count > 0 {
            let leaves = lba.0 / LEAF_BLOCKS..=(lba.0 + count - 1) / LEAF_BLOCKS;
            paging::load_leaves(engine, self.slot, leaves.collect()).await?;
        }
        let slot = self.slot;
        engine
            .blocking(move |engine| {
                if holes > 0 {
                    drop(backpressure::wait_for_space(engine, 0, State::availability)?);
                    let blocks = (0..u64::from(holes)).map(|at| (lba.0 + at, MapEntry::default())).collect();
                    return install::map_entries(engine, slot, view, blocks);
                }
                for start in (0..crcs.len()).step_by(MAX_RECORD_BLOCKS) {
                    let end = (start + MAX_RECORD_BLOCKS).min(crcs.len());
                    let bytes = &payload[start * BLOCK_SIZE..end * BLOCK_SIZE];
                    let sums = (start..end).map(|at| (lba.0 + at as u64, births[at], crcs[at]));
                    let written = install::write_blocks(engine, sums, bytes)?;
                    let nth = |at: usize| written.get(at).map(|(_, entry)| *entry);
                    let entries = written.iter().enumerate().map(|(at, (lba, entry))| {
                        (*lba, entry.for_map(MapEntry::default(), [at.checked_sub(1).and_then(nth), nth(at + 1)]))
                    });
                    if let Err(e) = install::map_entries(engine, slot, view, entries.collect()) {
                        engine.state().release_unlogged(written.iter().map(|(_, entry)| entry.addr()));
                        return Err(e);
                    }
                }
                Ok(())
            })
            .await
    }

    /// Replaces the replica: new map, empty log, applied and purged at the mark. Durable on return.
    pub async fn finish(self) -> Result<(), PoolError> {
        let engine = self.pool.engine();
        let (volume, slot, at) = (self.volume, self.slot, self.at);
        // Reading all leaves for their blocks takes long. It is done before the swap, so that
        // checkpoints, which all volumes need, continue meanwhile.
        checkpoint::run_and_wait(engine).await?;
        let blocks = Arc::new(engine.blocking(move |engine| install::stored_blocks(engine, slot)).await?);
        loop {
            let old = {
                let state = engine.state();
                let old = state.replicas().slot_of(volume)?;
                if state.replicas().live(old)?.first_slot() != self.first_slot {
                    // It was deleted, and this one is a different replica.
                    return Err(PoolError::UnknownReplica { volume });
                }
                old
            };
            if apply::wait_for_bulk_apply(engine, old).await {
                continue;
            }
            // Queued entries are written to blocks that the old replica is about to free.
            commit::wait_written(engine).await?;
            let (state, blocks) = (self.state.clone(), Arc::clone(&blocks));
            if engine.blocking(move |engine| install::swap(engine, old, slot, at, state, &blocks)).await? {
                return Ok(());
            }
        }
    }
}

impl Drop for Installer {
    fn drop(&mut self) {
        let engine = self.pool.engine();
        if engine.state().abandon_staging(self.slot) {
            engine.signals.checkpointer.notify_all();
        }
    }
}
