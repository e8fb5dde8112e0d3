//! Reads and checks every byte that backups refer to.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use futures_util::{StreamExt, stream};

use super::ATTEMPTS;
use crate::error::{Error, Result};
use crate::format::journal::{Increment, Position};
use crate::format::layout::{self, Id, PackId};
use crate::format::pack::MAX_VOLUME;
use crate::format::records::{MAX_SKIPPED, Manifest, Run, Skipped};
use crate::name::BackupName;
use crate::report::{BackupInfo, Damage, OnProgress, Phase, Progress, Verification};
use crate::repository::Repository;
use crate::run::Packs;
use crate::run::reader::Pack;

const PACKS_IN_FLIGHT: usize = 8;

impl Repository {
    /// Downloads and checks all objects of the named backups, and returns a result for each name, in
    /// order. Shared objects are read once. Damage is reported in the results and is not an error. It is
    /// also recorded in the repository, so that the next backup uploads that data again.
    ///
    /// The result of a checkpoint includes the journal that follows it, which only a standby needs.
    pub async fn verify(&self, names: &[BackupName], progress: OnProgress<'_>) -> Result<Vec<Verification>> {
        let results = self.verify_existing(names, progress).await?;
        let found: HashSet<&BackupName> = results.iter().map(|result| &result.name).collect();
        match names.iter().find(|name| !found.contains(name)) {
            Some(name) => Err(Error::NotFound(name.clone())),
            None => Ok(results),
        }
    }

    /// Like [`Self::verify`], but leaves out the backups that do not exist or are deleted meanwhile.
    pub async fn verify_existing(&self, names: &[BackupName], progress: OnProgress<'_>) -> Result<Vec<Verification>> {
        let mut results = vec![None; names.len()];
        let mut volumes: BTreeMap<Id, Vec<usize>> = BTreeMap::new();
        let mut sizes = HashMap::new();
        for (position, name) in names.iter().enumerate() {
            match self.manifest(name).await {
                Ok(manifest) => {
                    volumes.entry(self.codec.volume(&manifest.backup.snapshot.volume_id)).or_default().push(position);
                    sizes.extend(manifest.runs.iter().map(|run| (run.id, run.bytes)));
                }
                Err(error) => results[position] = unreadable(name, error)?,
            }
        }
        let total = sizes.into_values().fold(0, u64::saturating_add);
        let mut verifier = Verifier { checked: HashMap::new(), intact: HashSet::new(), read: 0, total, progress };
        for (volume, positions) in volumes {
            let packs = self.packs(volume);
            let lease = self.lock_for_reading(volume, progress).await?;
            let outcome = async {
                let recorded = self.recorded_damage(volume).await?;
                for position in positions {
                    results[position] = self.verify_one(&packs, &names[position], &recorded, &mut verifier).await?;
                }
                // The pack has been put back, or the earlier read was wrong.
                let markers = verifier.intact.drain().map(|pack| layout::damaged_pack(volume, pack));
                if let Err(error) = self.store.delete_all(markers.collect()).await {
                    tracing::debug!(%error, "cannot remove the damage marker of an intact pack");
                }
                Ok::<_, Error>(())
            };
            let outcome = Box::pin(outcome).await;
            if let Some(lease) = lease {
                lease.release().await;
            }
            outcome?;
        }
        Ok(results.into_iter().flatten().collect())
    }

    /// Reads back the runs of `successor` that not all of the `older` backups have. If that succeeds, the successor
    /// restores if any of those does, so they may be deleted. Damage is an error, and is recorded.
    #[doc(hidden)]
    pub async fn verify_successor(&self, successor: &BackupName, older: &[BackupName]) -> Result<()> {
        let manifest = self.manifest(successor).await?;
        let mut shared: HashSet<Run> = manifest.runs.iter().copied().collect();
        for name in older {
            let runs = self.manifest(name).await?.runs;
            shared.retain(|run| runs.contains(run));
        }
        let mut own = manifest.clone();
        own.runs.retain(|run| !shared.contains(run));
        let packs = self.packs(self.codec.volume(&manifest.backup.snapshot.volume_id)).skipping(&manifest.skipped);
        let damage = Verifier::silent().backup(&packs, &own, &BTreeSet::new()).await?.damage;
        let Some(first) = damage.first() else { return Ok(()) };
        self.check_unchanged(&manifest).await?;
        self.record_damage(&damage).await;
        Err(first.clone().into_error())
    }

