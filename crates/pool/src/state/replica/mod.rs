//! One replica in memory: its map, and five parts with private fields.
//!
//! | part | holds |
//! |---|---|
//! | [`Log`] | entries, purge and commit marks, hard state |
//! | [`ApplyState`] | the applied mark, skipped entries, a bulk apply in progress |
//! | [`CheckpointState`] | what the store has, and what the next checkpoint must write |
//! | [`RebuildState`] | rebuild progress and change tracking |
//! | [`DamageState`] | lost tails, damaged blocks, a corrupt map |
//!
//! The transitions that span several parts are in [`logging`], [`mapping`], [`freezing`], [`rebuilding`]
//! and [`recovery`]. Those that move a log mark end with [`ReplicaState::validate`].
//!
//! A written block has up to two owners: its log entry, whose payload stays readable until the entry is
//! purged, and the map. It is free when both are gone:
//! * overwritten or unmapped while the entry is in the log: *dead*, and freed by the purge;
//! * overwritten or unmapped after the purge: freed immediately;
//! * truncated, and so never applied: freed immediately;
//! * shown by a snapshot or owned by a clone's origin: kept (see [`crate::blockmap`]).
//!
//! The transitions only report freed blocks in `frees`. The allocator decides when they are reused.

mod apply;
mod checkpoint;
mod damage;
mod entry;
mod log;
mod rebuild;

mod freezing;
mod logging;
mod mapping;
mod rebuilding;
mod recovery;

use std::sync::Arc;

use ballast_api::VolumeId;
use bytes::Bytes;

use super::Published;
use crate::blockmap::BlockMap;
use crate::error::{PoolError, Result};
use crate::format::changes::Changes;
use crate::format::checksum::UNKNOWN_CRC;
use crate::format::integrity::{Integrity, LEAF_LOST, LostTail};
use crate::format::leaf::LEAF_BLOCKS;
use crate::invariant::{Invariant, Monitor};
use crate::planted::PoolBug;
use crate::types::LogMark;
use apply::{ApplyState, Blob};
use checkpoint::CheckpointState;
use damage::DamageState;
use log::Log;
use rebuild::RebuildState;

pub(crate) use entry::Entry;
pub(super) use freezing::FrozenReplica;
pub(crate) use mapping::{Applied, LeafChange};

/// What a slot holds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    Live,
    /// Deleted, or replaced by a rebuild.
    Deleted,
    /// Being filled by a full rebuild.
    Staging,
    /// Left by a full rebuild that did not finish.
    Abandoned,
}

impl Kind {
    /// Whether checkpoints tear the slot down.
    pub(crate) fn is_gone(self) -> bool {
        matches!(self, Self::Deleted | Self::Abandoned)
    }
}

#[derive(Debug)]
pub(crate) struct ReplicaState {
    slot: u32,
    first_slot: u32,
    kind: Kind,
    volume: VolumeId,
    capacity: u64,
    log_capacity: u64,
    user: Bytes,
    map: BlockMap,
    log: Log,
    apply: ApplyState,
    checkpoint: CheckpointState,
    rebuild: RebuildState,
    damage: DamageState,
    published: Arc<Published>,
    monitor: Monitor,
}

/// Queries.
impl ReplicaState {
    pub(crate) fn slot(&self) -> u32 {
        self.slot
    }

    /// The replica's first slot since the pool was opened. This identifies it across rebuilds.
    pub(crate) fn first_slot(&self) -> u32 {
        self.first_slot
    }

    pub(crate) fn kind(&self) -> Kind {
        self.kind
    }

    pub(crate) fn volume(&self) -> VolumeId {
        self.volume
    }

    /// The size of the volume in blocks.
    pub(crate) fn capacity(&self) -> u64 {
        self.capacity
    }

    /// The capacity for new entries, which is larger while a resize is uncommitted. It is not stored.
    pub(crate) fn log_capacity(&self) -> u64 {
        self.log_capacity
    }

    pub(crate) fn published(&self) -> &Arc<Published> {
        &self.published
    }

    pub(crate) fn user(&self) -> &Bytes {
        &self.user
    }

    pub(crate) fn map(&self) -> &BlockMap {
        &self.map
    }

    pub(crate) fn log(&self) -> &Log {
        &self.log
    }

    pub(crate) fn checkpoint(&self) -> &CheckpointState {
        &self.checkpoint
    }

    pub(crate) fn changes(&self) -> &Changes {
        self.rebuild.changes()
    }

    pub(crate) fn integrity(&self) -> &Integrity {
        self.damage.integrity()
    }

    /// Whether it is forked, or a verification has found other contents than the majority's.
    pub(crate) fn differs_from_group(&self) -> bool {
        self.integrity().diverged_at.is_some_and(|index| index != LEAF_LOST)
    }

    pub(crate) fn doubtful_from(&self) -> Option<u64> {
        self.damage.doubtful_from()
    }

