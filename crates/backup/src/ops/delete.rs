//! Deletes backups and reclaims their space.
//!
//! Every step leaves all remaining manifests complete: a merged run is durable before a manifest
//! refers to it, and a pack is removed only after no manifest does.

use std::collections::{BTreeSet, HashSet};
use std::time::Duration;

use futures_util::TryStreamExt;

use super::ATTEMPTS;
use super::compact::compact;
use super::plan::{Merging, groups, skipped_by_all, worth_reading};
use crate::error::{Error, Result};
use crate::format::layout::{self, Id};
use crate::format::records::{Cleanup, Manifest, Pending, Record, Run};
use crate::name::BackupName;
use crate::report::{Damage, Deleted, OnProgress};
use crate::repository::{Repository, Stored};
use crate::run::Packs;
use crate::store::lock::{Kind, wait_until_unlocked};

/// The state of one volume's cleanup.
struct Job<'a> {
    packs: Packs,
    /// The backup to delete. It is cleared once it is gone.
    target: Option<&'a BackupName>,
    merging: Merging,
    wait: Duration,
    progress: OnProgress<'a>,
    removed_bytes: u64,
    added_bytes: u64,
}

/// What a manifest or pending record refers to.
struct Owner {
    volume: Id,
    runs: Vec<Id>,
}

impl Repository {
    /// Deletes a complete, incomplete or damaged backup. Other backups stay restorable. Data that
    /// they still need may be rewritten, so this can take as long as a full backup.
    ///
    /// It also finishes the cleanup of interrupted deletions, even if the name is unknown.
    pub async fn delete(&self, name: &BackupName, progress: OnProgress<'_>) -> Result<Deleted> {
        self.delete_with(name, Merging::Eager, progress).await
    }

    /// Like [`Self::delete`], but it rewrites data only if that frees twice as much, or if there are many small runs.
    #[doc(hidden)]
    pub async fn expire(&self, name: &BackupName) -> Result<Deleted> {
        self.delete_with(name, Merging::Budgeted, &|_| {}).await
    }

    async fn delete_with(&self, name: &BackupName, merging: Merging, progress: OnProgress<'_>) -> Result<Deleted> {
        let mut deleted = Deleted::default();
        let (mut volumes, mut marked) = (BTreeSet::new(), BTreeSet::new());
        for (path, owner) in self.owners(name).await? {
            deleted.existed |= !matches!(owner, Stored::Absent);
            match owner {
                Stored::Found(owner) => volumes.extend([owner.volume]),
                Stored::Damaged(_) => {
                    // Its packs may be anywhere.
                    for folder in self.store.folders(layout::DATA).await? {
                        if let Some(volume) = Id::parse(&folder) {
                            self.try_mark_for_cleanup(volume).await?;
                            marked.insert(volume);
                        }
                    }
                    self.store.delete(&path).await?;
                }
                Stored::Absent => {}
            }
        }
        for volume in &volumes {
            self.clean(*volume, Some(name), merging, &mut deleted, progress).await?;
        }
        match self.store.list(layout::CLEANUP).try_collect::<Vec<_>>().await {
            Ok(marks) => marked.extend(marks.iter().filter_map(|mark| Id::parse(&mark.name))),
            Err(error) => deleted.deferred = deleted.deferred.or(Some(error.to_string())),
        }
        for volume in marked.difference(&volumes) {
            self.clean(*volume, None, merging, &mut deleted, progress).await?;
        }
        Ok(deleted)
    }

    /// Makes a later deletion look for garbage in this volume.
    pub(super) async fn mark_for_cleanup(&self, volume: Id) -> Result<()> {
        let path = layout::cleanup(volume);
        self.store.put_if_absent(&path, Cleanup::default().encode(&self.codec, &path)?.into()).await
    }

    /// A full repository has no space for the mark. Its deletion must go on all the same.
    async fn try_mark_for_cleanup(&self, volume: Id) -> Result<()> {
        match self.mark_for_cleanup(volume).await {
            Err(Error::Full { .. }) => Ok(()),
            result => result,
        }
    }

