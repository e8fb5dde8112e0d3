//! Chooses the backup that a new one builds on, and works around the damage in it.

use std::collections::BTreeSet;
use std::ops::Range;

use crate::error::{Error, Result};
use crate::format::layout::{self, PackId};
use crate::format::records::{MAX_RUNS, MAX_SKIPPED, Manifest, Pending, Run, Skipped};
use crate::report::Damage;
use crate::repository::{Repository, Stored};
use crate::run::Packs;
use crate::run::ranges::RangeSet;
use crate::volume::Source;

/// How many of a volume's newest backups are considered as the base.
const CANDIDATES: usize = 32;
const MAX_REPAIR_RANGES: usize = 1 << 20;

/// What a new backup takes over. The default is nothing, for a full backup.
#[derive(Default)]
pub(super) struct Base {
    pub(super) snapshot_id: Option<String>,
    pub(super) runs: Vec<Run>,
    pub(super) skipped: Vec<Skipped>,
    /// Packs that the base needs and the new backup does not, because they or their runs are damaged.
    pub(super) repaired: BTreeSet<PackId>,
    /// The new run must cover these sorted ranges, which include every block of those packs.
    pub(super) repair_ranges: Vec<Range<u64>>,
}

impl Repository {
    /// The newest backup whose snapshot exists. The base of an interrupted attempt comes first.
    pub(super) async fn choose_base(
        &self,
        packs: &Packs,
        source: &impl Source,
        earlier: Option<&Pending>,
    ) -> Result<Base> {
        let (snapshot, inventory) = (source.info(), self.inventory().await?);
        let mut candidates = inventory.of(packs.volume, layout::BACKUPS);
        candidates.retain(|(_, base)| base.size <= snapshot.size && base.taken_ms <= snapshot.taken_ms);
        let preferred = earlier.and_then(|pending| pending.base_snapshot_id.as_ref());
        candidates.sort_by_key(|(_, base)| Some(&base.snapshot_id) == preferred);
        for (name, summary) in candidates.into_iter().rev().take(CANDIDATES) {
            let id = &summary.snapshot_id;
            if *id != snapshot.snapshot_id && !source.has_base(id).await.map_err(Error::Volume)? {
                continue;
            }
            let Stored::Found(manifest) = self.record::<Manifest>(&layout::manifest(&name)).await? else { continue };
            if manifest.runs.len() >= MAX_RUNS {
                break;
            }
            let base = &manifest.backup.snapshot;
            if (&base.volume_id, &base.snapshot_id) == (&snapshot.volume_id, id)
                && let Some(base) = self.build_on(packs, manifest).await?
            {
                return Ok(base);
            }
        }
        Ok(Base::default())
    }

    /// `None` if the backup is too damaged to be of use.
    async fn build_on(&self, packs: &Packs, manifest: Manifest) -> Result<Option<Base>> {
        let (mut repaired, damage): (BTreeSet<PackId>, Vec<Damage>) =
            self.known_damage(packs, &manifest).await?.into_iter().unzip();
        if let Some(first) = damage.first() {
            let (backup, packs) = (&manifest.backup.name, damage.len());
            tracing::warn!(%backup, packs, %first, "an earlier backup is damaged; uploading that data again");
            self.record_damage(&damage).await;
        }
        let skipped: usize = manifest.skipped.iter().map(|skipped| skipped.packs.len()).sum();
        if repaired.len() + skipped <= MAX_SKIPPED {
            let lost = lost_runs(packs, &manifest, &repaired).await?;
            let all = lost.iter().flat_map(|run| (0..run.packs).map(|number| PackId { run: run.id, number }));
            repaired.extend(all.filter(|pack| manifest.needs(*pack)).take(MAX_SKIPPED + 1));
        }
        if repaired.len() + skipped > MAX_SKIPPED {
            return Ok(None);
        }
        let Manifest { backup, runs, skipped } = manifest;
        let mut base =
            Base { snapshot_id: Some(backup.snapshot.snapshot_id), runs, skipped, repaired, ..Base::default() };
        if base.repaired.is_empty() {
            return Ok(Some(base));
        }
        let size = backup.snapshot.size;
        base.repair_ranges = blocks_of(packs, &base, size).await?;
        base.skip_repaired();
        if base.runs.is_empty() || base.repair_ranges.first() == Some(&(0..size)) {
            return Ok(None);
        }
        let listed = packs.skipping(&base.skipped).listed(&base.runs).await?;
        for skipped in &mut base.skipped {
            skipped.other_bytes = listed[&skipped.run].1;
        }
        Ok(Some(base))
    }
}

impl Base {
    /// Adds the repaired packs to the skipped ones, and drops each run that has no other pack.
    fn skip_repaired(&mut self) {
        for pack in &self.repaired {
            match self.skipped.iter_mut().find(|skipped| skipped.run == pack.run) {
                Some(skipped) => _ = skipped.packs.insert(pack.number),
                None => self.skipped.push(Skipped { run: pack.run, packs: [pack.number].into(), other_bytes: 0 }),
            }
        }
        let skipped = &self.skipped;
        self.runs.retain(|run| !skipped.iter().any(|all| all.run == run.id && all.packs.len() == run.packs as usize));
        self.skipped.retain(|skipped| self.runs.iter().any(|run| run.id == skipped.run));
    }
}

/// The runs with a damaged or skipped pack that cannot be opened. A new backup must do without them: releases
/// that do not know [`Manifest::skipped`] open every pack, and drop the field when they rewrite a manifest.
async fn lost_runs(packs: &Packs, manifest: &Manifest, damaged: &BTreeSet<PackId>) -> Result<Vec<Run>> {
    let mut lost = Vec::new();
    for run in &manifest.runs {
        let skipped = manifest.skipped.iter().filter(|skipped| skipped.run == run.id);
        let mut numbers: Vec<u32> = skipped.flat_map(|skipped| &skipped.packs).copied().collect();
        numbers.extend(damaged.iter().filter(|pack| pack.run == run.id).map(|pack| pack.number));
        for number in numbers {
            if packs.index(run.id, number).await?.is_none() {
                lost.push(*run);
                break;
            }
        }
    }
    Ok(lost)
}

/// Includes every block that a repaired pack has or may have had.
async fn blocks_of(packs: &Packs, base: &Base, volume_size: u64) -> Result<Vec<Range<u64>>> {
    let mut ranges = RangeSet::new(MAX_REPAIR_RANGES);
    for run in &base.runs {
        let mut covered_below = 0;
        for pack in base.repaired.iter().filter(|pack| pack.run == run.id) {
            if pack.number < covered_below {
                continue;
            }
            match packs.index(run.id, pack.number).await? {
                Some(index) => ranges.extend(index.ranges().map(|range| range.start..range.end.min(volume_size))),
                None => {
                    let (gap, next) = packs.gap(*run, pack.number, volume_size).await?;
                    ranges.insert(gap);
                    covered_below = next;
                }
            }
        }
    }
    Ok(ranges.into_sorted())
}
