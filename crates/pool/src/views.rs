//! Leaves of any view of a volume: the head, a snapshot, a clone; from memory or from the metadata store.
//!
//! A view is a slot and an epoch. It shows the newest version of a leaf up to that epoch; where the slot has none, a clone shows what
//! its origin does (see `state/lineage.rs`).

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use ballast_api::VolumeId;

use crate::error::{PoolError, Result};
use crate::format::leaf::{Leaf, MapEntry};
use crate::format::lineage::Origin;
use crate::format::root::{behind_leaf, leaf_key, leaf_of_key};
use crate::meta::{MetaRead, MetaStore};
use crate::pool::Shared;
use crate::state::Core;
use crate::state::replica::Kind;
use crate::versions::{damaged, version_at, whole_versions};

/// The epoch of a head: all versions.
pub(crate) const HEAD: u32 = u32::MAX;

/// A version of a leaf.
pub(crate) type Version = (u32, Arc<Leaf>);

/// What is wanted of a leaf: all of it, or a few entries.
struct Want<W, S> {
    /// Of one in memory.
    whole: W,
    /// Of one that is stored; `None` when it is damaged.
    stored: S,
}

type WholeLeaf = Want<fn(Arc<Leaf>) -> Arc<Leaf>, fn(&[u8]) -> Option<Arc<Leaf>>>;

const ALL: WholeLeaf = Want { whole: |leaf| leaf, stored: |bytes| Leaf::decode(bytes).map(Arc::new) };

/// What memory knows of a view's leaf, and where else to look.
struct Look {
    found: Option<Version>,
    /// Only the first version can be there.
    plain: bool,
    origin: Option<Origin>,
    volume: VolumeId,
}

fn find<T>(
    meta: &dyn MetaRead,
    (slot, epoch): (u32, u32),
    number: u64,
    look: impl Fn(u32, u32) -> Result<Look>,
    want: &Want<impl Fn(Arc<Leaf>) -> T, impl Fn(&[u8]) -> Option<T>>,
) -> Result<(u32, T)> {
    let mut view = (slot, epoch);
    loop {
        let Look { found, plain, origin, volume } = look(view.0, view.1)?;
        let found = match found {
            Some((version, leaf)) => Some((version, (want.whole)(leaf))),
            None => {
                let first = leaf_key(view.0, number, 0);
                // Without a leaf: it is there, and damaged.
                let mut stored: Option<(u32, Option<T>)> = None;
                if plain {
                    stored = meta.get(&first)?.map(|value| (0, (want.stored)(&value)));
                } else if view.1 != HEAD {
                    let version = version_at(meta, volume, view.0, number, view.1)?;
                    stored = version.map(|(version, leaf)| (version, Some((want.whole)(leaf))));
                } else if let Some((key, value)) = meta.last(&first, &behind_leaf(view.0, number, HEAD))? {
                    let version = leaf_of_key(&key).map_or(0, |(_, version)| version);
                    stored = Some((version, (want.stored)(&value)));
                }
                let whole = |(version, leaf): (u32, Option<T>)| Some((version, leaf?));
                stored.map(|stored| whole(stored).ok_or_else(|| damaged(volume, number))).transpose()?
            }
        };
        match (found, origin) {
            // Of an origin: the slot that asks has no version of its own yet.
            (Some((version, leaf)), _) => return Ok((if view.0 == slot { version } else { 0 }, leaf)),
            (None, Some(origin)) => view = (origin.slot, origin.epoch),
            (None, None) => return Ok((0, (want.whole)(Arc::default()))),
        }
    }
}

impl Core {
    fn look(&self, slot: u32, epoch: u32, number: u64) -> Result<Look> {
        let rs = self.replicas.get(&slot).ok_or(PoolError::Closed)?;
        Ok(Look {
            found: rs.leaf_in_memory(epoch, number),
            plain: rs.lineage.epoch == 0 && rs.lineage.snapshots.is_empty(),
            origin: rs.lineage.origin,
            volume: rs.volume,
        })
    }

    /// A leaf of a view, when nothing else runs (recovery, checks).
    pub(crate) fn view_leaf(&self, meta: &dyn MetaStore, slot: u32, epoch: u32, number: u64) -> Result<Version> {
        find(meta, (slot, epoch), number, |slot, epoch| self.look(slot, epoch, number), &ALL)
    }

