//! The map: volume blocks to pool blocks, in leaves of 512 that are paged in on demand.
//!
//! Changed leaves stay in memory until a checkpoint has written them; the others are dropped when there are too many
//! (second chance). A leaf that is read while a checkpoint commits may be an old one: the reader notices by the
//! checkpoint generation and reads again.

pub(crate) mod ahead;
mod peek;

pub(crate) use peek::Missed;

use std::sync::Arc;

use tokio::sync::oneshot;

use crate::error::{PoolError, Result};
use crate::format::leaf::{LEAF_BLOCKS, Leaf};
use crate::pool::Shared;
use crate::state::replica::{CachedLeaf, Kind, ReplicaState};
use crate::state::{Applied, Core};
use crate::types::LogMark;
use crate::views::{HEAD, Version};

/// Leaves that one insertion looks at for something to drop: the lock is held.
const EVICT_LOOKS: usize = 64;
/// Entries applied in one go under the lock.
const APPLY_AT_ONCE: u64 = 256;

impl Core {
    /// Puts a leaf that was read into memory, unless it is there.
    pub(crate) fn insert_leaf(&mut self, slot: u32, number: u64, (version, leaf): Version) {
        let Some(rs) = self.replicas.get_mut(&slot) else { return };
        if rs.leaves.contains_key(&number) {
            return;
        }
        rs.leaves.insert(number, CachedLeaf { leaf, version, dirty: false, frozen: false, hot: true });
        self.leaves += 1;
        self.lru.push_back((slot, number));
        self.evict(EVICT_LOOKS);
    }

    /// Leaves that are kept in memory, unless they are changed.
    pub(crate) fn leaf_limit(&self) -> u64 {
        (self.options.map_memory / size_of::<Leaf>() as u64).max(16)
    }

    /// How many changed leaves there are beyond that, of the most that there may be: half as many again. Whoever changes more has to wait
    /// for a checkpoint.
    pub(crate) fn leaves_used(&self) -> f64 {
        let limit = self.leaf_limit();
        self.leaves.saturating_sub(limit) as f64 / (limit / 2) as f64
    }

    fn too_many_leaves(&self) -> bool {
        self.leaves_used() > 1.0
    }

    /// Drops clean leaves while there are too many.
    pub(crate) fn evict(&mut self, looks: usize) {
        let limit = self.leaf_limit();
        // The first look at a leaf may only say that it was used. With few looks the newest leaf must not see a second one.
        let all = if looks == usize::MAX { 2 * self.lru.len() } else { self.lru.len() };
        let mut look = all.min(looks);
        while self.leaves > limit && look > 0 {
            look -= 1;
            let Some((slot, number)) = self.lru.pop_front() else { break };
            let Some(rs) = self.replicas.get_mut(&slot) else { continue };
            let Some(cached) = rs.leaves.get_mut(&number) else { continue };
            if cached.dirty || cached.frozen || std::mem::take(&mut cached.hot) {
                self.lru.push_back((slot, number));
                continue;
            }
            rs.leaves.remove(&number);
            self.leaves -= 1;
        }
        // Mostly dirty: a checkpoint cleans them.
        if self.leaves > limit + limit / 4 {
            self.checkpoint.requested = true;
        }
    }
}

impl Shared {
    /// Reads a leaf from the store into memory. Blocks.
    pub(crate) fn load_leaf(&self, slot: u32, number: u64) -> Result<()> {
        loop {
            let generation = {
                let core = self.core();
                core.check()?;
                let Some(rs) = core.replicas.get(&slot) else { return Err(PoolError::Closed) };
                if rs.leaves.contains_key(&number) {
                    return Ok(());
                }
                core.checkpoint.generation
            };
            let found = self.view_leaf(slot, HEAD, number)?;
            let mut core = self.core();
            // Of a replica that is taken down it may be given back already; in memory it would be given back again.
            let stays = |rs: &&ReplicaState| match rs.kind {
                Kind::Live | Kind::Shadow { dropped: false } => true,
                Kind::Deleted | Kind::Shadow { dropped: true } => rs.lineage.last_shows(found.0),
            };
            let rs = core.replicas.get(&slot).filter(stays);
            if rs.is_none() {
                return Err(PoolError::Closed);
            }
            if core.checkpoint.generation == generation {
                core.insert_leaf(slot, number, found);
                return Ok(());
            }
        }
    }

