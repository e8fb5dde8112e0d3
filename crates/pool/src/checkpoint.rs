//! Checkpoints: the state of the pool in one atomic step of the metadata store, so that the journal before it is free.
//!
//! 1. *Reclaim*: blocks of deleted replicas and snapshots, some leaves at a time (`reclaim.rs`, `collect.rs`).
//! 2. *Freeze*, under the lock: what changed is cloned (leaves by reference count). The cut is the last durable batch S:
//!    entries of later batches are left out, their blocks count as free (see `alloc`).
//! 3. *Commit*: everything goes to the metadata store in one transaction, while I/O goes on.
//! 4. *Release*: journal space up to S, blocks whose only cause is this checkpoint; clean leaves may be dropped again.
//!
//! A checkpoint may contain the effect of a truncation, purge, creation, deletion or new hard state whose record comes in
//! a batch after S: replaying those is idempotent.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Instant;

use tokio::sync::oneshot;

use crate::alloc::RegionImage;
use crate::error::{PoolError, Result};
use crate::format::leaf::{Births, Leaf};
use crate::format::lineage::{Origin, Snapshot, Standing};
use crate::format::log::{CHUNK, encode_chunk};
use crate::format::root::{ROOT_KEY, ReplicaRecord, Root, SlotKind, chunk_key, leaf_key, region_key, replica_key};
use crate::meta::Change;
use crate::pool::Shared;
use crate::state::replica::{Kind, ReplicaState};
use crate::state::{Core, Pending};
use crate::types::LogMark;

/// Slot, applied mark and blob of a replica.
type Saved = (u32, Option<LogMark>, Option<(LogMark, bytes::Bytes)>);

/// A version of a leaf that is being stored.
struct FrozenLeaf {
    slot: u32,
    number: u64,
    version: u32,
    leaf: Arc<Leaf>,
    births: Arc<Births>,
    /// Below it is another one, of an older snapshot or of a clone's origin, which an absent one would show.
    covers: bool,
}

/// What was frozen.
struct Image {
    seq: u64,
    changes: Vec<Change>,
    leaves: Vec<FrozenLeaf>,
    regions: Vec<(u8, u32, RegionImage)>,
    /// Applied mark and blob of each replica that was written.
    marks: Vec<Saved>,
    frees: Vec<u64>,
    removed: Vec<u32>,
    /// Snapshots that are not in it any more, with their slots.
    retired: Vec<(u32, u32)>,
    flush: bool,
}

impl ReplicaState {
    /// What the checkpoint stores of this replica; entries of batches after `seq` are left out.
    fn freeze(&mut self, seq: u64, without: &[u32], changes: &mut Vec<Change>) {
        let slot = self.slot;
        let included = self.log.iter().rposition(|entry| entry.seq <= seq).map_or(0, |at| at as u64 + 1);
        let bounds = (included > 0).then(|| (self.first, self.first + included - 1));
        let mut chunks = None;
        if let Some((first, last)) = bounds {
            let dirty_from = self.unstored_from.max(first);
            let (low, high) = (first / CHUNK, last / CHUNK);
            for chunk in dirty_from / CHUNK..=high {
                let from = (chunk * CHUNK).max(first);
                let to = ((chunk + 1) * CHUNK).min(last + 1);
                if from.max(dirty_from) < to {
                    let entries = (from..to).filter_map(|index| self.entry(index)).map(|entry| &entry.stored);
                    changes.push(Change::Put(chunk_key(slot, chunk), encode_chunk(slot, entries)));
                }
            }
            self.unstored_from = last + 1;
            chunks = Some((low, high));
        }
        if let Some((low, high)) = self.stored_chunks {
            for chunk in low..=high {
                if chunks.is_none_or(|(new_low, new_high)| chunk < new_low || chunk > new_high) {
                    changes.push(Change::Delete(chunk_key(slot, chunk)));
                }
            }
        }
        self.stored_chunks = chunks;
        let mut dead = Vec::new();
        for entry in self.log.iter().take(included as usize).filter(|entry| entry.has_dead()) {
            let blocks = (0..entry.blocks() as usize).filter(|block| entry.is_dead(*block));
            dead.extend(blocks.map(|block| (entry.stored.mark.index, block as u8)));
        }
        let record = ReplicaRecord {
            kind: match self.kind {
                Kind::Live if self.truncating > 0 => SlotKind::Truncated,
                Kind::Live => SlotKind::Live,
                Kind::Deleted => SlotKind::Deleted,
                Kind::Shadow { .. } => SlotKind::Shadow,
            },
            volume: self.volume,
            blocks: self.capacity,
            user: self.user.clone(),
            purged: self.purged,
            applied: self.applied,
            committed: self.committed,
            hard_state: self.hard_state.clone(),
            blob: self.blob.clone(),
            mapped: self.mapped,
            log: bounds,
            dead,
            lineage: self.lineage.freeze(slot, without, changes),
            changes: Some(self.changes.clone()),
        };
        changes.push(Change::Put(replica_key(slot), record.encode()));
        self.dirty = false;
        self.records_since_checkpoint = 0;
        self.blocks_since_checkpoint = 0;
    }
}