    /// Leaves `from..to` that memory has of a slot or its origins.
    fn leaves_in_memory(&self, slot: u32, from: u64, to: u64, out: &mut BTreeSet<u64>) -> Vec<u32> {
        let mut slots = Vec::new();
        let mut next = Some(slot);
        while let Some(rs) = next.and_then(|slot| self.replicas.get(&slot)) {
            let past = rs.lineage.past.range((from, 0)..(to, 0)).map(|((number, _), _)| *number);
            out.extend(rs.leaves.keys().copied().filter(|leaf| (from..to).contains(leaf)).chain(past));
            slots.push(rs.slot);
            next = rs.lineage.origin.map(|origin| origin.slot);
        }
        slots
    }

    /// Leaves `from..to` that may hold something of a view of this slot; likewise.
    pub(crate) fn leaves_of_view(&self, meta: &dyn MetaStore, slot: u32, from: u64, to: u64) -> Result<BTreeSet<u64>> {
        let mut out = BTreeSet::new();
        for slot in self.leaves_in_memory(slot, from, to, &mut out) {
            out.extend(whole_versions(meta, slot, from, to, usize::MAX)?.into_iter().map(|(number, _)| number));
        }
        Ok(out)
    }
}

impl Shared {
    /// A leaf of a view. Blocks.
    pub(crate) fn view_leaf(&self, slot: u32, epoch: u32, number: u64) -> Result<Version> {
        find(&*self.meta, (slot, epoch), number, |slot, epoch| self.look(slot, epoch, number), &ALL)
    }

    /// Some entries of a leaf of the head. Blocks, if `meta` does.
    pub(crate) fn head_part(
        &self,
        meta: &dyn MetaRead,
        slot: u32,
        number: u64,
        part: Range<usize>,
    ) -> Result<Vec<MapEntry>> {
        let want = Want {
            whole: |leaf: Arc<Leaf>| leaf.entries[part.clone()].to_vec(),
            stored: |bytes: &[u8]| Leaf::decode_part(bytes, part.clone()),
        };
        let look = |slot, epoch| self.look(slot, epoch, number);
        find(meta, (slot, HEAD), number, look, &want).map(|(_, entries)| entries)
    }

    fn look(&self, slot: u32, epoch: u32, number: u64) -> Result<Look> {
        let core = self.core();
        core.check()?;
        core.look(slot, epoch, number)
    }

    /// Shows a leaf as the head (first) and all snapshots have it, each version once, under the lock: as long as that is held, each of
    /// these blocks is this slot's or its origin's. The head of a deleted replica is left out: some of its blocks may be free already.
    /// `None`: there is no such slot. Nothing is kept in memory. Blocks.
    pub(crate) fn with_views<T>(
        &self,
        slot: u32,
        number: u64,
        look: impl FnOnce(&mut Core, &[Arc<Leaf>]) -> T,
    ) -> Result<Option<T>> {
        loop {
            let (generation, epochs) = {
                let core = self.core();
                core.check()?;
                let Some(rs) = core.replicas.get(&slot) else { return Ok(None) };
                let snapshots = rs.lineage.snapshots.iter().rev().map(|s| s.epoch);
                let head = (rs.kind != Kind::Deleted).then_some(HEAD);
                (core.checkpoint.generation, head.into_iter().chain(snapshots).collect::<Vec<_>>())
            };
            let (mut leaves, mut shown) = (Vec::new(), None);
            for epoch in epochs {
                // Back to its version, all epochs show the same one.
                if shown.is_none_or(|version| epoch < version) {
                    let (version, leaf) = self.view_leaf(slot, epoch, number)?;
                    leaves.push(leaf);
                    shown = Some(version);
                }
            }
            let mut core = self.core();
            let Some(rs) = core.replicas.get(&slot) else { return Ok(None) };
            // Changed meanwhile, or stored anew: then these may be old ones.
            let same = rs.kind == Kind::Deleted
                || rs.leaves.get(&number).zip(leaves.first()).is_none_or(|(cached, head)| cached.leaf == *head);
            if same && core.checkpoint.generation == generation {
                return Ok(Some(look(&mut core, &leaves)));
            }
        }
    }

    /// Leaves `from..to` that may hold something of a view of this slot; with `first` perhaps only the first of them. Blocks.
    pub(crate) fn leaves_of_view(&self, slot: u32, from: u64, to: u64, first: bool) -> Result<BTreeSet<u64>> {
        let mut out = BTreeSet::new();
        let slots = self.core().leaves_in_memory(slot, from, to, &mut out);
        let limit = if first { 1 } else { usize::MAX };
        for slot in slots {
            out.extend(whole_versions(&*self.meta, slot, from, to, limit)?.into_iter().map(|(number, _)| number));
        }
        Ok(out)
    }
}
