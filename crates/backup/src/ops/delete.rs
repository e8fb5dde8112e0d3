//! Deletes backups and reclaims their space.
//!
//! Every step leaves all remaining manifests complete: a merged run is durable before a manifest
//! refers to it, and a pack is removed only after no manifest does.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use futures_util::TryStreamExt;

use super::compact::compact;
use super::now_ms;
use super::plan::groups;
use crate::error::{Error, Result};
use crate::format::layout::{self, Id};
use crate::format::records::{Cleanup, Manifest, Pending, Record, Run};
use crate::name::BackupName;
use crate::report::{Damage, Deleted, OnProgress};
use crate::repository::{Repository, Stored};
use crate::run::Packs;
use crate::store::lock::Kind;

/// An interrupted backup can be resumed for at least this long.
const PENDING_LIFETIME_MS: u64 = 7 * 24 * 3600 * 1000;

/// The state of one volume's cleanup.
struct Job<'a> {
    packs: Packs,
    /// The backup to delete. It is cleared once it is gone.
    target: Option<&'a BackupName>,
    wait: Duration,
    progress: OnProgress<'a>,
    removed_bytes: u64,
    added_bytes: u64,
}

impl Repository {
    /// Deletes a complete, incomplete or damaged backup. Other backups stay restorable. Data that
    /// they still need may be rewritten, so this can take as long as a full backup.
    ///
    /// It also finishes the cleanup of interrupted deletions, even if the name is unknown.
    pub async fn delete(&self, name: &BackupName, progress: OnProgress<'_>) -> Result<Deleted> {
        let mut deleted = Deleted::default();
        let mut volumes = BTreeSet::new();
        for (path, owner) in self.owners(name).await? {
            deleted.existed |= !matches!(owner, Stored::Absent);
            match owner {
                Stored::Found(volume) => volumes.extend([volume]),
                Stored::Damaged(_) => {
                    // Its packs may be anywhere.
                    for folder in self.store.folders(layout::DATA).await? {
                        if let Some(volume) = Id::parse(&folder) {
                            self.mark_for_cleanup(volume).await?;
                        }
                    }
                    self.store.delete(&path).await?;
                }
                Stored::Absent => {}
            }
        }
        for volume in &volumes {
            self.clean(*volume, Some(name), &mut deleted, progress).await?;
        }
        match self.store.list(layout::CLEANUP).try_collect::<Vec<_>>().await {
            Ok(marks) => {
                let marked: Vec<Id> = marks.iter().filter_map(|mark| Id::parse(&mark.name)).collect();
                for volume in marked {
                    if !volumes.contains(&volume) {
                        self.clean(volume, None, &mut deleted, progress).await?;
                    }
                }
            }
            Err(error) => deleted.deferred = deleted.deferred.or(Some(error.to_string())),
        }
        Ok(deleted)
    }

    /// Makes a later deletion look for garbage in this volume.
    pub(super) async fn mark_for_cleanup(&self, volume: Id) -> Result<()> {
        let path = layout::cleanup(volume);
        self.store.put_new(&path, Cleanup::default().encode(&self.codec, &path)?).await.map(drop)
    }

    /// The paths of the records with this name, and the volumes that they belong to.
    async fn owners(&self, name: &BackupName) -> Result<[(String, Stored<Id>); 2]> {
        let (pending, manifest) = (layout::pending(name), layout::manifest(name));
        let first = self.record::<Pending>(&pending).await?.map(|it| self.codec.volume(&it.backup.snapshot.volume_id));
        let second =
            self.record::<Manifest>(&manifest).await?.map(|it| self.codec.volume(&it.backup.snapshot.volume_id));
        Ok([(pending, first), (manifest, second)])
    }

    /// Fails only if `target` may still exist. Without a target, it leaves a busy volume alone.
    async fn clean(
        &self,
        volume: Id,
        target: Option<&BackupName>,
        deleted: &mut Deleted,
        progress: OnProgress<'_>,
    ) -> Result<()> {
        let wait = if target.is_some() { self.lock_wait } else { Duration::ZERO };
        let mut job = Job { packs: self.packs(volume), target, wait, progress, removed_bytes: 0, added_bytes: 0 };
        let result = match self.lock(volume, Kind::Delete, wait, progress).await {
            Ok(lease) => {
                let result = lease.guard(Box::pin(self.clean_locked(&mut job))).await;
                lease.release().await;
                result
            }
            Err(error) => Err(error),
        };
        deleted.freed_bytes += job.removed_bytes.saturating_sub(job.added_bytes);
        match result {
            Err(error) if job.target.is_some() => return Err(error),
            Err(Error::Locked(_)) if target.is_none() => {}
            Err(error) => deleted.deferred = deleted.deferred.take().or(Some(error.to_string())),
            Ok(()) => {}
        }
        Ok(())
    }