    /// `None` if the backup has been deleted.
    async fn verify_one(
        &self,
        packs: &Packs,
        name: &BackupName,
        recorded: &BTreeSet<PackId>,
        verifier: &mut Verifier<'_>,
    ) -> Result<Option<Verification>> {
        // Without a lock, a deletion may replace the packs while they are read. That is no damage.
        let mut damaged: Option<(Manifest, Verification)> = None;
        let mut has_damaged_journal = false;
        for _ in 0..=ATTEMPTS {
            let manifest = match self.manifest(name).await {
                Ok(manifest) if self.codec.volume(&manifest.backup.snapshot.volume_id) == packs.volume => manifest,
                Ok(_) => return Ok(None),
                Err(error) => return unreadable(name, error),
            };
            if let Some((_, result)) = damaged.take().filter(|(earlier, _)| *earlier == manifest) {
                self.record_damage(&result.damage).await;
                if has_damaged_journal {
                    let marker = layout::damaged_pack(packs.volume, manifest.backup.journal_marker());
                    self.put_markers([marker].into()).await;
                }
                return Ok(Some(result));
            }
            let mut result = verifier.backup(&packs.skipping(&manifest.skipped), &manifest, recorded).await?;
            let in_backup = result.damage.len();
            self.verify_journal(&manifest.backup, verifier, &mut result).await?;
            has_damaged_journal = result.damage.len() > in_backup;
            verifier.intact.extend(recorded.get(&manifest.backup.journal_marker()).filter(|_| !has_damaged_journal));
            if result.is_ok() {
                return Ok(Some(result));
            }
            damaged = Some((manifest, result));
        }
        Err(Error::Locked(layout::manifest(name)))
    }

    /// Adds the volume's part of the segments after a checkpoint to its result. A standby cannot get past damage, so
    /// the first ends the check.
    async fn verify_journal(
        &self,
        checkpoint: &BackupInfo,
        verifier: &mut Verifier<'_>,
        result: &mut Verification,
    ) -> Result<()> {
        let Some(start) = checkpoint.journal() else { return Ok(()) };
        let (packs, known) = (self.packs(start.journal).of_journal(), result.damage.len());
        for number in self.segments_after(checkpoint, start).await? {
            let position = Position { number, ..start };
            result.objects += 1;
            let missing = || Error::Missing { object: position.path() };
            let tracks = match self.segment(position).await.and_then(|segment| segment.ok_or_else(missing)) {
                Ok(segment) => segment.volumes,
                Err(error) => return Damage::from_error(error).map(|damage| result.damage.push(damage)),
            };
            let own = tracks.into_iter().filter(|track| track.volume_id == checkpoint.snapshot.volume_id);
            for Increment { run, size, .. } in own.flat_map(|track| track.increments).collect::<Vec<_>>() {
                result.objects += u64::from(run.packs);
                result.bytes = result.bytes.saturating_add(run.bytes);
                result.damage.extend(verifier.run(&packs, run, size, &BTreeSet::new()).await?.1);
            }
            if result.damage.len() > known {
                break;
            }
        }
        Ok(())
    }
}

/// The result for a backup whose manifest cannot be read.
fn unreadable(name: &BackupName, error: Error) -> Result<Option<Verification>> {
    if matches!(error, Error::NotFound(_)) {
        return Ok(None);
    }
    Ok(Some(Verification { name: name.clone(), objects: 1, bytes: 0, damage: vec![Damage::from_error(error)?] }))
}

