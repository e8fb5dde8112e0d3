//! Filling a replica anew from another one's map, when the log no longer reaches back far enough.
//!
//! The new map grows in a slot of its own. Its blocks are volatile (see `alloc`): a crash before the end leaves no
//! trace. The end is one checkpoint, in which the new slot takes the volume over and the old one becomes a deleted
//! replica, whose blocks are then reclaimed as usual.
//!
//! Invariant: an image takes the place of older contents only. Whoever asked for it may be gone, and the log may have gone on since then:
//! what it got has been answered for.

use std::sync::Arc;

use ballast_api::{BLOCK_SIZE, SnapshotId, VolumeId};
use bytes::Bytes;
use tokio::sync::watch;

use crate::alloc::Allocator;
use crate::error::{PoolError, Result};
use crate::format::changes::Changes;
use crate::format::leaf::{LEAF_BLOCKS, Leaf, MapEntry};
use crate::format::lineage::{Snapshot, Standing};
use crate::format::{BLOCK, split_block};
use crate::io::Purpose;
use crate::pool::{Pool, Shared};
use crate::snapshot::visible;
use crate::state::Core;
use crate::state::lineage::Lineage;
use crate::state::replica::{Kind, PENDING, ReplicaState};
use crate::types::{ExportChunk, History, LogMark, MAX_RECORD_BLOCKS};
use crate::versions::{all_versions, whole_version, whole_versions};

/// A piece of an image waits for no more checkpoints than this: those may be busy with what others change all the time.
const CHECKPOINTS: usize = 16;

/// A replica being filled. Dropped before [`Installer::finish`], it leaves no trace.
#[derive(Debug)]
pub struct Installer {
    pool: Pool,
    volume: VolumeId,
    /// The replica that it is for ([`ReplicaState::born`]).
    born: u32,
    slot: u32,
    at: LogMark,
    state: Bytes,
    /// The epochs of the views that an export numbers: those of its snapshots, and the head's.
    views: Vec<u32>,
}

impl Lineage {
    /// Takes over the snapshots of an image, whose next round may have some more, and lack some that were there. Returns the epochs of its views.
    fn follow(&mut self, history: &History) -> Result<Vec<u32>> {
        for snapshot in &mut self.snapshots {
            if history.snapshots.iter().all(|info| info.id != snapshot.id) {
                snapshot.standing = Standing::Hidden;
            }
        }
        let known: Vec<SnapshotId> = visible(&self.snapshots).iter().map(|info| info.id).collect();
        let (old, new) = history.snapshots.split_at(known.len().min(history.snapshots.len()));
        if history.base != self.base || !old.iter().map(|info| info.id).eq(known) {
            return Err(PoolError::invalid("the snapshots of an image are others than before"));
        }
        for info in new {
            self.snapshots.push(Snapshot {
                id: info.id,
                epoch: self.epoch,
                birth: info.birth,
                mark: info.mark,
                blocks: info.blocks.0,
                mapped: info.mapped.0,
                inherited: 0,
                standing: Standing::Visible,
            });
            self.epoch += 1;
        }
        let visible = self.snapshots.iter().filter(|s| s.standing == Standing::Visible);
        Ok(visible.map(|s| s.epoch).chain([self.epoch]).collect())
    }
}

impl Installer {
    pub(crate) fn begin(pool: Pool, volume: VolumeId, at: LogMark, state: Bytes, history: &History) -> Result<Self> {
        let (born, slot, views) = {
            let mut core = pool.shared().core();
            core.check()?;
            let old = *core.by_volume.get(&volume).ok_or(PoolError::UnknownReplica { volume })?;
            let (capacity, log_capacity, user, born) = {
                let rs = core.replica(old)?;
                (rs.capacity, rs.log_capacity, rs.user.clone(), rs.born)
            };
            let slot = core.next_slot;
            core.next_slot += 1;
            let mut rs = ReplicaState::new(slot, Kind::Shadow { dropped: false }, volume, capacity, user);
            rs.owns_shadow = true;
            rs.log_capacity = log_capacity;
            // A clone that is filled anew owns all its blocks: its origin may be elsewhere.
            rs.lineage.base = history.base;
            let views = rs.lineage.follow(history)?;
            core.replicas.insert(slot, rs);
            (born, slot, views)
        };
        Ok(Self { pool, volume, born, slot, at, state, views })
    }

    /// The image has come to its end, and another round brings what has changed since ([`crate::Replica::begin_next_export`]): then it will be
    /// that of this mark, with these snapshots.
    pub fn go_on(&mut self, at: LogMark, state: Bytes, history: &History) -> Result<(), PoolError> {
        let mut core = self.pool.shared().core();
        let filled = core.replicas.get_mut(&self.slot).filter(|rs| rs.kind == Kind::Shadow { dropped: false });
        self.views = filled.ok_or(PoolError::Closed)?.lineage.follow(history)?;
        (self.at, self.state) = (at, state);
        Ok(())
    }