    /// The paths of the records with this name, and what they refer to.
    async fn owners(&self, name: &BackupName) -> Result<[(String, Stored<Owner>); 2]> {
        let owner = |volume_id: &str, runs: &[Run], more: Option<Id>| Owner {
            volume: self.codec.volume(volume_id),
            runs: runs.iter().map(|run| run.id).chain(more).collect(),
        };
        let (pending, manifest) = (layout::pending(name), layout::manifest(name));
        let first = self.record::<Pending>(&pending).await?;
        let first = first.map(|it| owner(&it.backup.snapshot.volume_id, &it.kept, Some(it.run)));
        let second = self.record::<Manifest>(&manifest).await?;
        let second = second.map(|it| owner(&it.backup.snapshot.volume_id, &it.runs, None));
        Ok([(pending, first), (manifest, second)])
    }

    /// Fails only if `target` may still exist. Without a target, it leaves a busy volume alone.
    async fn clean(
        &self,
        volume: Id,
        target: Option<&BackupName>,
        merging: Merging,
        deleted: &mut Deleted,
        progress: OnProgress<'_>,
    ) -> Result<()> {
        let wait = if target.is_some() { self.lock_wait } else { Duration::ZERO };
        let mut job =
            Job { packs: self.packs(volume), target, merging, wait, progress, removed_bytes: 0, added_bytes: 0 };
        let mut result = self.clean_with_retries(&mut job).await;
        if job.target.is_some() && matches!(result, Err(Error::Full { .. } | Error::Denied { .. })) {
            result = Box::pin(self.delete_without_writing(&mut job)).await;
            if result.is_ok() {
                result = self.clean_with_retries(&mut job).await;
            }
        }
        if !self.store.keeps_versions() {
            deleted.freed_bytes += job.removed_bytes.saturating_sub(job.added_bytes);
        }
        match result {
            Err(error) if job.target.is_some() => return Err(error),
            Err(Error::Locked(_)) if target.is_none() => {}
            Err(error) => deleted.deferred = deleted.deferred.take().or(Some(error.to_string())),
            Ok(()) => {}
        }
        Ok(())
    }

    async fn clean_with_retries(&self, job: &mut Job<'_>) -> Result<()> {
        let mut attempts = if self.store.retries() { ATTEMPTS } else { 1 };
        loop {
            let lease = self.lock(job.packs.volume, Kind::Delete, job.wait, job.progress).await?;
            let result = lease.guard(Box::pin(self.clean_locked(job))).await;
            lease.release().await;
            attempts -= 1;
            if attempts == 0 || !matches!(result, Err(Error::LockLost)) {
                return result;
            }
        }
    }

    async fn clean_locked(&self, job: &mut Job<'_>) -> Result<()> {
        let manifests = self.lock_and_sweep(job).await?;
        // Backups and restores go on during the merges. A backup that starts now takes over the runs
        // of an existing one, so the groups stay inseparable.
        let path = layout::cleanup(job.packs.volume);
        let (mut cleanup, mut obstacle) = (Cleanup::default(), None);
        for group in groups(&manifests.iter().map(|manifest| manifest.runs.clone()).collect::<Vec<_>>()) {
            let Some(group) = (if job.merging == Merging::Eager { Some(group) } else { worth_reading(&group) }) else {
                continue;
            };
            let (packs, mut found) = (job.packs.skipping(&skipped_by_all(&group, &manifests)), Vec::new());
            let mut result = compact(&packs, &group, (&self.tuning, job.merging), &mut found, job.progress).await;
            if !found.is_empty() {
                job.added_bytes += found.iter().filter(|each| each.is_merge()).map(|each| each.new.bytes).sum::<u64>();
                cleanup.replacements.append(&mut found);
                result = self.put_record(&path, &cleanup).await.and(result);
            }
            match result {
                Ok(()) => {}
                Err(error @ Error::Full { .. }) => obstacle = Some(error),
                Err(error) => {
                    let damage = Damage::from_error(error)?;
                    self.record_damage(std::slice::from_ref(&damage)).await;
                    obstacle = Some(damage.into_error());
                }
            }
        }
        if !cleanup.replacements.is_empty() || obstacle.is_some() {
            self.lock_and_sweep(job).await?;
        }
        // Damage and a lack of space persist, so only a deletion in this volume should try again.
        self.store.delete(&path).await?;
        obstacle.map_or(Ok(()), Err)
    }