impl Core {
    /// Whether somebody waits for a checkpoint.
    fn is_checkpoint_awaited(&self) -> bool {
        let is_ending = self.closing || self.draining || self.options.manual;
        is_ending || self.checkpoint.is_awaited || !self.checkpoint.waiters.is_empty()
    }

    /// How much is used of what the next checkpoint makes room in; at 1 writes wait for it.
    pub(crate) fn used_until_checkpoint(&self) -> f64 {
        self.journal.used().max(self.space.used_until_checkpoint()).max(self.leaves_used())
    }

    fn freeze(&mut self) -> Image {
        let seq = self.journal.durable_seq;
        let mut image = Image {
            seq,
            changes: std::mem::take(&mut self.changes),
            leaves: Vec::new(),
            regions: self.alloc.take_dirty(),
            marks: Vec::new(),
            frees: std::mem::take(&mut self.frees_checkpoint),
            removed: std::mem::take(&mut self.removed_slots),
            retired: Vec::new(),
            flush: std::mem::take(&mut self.unflushed_install),
        };
        self.frees_frozen = image.frees.len();
        for slot in &image.removed {
            image.changes.push(Change::Delete(replica_key(*slot)));
        }
        let origins: HashSet<Origin> = self.replicas.values().filter_map(|rs| rs.lineage.origin).collect();
        for (slot, rs) in &mut self.replicas {
            if !rs.dirty || image.removed.contains(slot) {
                continue;
            }
            let held = rs.lineage.snapshots.iter().rev().find(|s| s.standing == Standing::Held).map(|s| s.epoch);
            let floor = rs.is_taken_down_to();
            // What an image has is counted once, when it is complete (`install.rs`): until then all of it stays.
            let is_filled = rs.kind == (Kind::Shadow { dropped: false });
            let needless = |s: &&Snapshot| {
                s.standing == Standing::Hidden
                    && !is_filled
                    && floor != Some(s.epoch)
                    && !origins.contains(&Origin { slot: *slot, epoch: s.epoch })
                    // Whoever reads may go on from there (`export.rs`), and births are told apart by what is in the list.
                    && held.is_none_or(|held| held < s.epoch)
            };
            let without: Vec<u32> = rs.lineage.snapshots.iter().filter(needless).map(|s| s.epoch).collect();
            let births = Arc::new(rs.births(self.space.is_nearly_short()));
            rs.freeze(seq, &without, &mut image.changes);
            image.retired.extend(without.into_iter().map(|epoch| (*slot, epoch)));
            image.marks.push((*slot, rs.applied, rs.blob.clone()));
            let cloned = rs.lineage.origin.is_some();
            let mut take = |number: u64, version: u32, leaf: &Arc<Leaf>| {
                let covers = version > 0 || cloned;
                let (leaf, births) = (Arc::clone(leaf), Arc::clone(&births));
                image.leaves.push(FrozenLeaf { slot: *slot, number, version, leaf, births, covers });
            };
            rs.lineage.past.iter().for_each(|((number, version), leaf)| take(*number, *version, leaf));
            for (number, cached) in rs.leaves.iter_mut().filter(|(_, cached)| cached.dirty) {
                cached.dirty = false;
                cached.frozen = true;
                take(*number, cached.version, &cached.leaf);
            }
        }
        let root = Root {
            seq,
            crc: self.journal.durable_crc,
            incarnation: self.journal.durable_incarnation,
            heads: self.journal.durable_heads.clone(),
            next_slot: self.next_slot,
            checkpoint: self.checkpoint.count + 1,
        };
        image.changes.push(Change::Put(ROOT_KEY.to_vec(), root.encode()));
        self.checkpoint.dirty_since = None;
        self.checkpoint.requested = false;
        self.checkpoint.is_awaited = false;
        self.space.frozen(self.queue.iter().map(Pending::header_bytes).sum());
        image
    }