    /// Writes a run of blocks, as [`crate::Exporter::next`] gave them, and in that order.
    pub async fn write(&mut self, chunk: ExportChunk) -> Result<(), PoolError> {
        let ExportChunk { view, lba, holes, births, crcs, payload } = chunk;
        let count = crcs.len() as u64 + u64::from(holes);
        if births.len() != crcs.len() || payload.len() != crcs.len() * BLOCK_SIZE || (holes > 0 && !crcs.is_empty()) {
            return Err(PoolError::invalid("births, checksums and payload differ in length"));
        }
        let Some(view) = self.views.get(view as usize).copied() else {
            return Err(PoolError::invalid(format!("a block of view {view}, and there are {}", self.views.len())));
        };
        for (at, (block, crc)) in payload.chunks_exact(BLOCK_SIZE).zip(&crcs).enumerate() {
            if crc32fast::hash(block) != *crc {
                return Err(PoolError::PayloadMismatch { lba: lba.0 + at as u64, volume: self.volume });
            }
        }
        let capacity = self.pool.shared().core().replicas.get(&self.slot).map_or(0, |rs| rs.capacity);
        if lba.0.checked_add(count).is_none_or(|end| end > capacity) {
            return Err(PoolError::OutOfRange { lba: lba.0, count, capacity });
        }
        let shared = Arc::clone(self.pool.shared());
        for _ in 0..CHECKPOINTS {
            if !shared.core().should_store_image(self.slot) {
                break;
            }
            shared.checkpoint_and_wait().await?;
        }
        if count > 0 {
            let leaves = lba.0 / LEAF_BLOCKS..=(lba.0 + count - 1) / LEAF_BLOCKS;
            shared.load_leaves(self.slot, leaves.collect()).await?;
        }
        let slot = self.slot;
        shared
            .blocking(move |shared| {
                if holes > 0 {
                    drop(shared.make_room(0, Core::room)?);
                    let blocks = (0..u64::from(holes)).map(|at| (lba.0 + at, MapEntry::default())).collect();
                    return shared.install_entries(slot, view, blocks);
                }
                for start in (0..crcs.len()).step_by(MAX_RECORD_BLOCKS) {
                    let end = (start + MAX_RECORD_BLOCKS).min(crcs.len());
                    let bytes = &payload[start * BLOCK_SIZE..end * BLOCK_SIZE];
                    let addrs = shared.install_payload(bytes)?;
                    let entries = (start..end).zip(&addrs).map(|(at, addr)| {
                        let entry = MapEntry::new(*addr, births[at], crcs[at]);
                        (lba.0 + at as u64, entry)
                    });
                    if let Err(e) = shared.install_entries(slot, view, entries.collect()) {
                        let mut core = shared.core();
                        addrs.iter().for_each(|addr| core.alloc.release(*addr));
                        return Err(e);
                    }
                }
                Ok(())
            })
            .await
    }

    /// Replaces the replica: new map, empty log, applied and purged at the mark. Durable on return.
    pub async fn finish(self) -> Result<(), PoolError> {
        let shared = Arc::clone(self.pool.shared());
        let (volume, slot, at) = (self.volume, self.slot, self.at);
        // All leaves have to be read for the blocks they name. That takes long, and checkpoints, which all volumes need, go on meanwhile.
        shared.checkpoint_and_wait().await?;
        let blocks = Arc::new(shared.blocking(move |shared| shared.stored_blocks(slot)).await?);
        loop {
            let old = {
                let core = shared.core();
                let old = core.slot_of(volume)?;
                if core.replica(old)?.born != self.born {
                    // It was deleted, and this one has nothing to do with the image.
                    return Err(PoolError::UnknownReplica { volume });
                }
                old
            };
            if shared.wait_unmapped(old).await {
                continue;
            }
            // Entries on their way to the journal are written to blocks that the old replica is about to give back.
            shared.wait_written().await?;
            let (state, blocks) = (self.state.clone(), Arc::clone(&blocks));
            if shared.blocking(move |shared| shared.finish_install(old, slot, at, state, &blocks)).await? {
                return Ok(());
            }
        }
    }
}

