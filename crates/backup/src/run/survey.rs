//! Finds missing packs, and the blocks that a damaged pack may have held.

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;

use futures_util::{StreamExt, TryStreamExt};

use super::Packs;
use crate::error::Result;
use crate::format::layout::{self, Id, PackId};
use crate::format::pack::{Index, ZONE_BYTES};
use crate::format::records::{MAX_SKIPPED, Run};
use crate::report::Damage;

impl Packs {
    /// The number and total size of each run's packs in the listing, without the skipped ones.
    pub(crate) async fn listed(&self, runs: &[Run]) -> Result<HashMap<Id, (u32, u64)>> {
        let lengths: HashMap<Id, u32> = runs.iter().map(|run| (run.id, run.packs)).collect();
        let mut found: HashMap<Id, (u32, u64)> = lengths.keys().map(|id| (*id, (0, 0))).collect();
        if runs.is_empty() {
            return Ok(found);
        }
        let mut entries = self.store.list(&layout::packs(self.volume));
        while let Some(entry) = entries.try_next().await? {
            if let Some((id, number)) = layout::parse_pack(&entry.name)
                && let Some((packs, bytes)) = found.get_mut(&id)
                && number < lengths[&id]
                && !self.skips(id, number)
            {
                (*packs, *bytes) = (packs.saturating_add(1), bytes.saturating_add(entry.size));
            }
        }
        Ok(found)
    }

    /// The packs that are missing or have the wrong size. If there are none, it takes one listing. It
    /// stops after more packs than a backup can skip.
    pub(crate) async fn find_missing(&self, runs: &[Run]) -> Result<BTreeMap<PackId, Damage>> {
        let (listed, mut missing) = (self.listed(runs).await?, BTreeMap::new());
        for run in runs {
            let expected = match self.skipped.iter().find(|skipped| skipped.run == run.id) {
                Some(skipped) => (run.packs.saturating_sub(skipped.packs.len() as u32), skipped.other_bytes),
                None => (run.packs, run.bytes),
            };
            if listed[&run.id] == expected {
                continue;
            }
            let mut opened = self.open_from(*run, 0);
            while missing.len() <= MAX_SKIPPED
                && let Some((number, result)) = opened.next().await
            {
                if let Err(error) = result {
                    missing.insert(PackId { run: run.id, number }, Damage::from_error(error)?);
                }
            }
        }
        Ok(missing)
    }

    /// The index of a pack, or `None` if it is damaged.
    pub(crate) async fn index(&self, run: Id, number: u32) -> Result<Option<Index>> {
        match self.open(run, number).await {
            Ok(pack) => Ok(Some(pack.index)),
            Err(error) => Damage::from_error(error).map(|_| None),
        }
    }

    /// For a pack whose index is lost: the bytes of the volume that lie between its readable neighbours,
    /// and the number of the later neighbour.
    pub(crate) async fn gap(&self, run: Run, number: u32, volume_size: u64) -> Result<(Range<u64>, u32)> {
        // Packs of an upload are in the order of their offsets. Those of a merge, which have no resume
        // offset, are only in the order of their zones.
        let zone_start = |index: &Index| u64::from(index.zone) * ZONE_BYTES;
        let (mut range, mut next) = (0..volume_size, run.packs);
        for earlier in (0..number).rev() {
            if let Some(index) = self.index(run.id, earlier).await? {
                range.start = index.resume.max(zone_start(&index)).min(volume_size);
                break;
            }
        }
        for later in number + 1..run.packs {
            if let Some(index) = self.index(run.id, later).await? {
                let first = index.ranges().map(|range| range.start).min().filter(|_| index.resume > 0);
                range.end = first.unwrap_or(zone_start(&index) + ZONE_BYTES).clamp(range.start, volume_size);
                next = later;
                break;
            }
        }
        Ok((range, next))
    }
}
