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
    /// Damaged packs that the base needs and the new backup does not.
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
        let (repaired, damage): (BTreeSet<PackId>, Vec<Damage>) =
            self.known_damage(packs, &manifest).await?.into_iter().unzip();
        let Manifest { backup, runs, skipped } = manifest;
        let mut base =
            Base { snapshot_id: Some(backup.snapshot.snapshot_id), runs, skipped, repaired, ..Base::default() };
        let Some(first) = damage.first() else { return Ok(Some(base)) };
        tracing::warn!(backup = %backup.name, packs = damage.len(), %first, "an earlier backup is damaged; uploading that data again");
        self.record_damage(&damage).await;
        if damage.len() + base.skipped.iter().map(|skipped| skipped.packs.len()).sum::<usize>() > MAX_SKIPPED {
            return Ok(None);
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
