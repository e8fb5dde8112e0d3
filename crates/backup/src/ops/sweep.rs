//! Removes the packs of a volume that nothing refers to. The caller holds the volume's sweep lock.

use std::collections::HashMap;

use futures_util::TryStreamExt;

use super::now_ms;
use crate::error::{Error, Result};
use crate::format::layout::{self, Id};
use crate::format::records::{Cleanup, Manifest, Pending, Run, Skipped};
use crate::inventory::Inventory;
use crate::repository::{Repository, Stored};
use crate::run::Packs;

/// An interrupted backup can be resumed for at least this long.
const PENDING_LIFETIME_MS: u64 = 7 * 24 * 3600 * 1000;
const DELETIONS_PER_BATCH: usize = 1000;

impl Repository {
    /// Returns the volume's manifests, and adds the size of each removed pack to `removed_bytes`.
    pub(super) async fn sweep(&self, packs: &Packs, removed_bytes: &mut u64) -> Result<Vec<Manifest>> {
        let inventory = self.inventory().await?;
        let mut manifests = self.all_manifests(&inventory, packs.volume).await?;
        let replaced = self.replace_runs(packs, &mut manifests).await;
        match replaced {
            Ok(()) => {}
            // The garbage must go all the more.
            Err(Error::Full { .. }) => manifests = self.all_manifests(&inventory, packs.volume).await?,
            Err(error) => return Err(error),
        }
        let needed = self.needed_packs(&inventory, packs.volume, &manifests).await?;
        let is_garbage = |run, number| needed.get(&run).is_none_or(|packs| number >= *packs);
        self.remove_packs(packs, is_garbage, removed_bytes).await?;
        let mut markers = self.recorded_damage(packs.volume).await?;
        markers.retain(|pack| is_garbage(pack.run, pack.number));
        let markers = markers.into_iter().filter(|pack| manifests.iter().all(|it| it.backup.journal_marker() != *pack));
        self.store.delete_all(markers.map(|pack| layout::damaged_pack(packs.volume, pack)).collect()).await?;
        for folder in [layout::packs(packs.volume), layout::damaged_packs(packs.volume)] {
            self.store.remove_temporary_files(&folder).await?;
        }
        replaced.map(|()| manifests)
    }

    pub(super) async fn remove_packs(
        &self,
        packs: &Packs,
        is_garbage: impl Fn(Id, u32) -> bool,
        removed_bytes: &mut u64,
    ) -> Result<()> {
        let mut entries = self.store.list(&layout::packs(packs.volume));
        let (mut garbage, mut bytes) = (Vec::new(), 0);
        loop {
            let entry = entries.try_next().await?;
            if let Some(entry) = &entry
                && let Some((run, number)) = layout::parse_pack(&entry.name)
                && is_garbage(run, number)
            {
                garbage.push(packs.path(run, number));
                bytes += entry.size;
            }
            if entry.is_none() || garbage.len() == DELETIONS_PER_BATCH {
                self.store.delete_all(std::mem::take(&mut garbage)).await?;
                *removed_bytes += std::mem::take(&mut bytes);
            }
            if entry.is_none() {
                return Ok(());
            }
        }
    }

    /// Applies the recorded replacements. They are recorded so that after a crash, the manifests
    /// that were not yet rewritten come to share the new runs too.
    async fn replace_runs(&self, packs: &Packs, manifests: &mut [Manifest]) -> Result<()> {
        let path = layout::cleanup(packs.volume);
        let Stored::Found(cleanup) = self.record::<Cleanup>(&path).await? else { return Ok(()) };
        if cleanup.replacements.is_empty() {
            return Ok(());
        }
        let merges = cleanup.replacements.iter().filter(|replacement| replacement.is_merge());
        let merged: Vec<Run> = merges.map(|replacement| replacement.new).collect();
        if let Some(damage) = packs.find_missing(&merged).await?.values().next() {
            tracing::warn!(%damage, "discarding a compaction");
            return self.put_record(&path, &Cleanup::default()).await;
        }
        for manifest in manifests {
            let mut changed = false;
            for replacement in &cleanup.replacements {
                changed |= replacement.apply(&mut manifest.runs);
            }
            if changed {
                manifest.skipped.retain(|Skipped { run: id, .. }| manifest.runs.iter().any(|run| run.id == *id));
                self.rewrite(manifest).await?;
            }
        }
        self.put_record(&path, &Cleanup::default()).await
    }

    /// Reads the manifest back, because the packs of its previous version are about to be removed.
    async fn rewrite(&self, manifest: &Manifest) -> Result<()> {
        let object = layout::manifest(&manifest.backup.name);
        self.put_record(&object, manifest).await?;
        match self.record::<Manifest>(&object).await? {
            Stored::Found(stored) if stored == *manifest => Ok(()),
            _ => {
                let reason = "the store acknowledged it, but returns other content".to_owned();
                Err(Error::Store { action: "write", object, reason })
            }
        }
    }

    /// How many packs of each run to keep. Removes the pending records that are of no more use.
    pub(super) async fn needed_packs(
        &self,
        inventory: &Inventory,
        volume: Id,
        manifests: &[Manifest],
    ) -> Result<HashMap<Id, u32>> {
        let mut needed: HashMap<Id, u32> = HashMap::new();
        let mut keep = |id, packs: u32| {
            let count = needed.entry(id).or_default();
            *count = packs.max(*count);
        };
        for run in manifests.iter().flat_map(|manifest| &manifest.runs) {
            keep(run.id, run.packs);
        }
        for (name, _) in inventory.of(volume, layout::PENDING) {
            let path = layout::pending(&name);
            // A damaged record cannot be resumed, so it needs no packs.
            let Stored::Found(Pending { backup, kept, run, .. }) = self.record(&path).await? else { continue };
            if self.codec.volume(&backup.snapshot.volume_id) != volume {
                continue;
            }
            let complete = manifests.iter().any(|manifest| manifest.backup.name == name);
            if complete || now_ms().saturating_sub(backup.started_ms) > PENDING_LIFETIME_MS {
                self.store.delete(&path).await?;
            } else {
                kept.iter().for_each(|run| keep(run.id, run.packs));
                keep(run, u32::MAX);
            }
        }
        Ok(needed)
    }
}