    pub(crate) fn entry(&self, index: u64) -> Option<&Entry> {
        self.log.entry(index)
    }

    /// The last entry, or the last purged one.
    pub(crate) fn last(&self) -> Option<LogMark> {
        self.log.last()
    }

    pub(crate) fn purged_index(&self) -> u64 {
        self.log.purged().map_or(0, |mark| mark.index)
    }

    pub(crate) fn applied(&self) -> Option<LogMark> {
        self.apply.applied()
    }

    pub(crate) fn applied_index(&self) -> Option<u64> {
        self.applied().map(|mark| mark.index)
    }

    pub(crate) fn next_to_apply(&self) -> u64 {
        self.applied_index().map_or(self.log.indices().start, |index| index + 1)
    }

    /// The caller's state, and the entry at which it is valid.
    pub(crate) fn blob(&self) -> Option<&Blob> {
        self.apply.blob()
    }

    /// Whether a large unmap or a rollback is half done.
    pub(crate) fn is_bulk_applying(&self) -> bool {
        self.apply.is_bulk()
    }

    /// Whether a delta rebuild is unfinished.
    pub(crate) fn is_rebuilding(&self) -> bool {
        self.changes().rebuild.is_some()
    }

    /// Whether a rebuild has replaced the replica's contents, and that is not durable yet.
    pub(crate) fn is_installing(&self) -> bool {
        self.rebuild.installing().is_some()
    }

    /// Whether the blocks of a slot that is gone are marked as used in the allocator.
    pub(super) fn has_allocated_blocks(&self) -> bool {
        self.kind == Kind::Deleted || self.rebuild.is_staged_here()
    }

    /// Why only a rebuild from an empty map can repair the replica, if that is so.
    pub(crate) fn map_fault(&self) -> Option<String> {
        self.damage.map_fault()
    }

    /// How many of a leaf's blocks lie inside the volume.
    pub(crate) fn blocks_in_leaf(&self, number: u64) -> u64 {
        self.capacity.saturating_sub(number * LEAF_BLOCKS).min(LEAF_BLOCKS)
    }

    /// Dead blocks of applied entries.
    pub(super) fn kept_for_followers(&self) -> u64 {
        let applied = self.applied_index();
        let ahead = self.log.entries().rev().take_while(|entry| Some(entry.index()) > applied);
        self.log.log_only() - ahead.map(Entry::blocks).sum::<u64>()
    }

    /// Blocks that will be freed automatically: those of a rebuild's second copy, or of a deleted replica.
    pub(super) fn transient_blocks(&self) -> u64 {
        let lineage = self.map.lineage();
        let is_transient = match self.kind {
            Kind::Live => false,
            Kind::Staging | Kind::Abandoned => true,
            // Clones may need it for a long time.
            Kind::Deleted => lineage.snapshots.is_empty(),
        };
        if is_transient { (self.map.mapped() + lineage.held).saturating_sub(lineage.inherited) } else { 0 }
    }

    pub(crate) fn gap(&self, got: u64, hint: &'static str) -> PoolError {
        let log = match self.log.bounds() {
            Some((first, last)) => format!("holds {first}..={last}"),
            None => format!("is empty, purged up to {:?}", self.log.purged().map(|mark| mark.index)),
        };
        PoolError::LogGap { volume: self.volume, got, log, hint }
    }

    /// Whether `index` continues the log.
    pub(crate) fn check_next(&self, index: u64) -> Result<()> {
        match self.last() {
            Some(last) if last.index.checked_add(1) != Some(index) => {
                Err(self.gap(index, "Append consecutive indices, or truncate first"))
            }
            _ if index >= 1 << 48 => Err(PoolError::invalid("log indices have 48 bits")),
            _ => Ok(()),
        }
    }

    pub(crate) fn check_not_rebuilding(&self) -> Result<()> {
        if self.is_rebuilding() { Err(PoolError::invalid("the replica is being rebuilt")) } else { Ok(()) }
    }
}

/// Changes that concern nothing else in the pool. Other layers make them through
/// [`State::update_replica`](super::State::update_replica).
impl ReplicaState {
    /// Allows entries that name blocks up to `blocks`. The limit never shrinks.
    pub(crate) fn expect_capacity(&mut self, blocks: u64) {
        self.log_capacity = self.log_capacity.max(blocks);
    }

    /// Extends the volume. A smaller size changes nothing.
    pub(crate) fn grow(&mut self, blocks: u64) {
        self.capacity = self.capacity.max(blocks);
        self.expect_capacity(self.capacity);
    }

    /// Keeps births after `index` exact, for delta rebuilds.
    pub(crate) fn track_changes_after(&mut self, index: u64) {
        self.rebuild.track_after(index);
    }

    pub(crate) fn note_damaged(&mut self, lba: u64, crc: u32) {
        self.damage.note_damaged(lba, crc);
    }