struct Verifier<'a> {
    /// For each volume, run and set of skipped packs that was read: where its data ends, and its damage.
    checked: HashMap<(Id, Run, Option<Skipped>), Checked>,
    /// Packs that were recorded as damaged and have passed.
    intact: HashSet<PackId>,
    read: u64,
    total: u64,
    progress: OnProgress<'a>,
}

type Checked = (u64, Vec<Damage>);

/// Fails unless the store returns a new run intact.
pub(super) async fn read_back(packs: &Packs, run: Run) -> Result<()> {
    let (_, damage) = Verifier::silent().run(packs, run, MAX_VOLUME, &BTreeSet::new()).await?;
    damage.into_iter().next().map_or(Ok(()), |damage| Err(damage.into_error()))
}

impl Verifier<'_> {
    fn silent() -> Self {
        Self { checked: HashMap::new(), intact: HashSet::new(), read: 0, total: 0, progress: &|_| {} }
    }

    async fn backup(
        &mut self,
        packs: &Packs,
        manifest: &Manifest,
        recorded: &BTreeSet<PackId>,
    ) -> Result<Verification> {
        let (name, size) = (manifest.backup.name.clone(), manifest.backup.snapshot.size);
        let mut result = Verification { name, objects: 1, bytes: 0, damage: Vec::new() };
        for run in &manifest.runs {
            let skipped = manifest.skipped.iter().find(|skipped| skipped.run == run.id);
            result.objects += u64::from(run.packs).saturating_sub(skipped.map_or(0, |it| it.packs.len() as u64));
            result.bytes += skipped.map_or(run.bytes, |skipped| skipped.other_bytes.min(run.bytes));
            let key = (packs.volume, *run, skipped.cloned());
            let (end, damage) = match self.checked.get(&key) {
                Some((end, damage)) if *end <= size => (*end, damage.clone()),
                _ => self.run(packs, *run, size, recorded).await?,
            };
            result.damage.extend(damage.iter().cloned());
            self.checked.insert(key, (end, damage));
        }
        Ok(result)
    }

    /// Returns the offset at which the run's intact data ends, and its damage.
    async fn run(&mut self, packs: &Packs, run: Run, size: u64, recorded: &BTreeSet<PackId>) -> Result<Checked> {
        let (mut zone, mut end, mut damage) = (0, 0, Vec::new());
        let numbers = (0..run.packs).filter(move |number| !packs.skips(run.id, *number));
        let reads = stream::iter(numbers).map(|number| async move { (number, read_pack(packs, run.id, number).await) });
        let mut reads = reads.buffered(PACKS_IN_FLIGHT).boxed();
        // With more damage than a backup can skip, the next one is full, so the rest does not matter.
        while damage.len() <= MAX_SKIPPED
            && let Some((number, result)) = reads.next().await
        {
            match result.and_then(|pack| pack.check_within(size).and(pack.check_follows(zone)).map(|()| pack)) {
                Ok(pack) => {
                    (zone, end) = (pack.index.zone, end.max(pack.index.data_end()));
                    self.read += pack.size;
                    self.intact.extend(recorded.get(&PackId { run: run.id, number }));
                }
                Err(error) => damage.push(Damage::from_error(error)?),
            }
            let (done, total) = (self.read.min(self.total), self.total);
            (self.progress)(Progress { phase: Phase::Verifying, done, total, transferred_bytes: self.read });
        }
        Ok((end, damage))
    }
}

async fn read_pack(packs: &Packs, run: Id, number: u32) -> Result<Pack> {
    let pack = packs.open(run, number).await?;
    for span in pack.spans(|_| Some(Vec::new())) {
        let fetched = packs.fetch(&span).await?;
        for frame in &span.frames {
            packs.decode(&span, &fetched, frame).await?;
        }
    }
    Ok(pack)
}