    /// Runs blocking work on a reader thread; on this one in a manual pool.
    pub(crate) async fn blocking<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        if self.manual {
            return work(self);
        }
        let (tx, rx) = oneshot::channel();
        let shared = Arc::clone(self);
        self.jobs.run(move || {
            let _ = tx.send(work(&shared));
        });
        self.hear(rx).await
    }

    /// Reads leaves from the store into memory.
    pub(crate) async fn load_leaves(self: &Arc<Self>, slot: u32, leaves: Vec<u64>) -> Result<()> {
        self.blocking(move |shared| leaves.iter().try_for_each(|leaf| shared.load_leaf(slot, *leaf))).await
    }

    /// Unmaps a range of many leaves, leaf by leaf.
    fn large_unmap(&self, slot: u32, mark: LogMark, lba: u64, count: u64) -> Result<()> {
        self.apply_slowly(slot, mark, |frees| self.unmap_leaves(slot, lba, count, frees))
    }

    /// Changes many leaves, one after another; the entry counts as applied at the end. What it frees so far is
    /// kept back until then: only the Applied record with this index justifies a reuse.
    pub(crate) fn apply_slowly(
        &self,
        slot: u32,
        mark: LogMark,
        change: impl FnOnce(&mut Vec<u64>) -> Result<()>,
    ) -> Result<()> {
        {
            let mut core = self.core();
            let rs = core.replica_mut(slot)?;
            if rs.unmapping {
                return Err(PoolError::invalid("apply was called while another apply of this replica runs"));
            }
            if rs.applied_index() >= Some(mark.index) {
                // By the worker of a member that was stopped a moment ago.
                return Ok(());
            }
            rs.check_not_rebuilding()?;
            rs.unmapping = true;
        }
        let mut frees = Vec::new();
        let result = change(&mut frees);
        if result.is_err() {
            // It is done again some day, and then finds these leaves as they are now: what they have lost is free with the next checkpoint,
            // which has to come before anything else happens to this replica.
            self.core().free_by_checkpoint(std::mem::take(&mut frees));
            let _ = self.run_checkpoint();
        }
        let mut core = self.core();
        if let Some(rs) = core.replicas.get_mut(&slot) {
            rs.unmapping = false;
            rs.unmap_waiters.clear();
            if result.is_ok() {
                rs.applied = Some(mark);
                rs.dirty = true;
                // Batches written meanwhile may have recorded what was applied before: what this one frees needs a record of its own.
                rs.needs_applied = true;
            }
        }
        result?;
        core.free_applied(slot, frees);
        let purge = core.replicas.get_mut(&slot).and_then(|rs| rs.purge_after_unmap.take());
        purge.map_or(Ok(()), |upto| core.purge(slot, upto))
    }

    fn unmap_leaves(&self, slot: u32, lba: u64, count: u64, frees: &mut Vec<u64>) -> Result<()> {
        let (first, last) = (lba / LEAF_BLOCKS, (lba + count - 1) / LEAF_BLOCKS);
        let todo = self.leaves_of_view(slot, first, last + 1, false)?;
        for leaf in todo {
            self.wait_for_clean_leaves()?;
            loop {
                self.load_leaf(slot, leaf)?;
                let mut core = self.core();
                core.check()?;
                let Some(rs) = core.replicas.get_mut(&slot) else { return Err(PoolError::Closed) };
                if rs.leaves.contains_key(&leaf) {
                    let before = frees.len();
                    rs.unmap_in_leaf(leaf, lba, count, frees);
                    // No checkpoint may take the block for used and the leaf without it.
                    frees[before..].iter().for_each(|addr| core.alloc.set_volatile(*addr));
                    break;
                }
            }
        }
        Ok(())
    }

    /// Whoever changes many leaves, one after the other, lets checkpoints store them meanwhile.
    pub(crate) fn wait_for_clean_leaves(&self) -> Result<()> {
        while self.core().too_many_leaves() {
            self.clean_leaves()?;
        }
        Ok(())
    }

    /// Waits for a checkpoint, on this thread.
    fn clean_leaves(&self) -> Result<()> {
        if self.manual {
            return self.run_checkpoint();
        }
        let mut core = self.core();
        core.check()?;
        core.checkpoint.requested = true;
        core.checkpoint.is_awaited = true;
        self.wake_checkpoint.notify_all();
        self.meta.pace().hurry();
        drop(self.wait(&self.space, core));
        Ok(())
    }

    /// Waits until no large unmap of this replica is half done; `true` when it had to.
    pub(crate) async fn wait_unmapped(&self, slot: u32) -> bool {
        let waiter = {
            let mut core = self.core();
            let Some(rs) = core.replicas.get_mut(&slot).filter(|rs| rs.unmapping) else { return false };
            let (tx, rx) = oneshot::channel();
            rs.unmap_waiters.push(tx);
            rx
        };
        let _ = waiter.await;
        true
    }

    /// Applies the log up to `upto`.
    pub(crate) async fn apply(
        self: &Arc<Self>,
        slot: u32,
        upto: u64,
        skip: &[u64],
        blob: Option<bytes::Bytes>,
    ) -> Result<()> {
        self.wait_durable(slot, upto).await?;
        if self.core().too_many_leaves() {
            self.checkpoint_and_wait().await?;
        }
        loop {
            let step = {
                let mut core = self.core();
                core.check()?;
                let rs = core.replica(slot)?;
                if rs.applied_index() >= Some(upto) && rs.applied_index() != Some(upto) {
                    return Err(PoolError::invalid(format!(
                        "apply up to {upto}, but {:?} is applied",
                        rs.applied_index()
                    )));
                }
                // Others want the lock too.
                let next = rs.applied_index().map_or(rs.first, |index| index + 1);
                let stop = upto.min(next.saturating_add(APPLY_AT_ONCE));
                let mut frees = Vec::new();
                let step = core.apply_resident(slot, stop, skip, &mut frees);
                core.free_applied(slot, frees);
                if stop < upto && matches!(step, Ok(Applied::All)) {
                    continue;
                }
                if let (Ok(Applied::All), Ok(rs)) = (&step, core.replica_mut(slot)) {
                    if let (Some(blob), Some(mark)) = (&blob, rs.applied) {
                        rs.blob = Some((mark, blob.clone()));
                        rs.dirty = true;
                    }
                    return Ok(());
                }
                step?
            };
            match step {
                Applied::All => return Ok(()),
                Applied::Missing(leaves) => self.load_leaves(slot, leaves).await?,
                Applied::LargeUnmap { mark, lba, count } => {
                    self.blocking(move |shared| shared.large_unmap(slot, mark, lba, count)).await?;
                }
                Applied::Rollback { mark, snapshot } => {
                    self.blocking(move |shared| shared.rollback(slot, mark, &snapshot)).await?;
                }
            }
        }
    }

    /// Waits until everything that was appended is durable.
    pub(crate) async fn wait_written(&self) -> Result<()> {
        let (tx, rx) = oneshot::channel();
        {
            let mut core = self.core();
            core.check()?;
            core.push_barrier(Box::new(move |result| drop(tx.send(result))));
        }
        self.drive()?;
        self.hear(rx).await
    }

    /// Waits until an entry is durable.
    pub(crate) async fn wait_durable(&self, slot: u32, index: u64) -> Result<()> {
        let waiter = {
            let mut core = self.core();
            core.check()?;
            let rs = core.replica_mut(slot)?;
            if rs.durable >= Some(index) {
                return Ok(());
            }
            if rs.last().is_none_or(|last| last.index < index) {
                return Err(rs.gap(index, "Append the entry first"));
            }
            let (tx, rx) = oneshot::channel();
            rs.waiters.push((index, tx));
            rx
        };
        self.drive()?;
        if waiter.await.is_err() {
            self.core().check()?;
            return Err(PoolError::Closed);
        }
        Ok(())
    }
}