    /// A relative has lost a block. The review of the list finds out whether this replica shares it.
    pub(crate) fn suspect_shared(&mut self, lba: u64, crc: u32) {
        if lba < self.capacity() && crc != UNKNOWN_CRC {
            self.damage.note_damaged(lba, crc);
        }
    }

    pub(crate) fn forget_damaged(&mut self, lba: u64, crc: u32) {
        self.damage.forget_damaged(lba, crc);
    }

    pub(crate) fn mark_diverged(&mut self, index: u64) {
        self.damage.mark_diverged(index);
    }

    pub(crate) fn end_doubt(&mut self) {
        self.damage.doubt(None);
    }

    pub(crate) fn clear_fork(&mut self) {
        self.damage.clear_fork();
    }

    pub(crate) fn accept_lost_leaves(&mut self) {
        self.damage.accept_lost_leaves();
    }

    /// The snapshot must map nothing beyond `blocks`.
    pub(crate) fn shrink_snapshot(&mut self, mark: LogMark, blocks: u64) {
        self.map.shrink_snapshot(mark, blocks);
    }

    /// Replaces the lost tail with `remaining`, if it still is `known`.
    pub(crate) fn narrow_lost_tail(&mut self, known: LostTail, remaining: Option<LostTail>) {
        self.damage.narrow_lost_tail(known, remaining);
    }
}

impl ReplicaState {
    /// An empty live replica.
    pub(super) fn new(slot: u32, volume: VolumeId, capacity: u64, user: Bytes) -> Self {
        Self {
            slot,
            first_slot: slot,
            kind: Kind::Live,
            volume,
            capacity,
            log_capacity: capacity,
            user,
            map: BlockMap::new(slot, volume),
            log: Log::default(),
            apply: ApplyState::default(),
            checkpoint: CheckpointState::new(),
            rebuild: RebuildState::default(),
            damage: DamageState::default(),
            published: Arc::default(),
            monitor: Monitor::default(),
        }
    }

    pub(super) fn publish_to(&mut self, published: Arc<Published>) {
        self.published = published;
    }

    /// For changes that concern the map alone: paging, holds and garbage collection.
    pub(super) fn map_mut(&mut self) -> &mut BlockMap {
        &mut self.map
    }

    /// Makes the next checkpoint store the replica.
    pub(super) fn mark_dirty(&mut self) {
        self.checkpoint.mark_dirty();
    }

    pub(super) fn lose_tail(&mut self, lost: LostTail) {
        if !PoolBug::ForgottenTail.is_planted() {
            self.damage.lose_tail(lost);
            self.mark_dirty();
        }
    }

    pub(super) fn mark_map_corrupt(&mut self, error: &PoolError) {
        self.damage.mark_map_corrupt(error);
    }

    /// Returns whether a checkpoint must store this.
    pub(super) fn note_damaged_leaf(&mut self, number: u64, error: &PoolError) -> bool {
        let is_new = self.damage.note_damaged_leaf(number, error);
        if is_new {
            self.mark_dirty();
        }
        is_new
    }

    /// Hides the snapshots and drops the log. Checkpoints free the map later.
    pub(super) fn delete(&mut self, frees: &mut Vec<u64>) {
        self.kind = Kind::Deleted;
        self.map.hide_snapshots();
        self.log.abandon_waiters();
        self.drop_log(frees);
    }

    /// Starts to check invariants. A replica that recovery found with its marks out of order is exempt,
    /// because the devices are at fault then, and the other replicas must still be served.
    pub(super) fn attach(&mut self, monitor: &Monitor) {
        if self.kind == Kind::Live && !self.marks_are_ordered() {
            tracing::warn!(volume = %self.volume, marks = self.describe_marks(), "the stored log marks are out of order");
        } else {
            self.monitor = monitor.clone();
        }
    }

    fn marks_are_ordered(&self) -> bool {
        let [purged, covered, applied, last] = self.marks();
        // An install moves the other marks first, and its checkpoint follows.
        let is_covered = self.is_installing() || (purged <= covered && covered <= applied);
        is_covered && purged <= applied && applied <= last
    }

    fn marks(&self) -> [Option<u64>; 4] {
        [self.log.purged(), self.checkpoint.covered(), self.applied(), self.last()].map(|mark| Some(mark?.index))
    }

    fn describe_marks(&self) -> String {
        let [purged, covered, applied, last] = self.marks();
        format!("slot {}: purged {purged:?}, checkpointed {covered:?}, applied {applied:?}, last {last:?}", self.slot)
    }

    /// Checks the invariants that take constant time. Only a live replica has a log for its marks to be in.
    #[track_caller]
    fn validate(&self) {
        if self.kind != Kind::Live {
            return;
        }
        self.log.validate(&self.monitor);
        self.monitor.check(self.marks_are_ordered(), Invariant::MarkOrder, || self.describe_marks());
        let details = || format!("slot {} has a bulk apply during a delta rebuild", self.slot);
        self.monitor.check(!(self.is_bulk_applying() && self.is_rebuilding()), Invariant::RebuildExclusive, details);
    }
}