    async fn clean_locked(&self, job: &mut Job<'_>) -> Result<()> {
        let manifests = self.sweep(job).await?;
        // Backups and restores go on during the merges. A backup that starts now takes over the runs
        // of an existing one, so the groups stay inseparable.
        let path = layout::cleanup(job.packs.volume);
        let (mut cleanup, mut damage) = (Cleanup::default(), None);
        for group in groups(&manifests) {
            match compact(&job.packs, &group, &self.tuning, job.progress).await {
                Ok(None) => {}
                Ok(Some(replacement)) => {
                    job.added_bytes += replacement.new.bytes;
                    cleanup.replacements.push(replacement);
                    self.put_record(&path, &cleanup).await?;
                }
                Err(error @ (Error::Missing { .. } | Error::Corrupt { .. })) => damage = Some(error),
                Err(error) => return Err(error),
            }
        }
        if !cleanup.replacements.is_empty() || damage.is_some() {
            self.sweep(job).await?;
        }
        // Damage does not heal, so only a deletion in this volume should try again.
        self.store.delete(&path).await?;
        damage.map_or(Ok(()), Err)
    }

    /// Returns the runs of the remaining manifests.
    async fn sweep(&self, job: &mut Job<'_>) -> Result<Vec<Vec<Run>>> {
        let lease = self.lock(job.packs.volume, Kind::Sweep, job.wait, job.progress).await?;
        let result = lease.guard(Box::pin(self.sweep_locked(job))).await;
        lease.release().await;
        result
    }

    async fn sweep_locked(&self, job: &mut Job<'_>) -> Result<Vec<Vec<Run>>> {
        let volume = job.packs.volume;
        if let Some(name) = job.target {
            self.mark_for_cleanup(volume).await?;
            for (path, owner) in self.owners(name).await? {
                if matches!(owner, Stored::Found(owner) if owner == volume) {
                    self.store.delete(&path).await?;
                }
            }
        }
        // A deleted manifest must not come back after its packs are gone.
        self.store.sync(layout::BACKUPS).await?;
        job.target = None;

        let (mut manifests, damaged) = self.manifests(volume).await?;
        if let Some(Damage { object, reason }) = damaged.into_iter().next() {
            let reason = format!("{reason}; no space is reclaimed until that backup is repaired or deleted");
            return Err(Error::Corrupt { object, reason });
        }
        self.replace_runs(&job.packs, &mut manifests).await?;
        let needed = self.needed_packs(volume, &manifests).await?;

        let folder = layout::packs(volume);
        let mut entries = self.store.list(&folder);
        let (mut garbage, mut bytes) = (Vec::new(), 0);
        loop {
            let entry = entries.try_next().await?;
            if let Some(entry) = &entry
                && let Some((run, number)) = layout::parse_pack(&entry.name)
                && needed.get(&run).is_none_or(|packs| number >= *packs)
            {
                garbage.push(job.packs.path(run, number));
                bytes += entry.size;
            }
            if entry.is_none() || garbage.len() == 1000 {
                self.store.delete_all(std::mem::take(&mut garbage)).await?;
                job.removed_bytes += std::mem::take(&mut bytes);
            }
            if entry.is_none() {
                break;
            }
        }
        self.store.remove_temporary_files(&folder).await?;
        Ok(manifests.into_iter().map(|manifest| manifest.runs).collect())
    }

    /// Applies the recorded replacements. They are recorded so that after a crash, the manifests
    /// that were not yet rewritten come to share the new runs too.
    async fn replace_runs(&self, packs: &Packs, manifests: &mut [Manifest]) -> Result<()> {
        let path = layout::cleanup(packs.volume);
        let Stored::Found(cleanup) = self.record::<Cleanup>(&path).await? else { return Ok(()) };
        if cleanup.replacements.is_empty() {
            return Ok(());
        }
        let new: Vec<Run> = cleanup.replacements.iter().map(|replacement| replacement.new).collect();
        match packs.check_present(&new).await {
            Ok(()) => {
                for manifest in manifests {
                    let mut changed = false;
                    for replacement in &cleanup.replacements {
                        changed |= replacement.apply(&mut manifest.runs);
                    }
                    if changed {
                        self.put_record(&layout::manifest(&manifest.backup.name), &*manifest).await?;
                    }
                }
            }
            Err(error) => {
                let damage = Damage::from_error(error)?;
                tracing::warn!(%damage, "discarding a compaction");
            }
        }
        self.put_record(&path, &Cleanup::default()).await
    }

    /// How many packs of each run to keep. Removes the pending records that are of no more use.
    async fn needed_packs(&self, volume: Id, manifests: &[Manifest]) -> Result<HashMap<Id, u32>> {
        let mut needed: HashMap<Id, u32> = HashMap::new();
        let mut keep = |id, packs: u32| {
            let count = needed.entry(id).or_default();
            *count = packs.max(*count);
        };
        for run in manifests.iter().flat_map(|manifest| &manifest.runs) {
            keep(run.id, run.packs);
        }
        let mut records = self.records::<Pending>(layout::PENDING).await?;
        while let Some(record) = records.try_next().await? {
            // A damaged record cannot be resumed, so it needs no packs.
            let Stored::Found(Pending { backup, kept, run, .. }) = record else { continue };
            if self.codec.volume(&backup.snapshot.volume_id) != volume {
                continue;
            }
            let complete = manifests.iter().any(|manifest| manifest.backup.name == backup.name);
            if complete || now_ms().saturating_sub(backup.started_ms) > PENDING_LIFETIME_MS {
                self.store.delete(&layout::pending(&backup.name)).await?;
            } else {
                kept.iter().for_each(|run| keep(run.id, run.packs));
                keep(run, u32::MAX);
            }
        }
        Ok(needed)
    }
}
