//! The transitions of a delta rebuild, which updates a replica in place.
//!
//! None of them is journalled. A change becomes durable with the next checkpoint, and the block that it
//! replaces is not reused before then.

use ballast_api::{SnapshotId, VolumeId};
use bytes::Bytes;

use super::{Kind, ReplicaState, State};
use crate::error::{PoolError, Result};
use crate::format::changes::Segment;
use crate::format::leaf::MapEntry;
use crate::format::lineage::{Origin, Snapshot, Visibility};
use crate::types::{History, LogMark, SnapshotInfo};

/// Blocks between checkpoints, and so roughly what is sent again after a crash: 16 MiB.
const CHECKPOINT_BLOCKS: u64 = 4096;
/// An upper bound on the metadata that one mapped block adds.
const ENTRY_BYTES: usize = 16;

/// Identifies a pass. Starting another pass on the same replica invalidates it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PassId {
    slot: u32,
    number: u64,
}

impl PassId {
    pub(crate) fn slot(self) -> u32 {
        self.slot
    }

    /// The same pass, after its replica has moved to `slot`.
    pub(crate) fn moved_to(self, slot: u32) -> Self {
        Self { slot, ..self }
    }
}

impl State {
    /// Stops the replica's log, and starts a pass that keeps `segments`. The source has applied `newest`.
    pub(crate) fn begin_pass(&mut self, slot: u32, segments: Vec<Segment>, newest: u64) -> Result<PassId> {
        Ok(PassId { slot, number: self.replicas.live_mut(slot)?.begin_pass(segments, newest) })
    }

    /// The replica that a pass is about to change.
    fn rebuilt_by(&mut self, pass: PassId) -> Result<&mut ReplicaState> {
        self.check()?;
        self.checkpoints.note_change();
        let rs = self.replicas.live_mut(pass.slot)?;
        if !rs.is_current_pass(pass.number) {
            return Err(PoolError::invalid("a newer rebuild pass has started"));
        }
        rs.mark_dirty();
        Ok(rs)
    }

    /// Purges all applied entries. A checkpoint must cover them.
    pub(crate) fn purge_applied(&mut self, pass: PassId) -> Result<()> {
        self.rebuilt_by(pass)?.applied().map_or(Ok(()), |applied| self.purge(pass.slot, applied))
    }

    /// The slot and the snapshot whose blocks a clone with this `base` can share. A deleted snapshot counts only
    /// while another clone keeps it.
    pub(crate) fn find_origin(&self, volume: VolumeId, id: SnapshotId, base: u64) -> Option<(u32, Snapshot)> {
        let is_kept = |origin: Origin| {
            self.replicas.values().any(|rs| rs.kind() == Kind::Live && rs.map().lineage().origin == Some(origin))
        };
        let intact = self.replicas.values().filter(|rs| rs.volume() == volume && rs.map_fault().is_none());
        let found = intact.filter_map(|rs| {
            let snapshot = *rs.map().lineage().find(id).filter(|snapshot| snapshot.birth + 1 == base)?;
            let is_visible = rs.kind() == Kind::Live && snapshot.visibility == Visibility::Visible;
            let is_lasting = is_visible || is_kept(Origin { slot: rs.slot(), generation: snapshot.generation });
            is_lasting.then_some((rs.slot(), snapshot))
        });
        found.max_by_key(|(slot, _)| *slot)
    }

    /// Moves the replica to a new slot whose map is empty or that of `origin`, and returns that slot. The old one is
    /// reclaimed like a deleted replica. A checkpoint must follow.
    pub(crate) fn move_to_empty(&mut self, pass: PassId, base: u64, origin: Option<(u32, Snapshot)>) -> Result<u32> {
        let slot = self.replicas.next_slot();
        let mut new = self.rebuilt_by(pass)?.move_to_empty(slot, base)?;
        if let Some((source, snapshot)) = origin {
            new.map_mut().set_origin(source, &snapshot);
            new.finish_piece(Segment::ORIGIN, None);
        }
        self.replicas.delete(pass.slot, &mut Vec::new());
        self.replicas.insert(new);
        Ok(slot)
    }

    /// Takes over the source's size and history, and deletes the snapshots that it no longer has.
    pub(crate) fn adopt_source(
        &mut self,
        pass: PassId,
        capacity: u64,
        rolled_back: u64,
        history: &History,
    ) -> Result<()> {
        self.rebuilt_by(pass).map(|rs| rs.adopt_source(capacity, rolled_back, history))
    }

    /// A piece is about to bring effects of entries up to `newest`, with births that may be rounded up to
    /// `exact_after`.
    pub(crate) fn begin_piece(&mut self, pass: PassId, newest: u64, exact_after: u64) -> Result<()> {
        self.rebuilt_by(pass).map(|rs| rs.begin_piece(newest, exact_after))
    }

    /// Changes entries of leaf `number`, all or none. Returns `false` if the leaf is not in memory.
    pub(crate) fn map_rebuilt(&mut self, pass: PassId, number: u64, entries: &[(u64, MapEntry)]) -> Result<bool> {
        let rs = self.rebuilt_by(pass)?;
        if !rs.map().has_leaf(number) {
            return Ok(false);
        }
        let mut frees = Vec::new();
        rs.map_rebuilt(entries, &mut frees);
        let growth = rs.map_mut().take_growth();
        self.budget.charge(growth + (entries.len() * ENTRY_BYTES) as u64);
        let written = entries.iter().filter(|(_, entry)| entry.is_some());
        written.for_each(|(_, entry)| self.alloc.bitmap.clear_volatile(entry.addr()));
        self.alloc.free_after_checkpoint(frees);
        self.checkpoints.stage_flush();
        Ok(true)
    }

    /// Records a piece as done, and takes the snapshot that it completes. Returns whether it has requested
    /// a checkpoint.
    pub(crate) fn finish_piece(
        &mut self,
        pass: PassId,
        done: Segment,
        snapshot: Option<&SnapshotInfo>,
    ) -> Result<bool> {
        let rs = self.rebuilt_by(pass)?;
        rs.finish_piece(done, snapshot);
        let is_due = rs.checkpoint().new_blocks() >= CHECKPOINT_BLOCKS || self.budget.wants_checkpoint();
        self.checkpoints.request_if(is_due);
        Ok(is_due)
    }

    /// A piece could not be written. If the map is damaged, the next pass starts with an empty one.
    pub(crate) fn fail_piece(&mut self, pass: PassId, error: &PoolError) -> Result<()> {
        let rs = self.rebuilt_by(pass)?;
        if matches!(error, PoolError::BadMetadata { .. }) {
            rs.mark_map_corrupt(error);
        }
        Ok(())
    }

    /// Ends a rebuild whose last pass started at `at`. A checkpoint must follow.
    pub(crate) fn finish_rebuild(&mut self, slot: u32, at: LogMark, blob: Bytes) -> Result<()> {
        self.check()?;
        let mut frees = Vec::new();
        self.replicas.live_mut(slot)?.finish_rebuild(at, blob, &mut frees)?;
        self.queue.forget_marks(slot);
        self.alloc.free_after_checkpoint(frees);
        Ok(())
    }
}