    fn release(&mut self, image: Image) {
        self.journal.release(image.seq);
        self.checkpoint.count += 1;
        self.checkpoint.generation += 1;
        for addr in image.frees {
            self.alloc.release(addr);
        }
        self.frees_frozen = 0;
        for slot in image.removed {
            let origin = self.replicas.remove(&slot).and_then(|rs| rs.lineage.origin);
            // Perhaps it was the last one who needed the snapshot.
            if let Some(rs) = origin.and_then(|origin| self.replicas.get_mut(&origin.slot)) {
                rs.dirty = true;
                self.checkpoint.requested = true;
            }
        }
        for FrozenLeaf { slot, number, version, leaf, .. } in image.leaves {
            let Some(rs) = self.replicas.get_mut(&slot) else { continue };
            // Written to meanwhile, and then put aside, it is another one, which nobody has stored.
            if rs.lineage.past.get(&(number, version)).is_some_and(|now| Arc::ptr_eq(now, &leaf)) {
                rs.lineage.past.remove(&(number, version));
            }
            if let Some(cached) = rs.leaves.get_mut(&number) {
                cached.frozen = false;
            }
            drop(leaf);
        }
        for (slot, epoch) in image.retired {
            if let Some(rs) = self.replicas.get_mut(&slot) {
                rs.lineage.retire(epoch, self.checkpoint.count);
                self.checkpoint.requested = true;
            }
        }
        for (slot, applied, blob) in image.marks {
            if let Some(rs) = self.replicas.get_mut(&slot) {
                rs.saved_blob = blob;
                // A replay begins behind them from now on.
                rs.skips.retain(|index| Some(*index) > applied.map(|mark| mark.index));
                rs.publish_at(applied);
            }
        }
        self.evict(usize::MAX);
    }
}

impl Shared {
    /// Makes a checkpoint. One at a time; blocks.
    pub(crate) fn run_checkpoint(&self) -> Result<()> {
        let _one = self.no_checkpoint();
        let waiters = {
            let mut core = self.core();
            if let Some(reason) = &core.fenced {
                return Err(PoolError::Fenced { reason: reason.clone() });
            }
            self.meta.pace().note_used(core.used_until_checkpoint());
            if !core.is_checkpoint_awaited() {
                self.meta.pace().take_time();
            }
            std::mem::take(&mut core.checkpoint.waiters)
        };
        let result = self.reclaim().and_then(|more| self.checkpoint_once().map(|()| more));
        self.meta.pace().hurry();
        match &result {
            Ok(more) => {
                self.core().checkpoint.requested |= more;
                waiters.into_iter().for_each(|waiter| drop(waiter.send(Ok(()))));
            }
            Err(e) => {
                let reason = e.to_string();
                self.fence(&format!("checkpoint failed: {reason}"));
                waiters
                    .into_iter()
                    .for_each(|waiter| drop(waiter.send(Err(PoolError::Fenced { reason: reason.clone() }))));
            }
        }
        self.space.notify_all();
        result.map(|_| ())
    }

