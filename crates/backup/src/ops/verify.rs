//! Reads and checks every byte that backups refer to.

use std::collections::{BTreeMap, HashMap};

use futures_util::{StreamExt, stream};

use crate::error::{Error, Result};
use crate::format::layout::Id;
use crate::format::records::{Manifest, Run, total_bytes};
use crate::name::BackupName;
use crate::report::{Damage, OnProgress, Phase, Progress, Verification};
use crate::repository::Repository;
use crate::run::Packs;
use crate::run::reader::Pack;

const PACKS_IN_FLIGHT: usize = 8;
/// After this many damaged packs, the rest of a run is not read.
const MAX_DAMAGE: usize = 1000;

impl Repository {
    /// Downloads and checks all objects of the named backups, and returns a result for each name, in
    /// order. Shared objects are read once. Damage is reported in the results and is not an error.
    pub async fn verify(&self, names: &[BackupName], progress: OnProgress<'_>) -> Result<Vec<Verification>> {
        let mut results = Vec::new();
        let mut volumes: BTreeMap<Id, Vec<usize>> = BTreeMap::new();
        let mut sizes = HashMap::new();
        for (position, name) in names.iter().enumerate() {
            let mut result = Verification { name: name.clone(), objects: 1, bytes: 0, damage: Vec::new() };
            match self.manifest(name).await {
                Ok(manifest) => {
                    volumes.entry(self.codec.volume(&manifest.backup.snapshot.volume_id)).or_default().push(position);
                    sizes.extend(manifest.runs.iter().map(|run| (run.id, run.bytes)));
                }
                Err(error) => result.damage.push(Damage::from_error(error)?),
            }
            results.push(result);
        }
        let total = sizes.into_values().fold(0, u64::saturating_add);
        let mut verifier = Verifier { checked: HashMap::new(), read: 0, total, progress };
        for (volume, positions) in volumes {
            let packs = self.packs(volume);
            let lease = self.lock_for_reading(volume, progress).await?;
            let outcome = async {
                for position in positions {
                    let result = &mut results[position];
                    // A compaction may have changed it before the lock was taken.
                    let manifest = self.manifest(&result.name).await?;
                    if self.codec.volume(&manifest.backup.snapshot.volume_id) != volume {
                        return Err(Error::NameTaken(result.name.clone()));
                    }
                    verifier.backup(&packs, &manifest, result).await?;
                }
                Ok(())
            }
            .await;
            if let Some(lease) = lease {
                lease.release().await;
            }
            outcome?;
        }
        Ok(results)
    }
}

struct Verifier<'a> {
    /// For each volume and run that was read: where its data ends, and its damage.
    checked: HashMap<(Id, Run), (u64, Vec<Damage>)>,
    read: u64,
    total: u64,
    progress: OnProgress<'a>,
}

impl Verifier<'_> {
    async fn backup(&mut self, packs: &Packs, manifest: &Manifest, result: &mut Verification) -> Result<()> {
        let size = manifest.backup.snapshot.size;
        result.bytes = total_bytes(&manifest.runs);
        for run in &manifest.runs {
            result.objects += u64::from(run.packs);
            let key = (packs.volume, *run);
            let (end, damage) = match self.checked.get(&key) {
                Some((end, damage)) if *end <= size => (*end, damage.clone()),
                _ => self.run(packs, *run, size).await?,
            };
            result.damage.extend(damage.iter().cloned());
            self.checked.insert(key, (end, damage));
        }
        Ok(())
    }

    /// Returns the offset at which the run's intact data ends, and its damage.
    async fn run(&mut self, packs: &Packs, run: Run, size: u64) -> Result<(u64, Vec<Damage>)> {
        let (mut zone, mut end, mut damage) = (0, 0, Vec::new());
        let reads = stream::iter(0..run.packs).map(|number| read_pack(packs, run.id, number));
        let mut reads = reads.buffered(PACKS_IN_FLIGHT).boxed();
        while damage.len() < MAX_DAMAGE
            && let Some(result) = reads.next().await
        {
            match result.and_then(|pack| pack.check_within(size).and(pack.check_follows(zone)).map(|()| pack)) {
                Ok(pack) => {
                    (zone, end) = (pack.index.zone, end.max(pack.index.data_end()));
                    self.read += pack.size;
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