impl Drop for Installer {
    fn drop(&mut self) {
        let mut core = self.pool.shared().core();
        // It has taken the volume over otherwise.
        let Some(rs) = core.replicas.get_mut(&self.slot).filter(|rs| rs.kind == Kind::Shadow { dropped: false }) else {
            return;
        };
        rs.kind = Kind::Shadow { dropped: true };
        rs.lineage.snapshots.clear();
        core.checkpoint.requested = true;
        core.touch();
        self.pool.shared().wake_checkpoint.notify_all();
    }
}

impl Shared {
    /// Writes blocks that nothing refers to yet; returns where they are.
    pub(crate) fn install_payload(&self, payload: &[u8]) -> Result<Vec<u64>> {
        let count = (payload.len() / BLOCK_SIZE) as u64;
        let extents = {
            let mut core = self.make_room(count, Core::room_beside_admitted)?;
            let prefer = core.journal.next_device();
            core.unflushed_install = true;
            let got = core.alloc.allocate(count, prefer);
            got.ok_or_else(|| PoolError::no_space(count, core.alloc.free()))?
        };
        let mut rest = payload;
        for extent in &extents {
            let (device, block) = split_block(extent.addr);
            let (bytes, tail) = rest.split_at((u64::from(extent.len) * BLOCK) as usize);
            rest = tail;
            if let Err(e) = self.devices[device].write_at(block * BLOCK, bytes, Purpose::Payload) {
                self.fence(&e.to_string());
                return Err(e);
            }
        }
        Ok(extents.iter().flat_map(|e| (0..u64::from(e.len)).map(move |i| e.addr + i)).collect())
    }

    /// Maps them in a shadow, as they were in this epoch.
    fn install_entries(&self, slot: u32, epoch: u32, mapped: Vec<(u64, MapEntry)>) -> Result<()> {
        loop {
            let mut core = self.core();
            core.check()?;
            // Given up meanwhile, it is being taken down.
            let filled = core.replicas.get_mut(&slot).filter(|rs| rs.kind == Kind::Shadow { dropped: false });
            let Some(rs) = filled else { return Err(PoolError::Closed) };
            let missing = mapped.iter().map(|(lba, _)| lba / LEAF_BLOCKS).find(|leaf| !rs.leaves.contains_key(leaf));
            if let Some(leaf) = missing {
                drop(core);
                self.load_leaf(slot, leaf)?;
                continue;
            }
            let births = mapped.iter().map(|(_, entry)| entry.birth());
            rs.lineage.youngest = births.max().unwrap_or(0).max(rs.lineage.youngest);
            // What it replaces died in that epoch.
            let head = std::mem::replace(&mut rs.lineage.epoch, epoch);
            let mut frees = Vec::new();
            for (lba, entry) in mapped {
                rs.map_block(lba, entry, &mut frees);
            }
            rs.lineage.epoch = head;
            rs.needs_applied = false;
            let growth = std::mem::take(&mut rs.lineage.growth);
            core.space.expect_versions(growth);
            core.checkpoint.requested |= core.space.wants_checkpoint();
            // Written twice by the sender: nothing durable ever named the first copy, but a checkpoint may have stored
            // the leaf that does, for a later one to read.
            frees.iter().for_each(|addr| core.alloc.set_volatile(*addr));
            core.frees_checkpoint.extend(frees);
            core.unflushed_install = true;
            core.touch();
            return Ok(());
        }
    }
}

impl Shared {
    /// Swaps and checkpoints, with no other checkpoint in between; `false`: not now, a large unmap has begun, or
    /// entries were appended. `blocks`: what the new map has stored.
    fn finish_install(&self, old: u32, new: u32, at: LogMark, state: Bytes, blocks: &Allocator) -> Result<bool> {
        let _one = self.no_checkpoint();
        {
            let mut core = self.core();
            if !core.can_swap(old, new, at)? {
                return Ok(false);
            }
            // From here on they count as used.
            core.alloc.count(blocks);
            core.keep_cached(new);
            core.swap(old, new, at, state)?;
        }
        self.store_installed(new).map(|()| true)
    }

    /// Checkpoints a slot that is `installing`. The caller holds [`Shared::no_checkpoint`].
    pub(crate) fn store_installed(&self, new: u32) -> Result<()> {
        let result = self.checkpoint_once();
        if let Err(e) = &result {
            self.fence(&format!("checkpoint failed: {e}"));
        }
        if let Some(rs) = self.core().replicas.get_mut(&new) {
            rs.installing = None;
        }
        self.space.notify_all();
        result
    }

    /// Waits until an image that has just taken a replica's place is stored. Until then a replay knows only what it replaces.
    pub(crate) async fn wait_installed(&self, volume: VolumeId) -> Result<()> {
        while self.core().is_installing(volume) {
            self.checkpoint_and_wait().await?;
        }
        Ok(())
    }

