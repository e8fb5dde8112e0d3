//! Retries the repair of a replica's damaged blocks, and finds the ranges that they affect.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ballast_api::control::DamagedRange;
use ballast_api::{BlockCount, Lba, SnapshotId};
use ballast_pool::{PoolError, Replica};
use futures_util::{StreamExt as _, stream};
use tokio::time::Instant;

use super::scan::{PARALLEL_REPAIRS, Scan};
use crate::model::rewind::point::Point;
use crate::storage::state_machine::VolumeView;
use crate::transport::directory::Directory;
use crate::transport::leaf_repair::repair_leaf;
use crate::transport::repair::repair;

/// A member with a good copy may have returned, or the block may have been overwritten.
const RETRY_EVERY: Duration = Duration::from_secs(10);
/// How often the whole replica is read while its list of damage is full and none of it can be repaired.
const RESCAN_EVERY: Duration = Duration::from_secs(3600);
const MAX_RANGES: usize = 64;

#[derive(Default)]
struct Found {
    /// The known damage after the last review, and when that ended.
    reviewed: Option<(Vec<(Lba, u32)>, Instant)>,
    ranges: Vec<DamagedRange>,
    blocks: u64,
    /// While the list is full: the damaged blocks that the last scan found, and when it ended.
    scanned: Option<(u64, Instant)>,
}

/// The damage of one replica that its status shows.
#[derive(Default)]
pub(super) struct Damage {
    found: Mutex<Found>,
    /// Many reads may meet one damaged leaf.
    repairing_leaves: tokio::sync::Mutex<()>,
    /// Whether the other replicas could not repair a map leaf in the last attempt.
    has_unrepaired_leaf: AtomicBool,
    /// Whether the damage from before the start has yet to be listed.
    has_unlisted: AtomicBool,
}

impl Damage {
    pub(super) fn new(store: &Replica) -> Self {
        Self { has_unlisted: AtomicBool::new(!store.known_damage().is_empty()), ..Self::default() }
    }

    fn found(&self) -> MutexGuard<'_, Found> {
        self.found.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// [`Replica::corrupt_map`], unless that is a damaged leaf which the other replicas may yet repair.
    pub(super) fn corrupt_map(&self, store: &Replica) -> Option<String> {
        let why = store.corrupt_map()?;
        let is_leaf = store.has_lost_leaves() || (!store.has_diverged() && !store.damaged_leaves().is_empty());
        (!is_leaf || self.has_unrepaired_leaf.load(Ordering::Relaxed)).then_some(why)
    }

    /// Repairs the leaves of these blocks from the other replicas. Returns whether none of them is still damaged.
    pub(super) async fn repair_leaves(&self, store: &Replica, directory: &Directory, lbas: &[Lba]) -> bool {
        let (_one_at_a_time, mut is_whole) = (self.repairing_leaves.lock().await, true);
        for lba in lbas {
            is_whole &= repair_leaf(store, directory, *lba).await.unwrap_or_else(|error| {
                tracing::warn!(volume = %store.volume(), lba = lba.0, %error, "cannot repair a map leaf");
                false
            });
        }
        is_whole
    }

    /// Returns whether there were damaged leaves, and all are repaired.
    pub(super) async fn repair_all_leaves(&self, store: &Replica, directory: &Directory) -> bool {
        let damaged = store.damaged_leaves();
        let is_whole = self.repair_leaves(store, directory, &damaged).await;
        self.has_unrepaired_leaf.store(!is_whole, Ordering::Relaxed);
        is_whole && !damaged.is_empty()
    }

    /// The first ranges, and the number of blocks.
    pub(super) fn report(&self) -> (Vec<DamagedRange>, u64) {
        let found = self.found();
        (found.ranges.clone(), found.blocks.max(found.scanned.map_or(0, |(blocks, _)| blocks)))
    }

    pub(super) fn needs_review(&self, store: &Replica) -> bool {
        let known = store.known_damage();
        match &self.found().reviewed {
            Some((reviewed, at)) => *reviewed != known || (!known.is_empty() && at.elapsed() >= RETRY_EVERY),
            None => !known.is_empty() || store.has_lost_leaves(),
        }
    }

    /// Shows what was lost before the start. The first review may take long, because it asks the peers for each block.
    async fn list_known(&self, store: &Replica, view: &VolumeView) {
        let (mut lost, mut blocks) = (BTreeSet::new(), 0);
        for (lba, crc) in store.known_damage() {
            let views = store.damaged_views(lba, crc).await.unwrap_or_default();
            blocks += u64::from(!views.is_empty());
            lost.extend(views.into_iter().map(|snapshot| (snapshot, lba.0)));
        }
        let ranges = ranges_of(lost, view);
        *self.found() = Found { ranges, blocks, ..Found::default() };
    }