    /// Deletes the target if it is still there, and returns the remaining manifests.
    async fn lock_and_sweep(&self, job: &mut Job<'_>) -> Result<Vec<Manifest>> {
        let lease = self.lock(job.packs.volume, Kind::Sweep, job.wait, job.progress).await?;
        let work = async {
            if job.target.is_some() {
                self.try_mark_for_cleanup(job.packs.volume).await?;
            }
            self.delete_records(job).await?;
            self.sweep(&job.packs, &mut job.removed_bytes).await
        };
        let result = lease.guard(Box::pin(work)).await;
        lease.release().await;
        result
    }

    /// Returns the ids of the runs that the target had.
    async fn delete_records(&self, job: &mut Job<'_>) -> Result<HashSet<Id>> {
        let (mut runs, mut segments) = (HashSet::new(), None);
        if let Some(name) = job.target {
            segments = self.own_segments(name).await?;
            // Nothing would find the segments of a journal's last checkpoint afterwards.
            if let Some(all) = segments.take_if(|last| last.number == u64::MAX) {
                self.trim_journal(all).await?;
            }
            for (path, owner) in self.owners(name).await? {
                if let Stored::Found(owner) = owner
                    && owner.volume == job.packs.volume
                {
                    self.store.delete(&path).await?;
                    runs.extend(owner.runs);
                }
            }
            for (object, owner) in self.owners(name).await? {
                if matches!(owner, Stored::Found(owner) if owner.volume == job.packs.volume) {
                    let reason = "the store acknowledged it, but still has the object".to_owned();
                    return Err(Error::Store { action: "delete", object, reason });
                }
            }
        }
        // A deleted manifest must not come back after its packs are gone.
        self.store.sync(layout::BACKUPS).await?;
        job.target = None;
        // After the checkpoint, which would otherwise count as damaged if this is interrupted. The deletion of the
        // journal's next checkpoint then finishes it.
        if let Some(last) = segments {
            self.trim_journal(last).await?;
        }
        Ok(runs)
    }

    /// For a store that is too full to take a lock: removes the target and the runs that only it had.
    ///
    /// A process that read the target's records before they were deleted still has its lock afterwards.
    /// Any later one cannot learn of those runs, so they are safe to remove once no lock is seen.
    async fn delete_without_writing(&self, job: &mut Job<'_>) -> Result<()> {
        let (volume, expiry) = (job.packs.volume, self.tuning.lock_expiry);
        wait_until_unlocked(&self.store, volume, expiry, job.wait).await?;
        let mut runs = self.delete_records(job).await?;
        wait_until_unlocked(&self.store, volume, expiry, job.wait).await?;
        // A merged run in this record may yet be put into other manifests.
        if let Stored::Found(cleanup) = self.record::<Cleanup>(&layout::cleanup(volume)).await? {
            runs.retain(|id| cleanup.replacements.iter().all(|replacement| replacement.new.id != *id));
        }
        let inventory = self.inventory().await?;
        let manifests = self.all_manifests(&inventory, volume).await?;
        let needed = self.needed_packs(&inventory, volume, &manifests).await?;
        let is_garbage = |run, _| runs.contains(&run) && !needed.contains_key(&run);
        self.remove_packs(&job.packs, is_garbage, &mut job.removed_bytes).await
    }
}