    /// The blocks of all stored leaves of a slot that nobody changes.
    fn stored_blocks(&self, slot: u32) -> Result<Allocator> {
        let (mut blocks, volume, has_deltas) = {
            let core = self.core();
            let rs = core.replicas.get(&slot).ok_or(PoolError::Closed)?;
            (core.alloc.empty_copy(), rs.volume, rs.lineage.has_deltas())
        };
        let mut from = 0;
        loop {
            let mut stored = whole_versions(&*self.meta, slot, from, u64::MAX, 1024)?;
            let Some((last, _)) = stored.last().copied() else { return Ok(blocks) };
            stored.retain(|(number, _)| *number != last);
            stored.extend(whole_versions(&*self.meta, slot, last, last + 1, usize::MAX)?);
            for versions in stored.chunk_by(|a, b| a.0 == b.0) {
                let number = versions[0].0;
                // A checkpoint may be making deltas of some, so these are read all at once.
                let leaves: Vec<Arc<Leaf>> = match has_deltas {
                    true => all_versions(&*self.meta, volume, slot, number)?.into_iter().map(|v| v.leaf).collect(),
                    false => versions
                        .iter()
                        .map(|(_, version)| whole_version(&*self.meta, volume, slot, number, *version))
                        .collect::<Result<_>>()?,
                };
                // Versions share blocks.
                leaves.iter().flat_map(|leaf| leaf.present()).for_each(|(_, entry)| _ = blocks.claim(entry.addr()));
            }
            from = last + 1;
        }
    }
}

impl crate::state::Core {
    /// Whether a checkpoint should come before more of an image. Each of its views may have a leaf of its own: those are in memory until they are
    /// stored, and large until a later checkpoint has made deltas of them.
    fn should_store_image(&self, slot: u32) -> bool {
        let waiting = self.replicas.get(&slot).map_or(0, |rs| rs.lineage.past.len() as u64);
        self.space.should_wait() || waiting > self.leaf_limit()
    }

    pub(crate) fn is_installing(&self, volume: VolumeId) -> bool {
        let rs = self.by_volume.get(&volume).and_then(|slot| self.replicas.get(slot));
        rs.is_some_and(|rs| rs.installing.is_some())
    }

    /// Whether the new slot may take over now; an error: it never will.
    fn can_swap(&self, old: u32, new: u32, at: LogMark) -> Result<bool> {
        self.check()?;
        if self.replicas.get(&new).is_none_or(|rs| rs.kind != (Kind::Shadow { dropped: false })) {
            return Err(PoolError::Closed);
        }
        let rs = self.replica(old)?;
        if let Some(newer) = [rs.last(), rs.applied].into_iter().flatten().find(|mark| mark.index > at.index) {
            let why =
                format!("an image of entry {} came when there was entry {}: it is dropped", at.index, newer.index);
            return Err(PoolError::invalid(why));
        }
        Ok(!rs.unmapping && rs.log.back().is_none_or(|entry| entry.seq != PENDING))
    }

    /// Counts the blocks of a slot's leaves in memory as used.
    fn keep_cached(&mut self, slot: u32) {
        let Some(rs) = self.replicas.get(&slot) else { return };
        for leaf in rs.leaves.values().map(|cached| &cached.leaf).chain(rs.lineage.past.values()) {
            leaf.present().for_each(|(_, entry)| self.alloc.clear_volatile(entry.addr()));
        }
    }

    /// The new slot takes the volume over.
    fn swap(&mut self, old: u32, new: u32, at: LogMark, state: Bytes) -> Result<()> {
        let mut frees = Vec::new();
        let rs = self.replica_mut(old)?;
        rs.kind = Kind::Deleted;
        rs.hide_snapshots();
        rs.waiters.clear();
        rs.drop_log(&mut frees);
        let keep_after = rs.changes.keep_after;
        let (volume, hard_state, born) = (rs.volume, rs.hard_state.clone(), rs.born);
        // Those who watch the replica's checkpoints go on watching.
        let watchers = std::mem::replace(&mut rs.checkpointed, watch::Sender::new(None));
        // Their cause is the checkpoint that contains the swap.
        for addr in frees {
            self.alloc.set_volatile(addr);
            self.frees_checkpoint.push(addr);
        }
        let rs = self.replicas.get_mut(&new).ok_or(PoolError::Closed)?;
        rs.kind = Kind::Live;
        rs.born = born;
        rs.installing = Some(old);
        rs.hard_state = hard_state;
        rs.checkpointed = watchers;
        rs.restart_log(at, state);
        rs.changes = Changes { keep_after, ..Changes::unknown_until(at.index) };
        self.by_volume.insert(volume, new);
        self.touch();
        Ok(())
    }
}