    pub(crate) fn checkpoint_once(&self) -> Result<()> {
        let image = {
            let mut core = self.core();
            let image = core.freeze();
            self.meta.pace().note_used(core.used_until_checkpoint());
            image
        };
        // There may be room for metadata: what was counted goes to the store.
        self.space.notify_all();
        self.commit(image)
    }

    fn commit(&self, mut image: Image) -> Result<()> {
        if image.flush {
            self.devices.iter().try_for_each(|device| device.flush())?;
        }
        let mut changes = std::mem::take(&mut image.changes);
        for FrozenLeaf { slot, number, version, leaf, births, covers } in &image.leaves {
            let key = leaf_key(*slot, *number, *version);
            let absent = leaf.is_empty() && !covers;
            let put = |key| Change::PutLeaf(key, Arc::clone(leaf), Arc::clone(births));
            changes.push(if absent { Change::Delete(key) } else { put(key) });
        }
        for (device, region, bits) in std::mem::take(&mut image.regions) {
            let key = region_key(device, region);
            let empty = bits.words().all(|word| word == 0);
            changes.push(if empty { Change::Delete(key) } else { Change::PutRegion(key, bits) });
        }
        self.meta.commit(changes)?;
        let mut core = self.core();
        core.release(image);
        let outdated = core.replicas.values().any(ReplicaState::may_have_deltas);
        core.checkpoint.requested |= core.space.checkpointed(self.meta.room(), outdated);
        core.takes_no_writes();
        Ok(())
    }

    /// A checkpoint of a manual pool, with some work while it is on its way to the store.
    #[cfg(feature = "sim")]
    pub(crate) fn checkpoint_while(&self, work: impl FnOnce()) -> Result<()> {
        let _one = self.no_checkpoint();
        let more = self.reclaim()?;
        let image = self.core().freeze();
        work();
        self.commit(image)?;
        self.core().checkpoint.requested |= more;
        Ok(())
    }

    /// Asks for a checkpoint and waits for it.
    pub(crate) async fn checkpoint_and_wait(&self) -> Result<()> {
        if self.manual {
            return self.run_checkpoint();
        }
        let rx = {
            let mut core = self.core();
            core.check()?;
            let (tx, rx) = oneshot::channel();
            core.checkpoint.waiters.push(tx);
            rx
        };
        self.meta.pace().hurry();
        self.wake_checkpoint.notify_all();
        self.hear(rx).await
    }
}

impl ReplicaState {
    /// A checkpoint with this applied mark is durable.
    fn publish_at(&mut self, applied: Option<LogMark>) {
        let now = std::mem::replace(&mut self.applied, applied);
        self.publish_checkpoint();
        self.applied = now;
    }
}

/// The checkpointer.
pub(crate) fn thread(shared: &Shared) {
    loop {
        let due = {
            let core = shared.core();
            if core.closing || core.fenced.is_some() {
                return;
            }
            let late = |since: Instant| since.elapsed() >= core.options.checkpoint_after;
            core.checkpoint.requested
                || !core.checkpoint.waiters.is_empty()
                || core.checkpoint.dirty_since.is_some_and(late)
        };
        if !due {
            let core = shared.core();
            if !core.checkpoint.requested && core.checkpoint.waiters.is_empty() && !core.closing {
                drop(shared.wait(&shared.wake_checkpoint, core));
            }
            continue;
        }
        if shared.run_checkpoint().is_err() {
            return;
        }
    }
}