    pub(super) async fn review(&self, store: &Replica, view: &VolumeView, directory: &Directory) {
        if self.has_unlisted.swap(false, Ordering::Relaxed) {
            self.list_known(store, view).await;
        }
        let (mut remaining, mut lost, mut blocks) = (Vec::new(), BTreeSet::new(), 0);
        let known = store.known_damage();
        self.repair_all_leaves(store, directory).await;
        if let Some(last) = store.log_state().last {
            // A placeholder in the log is found only once it is written.
            _ = store.wait_durable(last.index).await;
        }
        let is_full = known.len() == Replica::MAX_KNOWN_DAMAGE;
        let retry = |(lba, crc)| async move { (lba, crc, repair(store, directory, lba, crc).await) };
        let results: Vec<_> = stream::iter(known).map(retry).buffered(PARALLEL_REPAIRS).collect().await;
        let (mut repaired, mut leaf, mut is_leaf_shown) = (Vec::new(), 0..0, false);
        for (lba, crc, result) in results {
            if matches!(result, Ok(true)) {
                repaired.push((lba, crc));
                continue;
            }
            if matches!(result, Err(PoolError::BadMetadata { .. })) {
                if !leaf.contains(&lba.0) {
                    let Ok((range, views)) = store.damaged_leaf(lba).await else {
                        remaining.push((lba, crc));
                        continue;
                    };
                    // Clones share the leaf. Reading it puts it on their own lists.
                    for relative in store.relatives().iter().filter(|relative| lba.0 < relative.config().blocks.0) {
                        _ = relative.damaged_leaf(lba).await;
                    }
                    (leaf, is_leaf_shown) = (range, !views.is_empty());
                    blocks += if is_leaf_shown { leaf.end - leaf.start } else { 0 };
                    lost.extend(views.into_iter().flat_map(|snapshot| leaf.clone().map(move |lba| (snapshot, lba))));
                }
                // The damaged version may be a snapshot's, and hide that the volume has lost this block too.
                let is_lost = store.read(lba, BlockCount(1)).await.is_err();
                blocks += u64::from(is_lost && !is_leaf_shown);
                lost.extend(is_lost.then_some((None, lba.0)));
                // A deleted snapshot that a clone keeps harms only that clone, which has its own list.
                if is_lost || is_leaf_shown { &mut remaining } else { &mut repaired }.push((lba, crc));
                continue;
            }
            remaining.push((lba, crc));
            // A block that only the log still has harms no reader.
            let views = store.damaged_views(lba, crc).await.unwrap_or_default();
            blocks += u64::from(!views.is_empty());
            lost.extend(views.into_iter().map(|snapshot| (snapshot, lba.0)));
        }
        let scanned = if is_full { self.found().scanned } else { None };
        let ranges = ranges_of(lost, view);
        *self.found() = Found { reviewed: Some((remaining, Instant::now())), ranges, blocks, scanned };
        // A full list is the only durable sign of further damage, so it stays full until a scan has ended.
        let mut unlisted = Vec::new();
        if is_full {
            let is_due = scanned.is_none_or(|(_, at)| at.elapsed() >= RESCAN_EVERY)
                || 8 * repaired.len() >= Replica::MAX_KNOWN_DAMAGE;
            let scan = Scan { store, directory, leaving: &[] };
            let result = if is_due { scan.all().await.ok() } else { None };
            let mut found = self.found();
            found.reviewed = Some((store.known_damage(), Instant::now()));
            let Some(unreadable) = result else { return };
            found.scanned = Some((unreadable.blocks, Instant::now()));
            unlisted = unreadable.listed;
        }
        repaired.into_iter().for_each(|(lba, crc)| store.forget_damage(lba, crc));
        unlisted.into_iter().for_each(|(lba, crc)| store.note_damage(lba, crc));
        if store.has_lost_leaves() && store.damaged_leaves().is_empty() {
            store.accept_lost_leaves();
        }
    }
}

/// `lost` has each block with the snapshot that shows it, or `None` for the volume.
fn ranges_of(lost: BTreeSet<(Option<SnapshotId>, u64)>, view: &VolumeView) -> Vec<DamagedRange> {
    let (lost, snapshots) = (Vec::from_iter(lost), view.stored_snapshots());
    let name = |id| {
        let named = snapshots.iter().find(|(_, stored)| *stored == id).map(|(note, _)| note.name.clone());
        named.unwrap_or_else(|| Point::of(id).map_or_else(|| id.to_string(), |_| "(rewind history)".to_owned()))
    };
    let runs = lost.chunk_by(|a, b| a.0 == b.0 && a.1 + 1 == b.1).take(MAX_RANGES);
    let range = |run: &[(Option<SnapshotId>, u64)]| DamagedRange {
        snapshot: run[0].0.map(name).unwrap_or_default(),
        lba: run[0].1,
        blocks: run.len() as u64,
    };
    runs.map(range).collect()
}
