//! Applies the last runs of a backup, or those of a journal, to a volume that holds all earlier ones.

use std::ops::Range;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, TryStreamExt as _};
use serde::{Deserialize, Serialize};

use super::restore::{SPANS_IN_FLIGHT, write_span};
use crate::error::{Error, Result};
use crate::format::journal::{Increment, Position};
use crate::format::layout::Id;
use crate::format::records::{Manifest, Run};
use crate::report::{BackupInfo, Damage};
use crate::repository::Repository;
use crate::run::Packs;
use crate::run::scan::Scan;
use crate::volume::{Sink, VolumeError};

const MAX_PREFIXES: usize = 16;

/// A [`Sink`] that already holds data.
pub trait Erase: Sink {
    /// Makes a range read as zeroes.
    fn erase(&self, range: Range<u64>) -> impl Future<Output = Result<(), VolumeError>> + Send;
}

/// Identifies a list of runs, and so the content that they give.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lineage {
    runs: usize,
    digest: Id,
}

impl Lineage {
    fn of(runs: &[Run]) -> Self {
        let ids: Vec<u8> = runs.iter().flat_map(|run| [&run.id.0[..], &run.packs.to_le_bytes()].concat()).collect();
        Self { runs: runs.len(), digest: Id::of(&ids) }
    }
}

/// A backup's runs when its manifest was read. A deletion may merge them at any time.
#[derive(Clone, Debug)]
pub struct Runs(Manifest);

impl Runs {
    /// What a volume holds once it equals this backup.
    pub fn lineage(&self) -> Lineage {
        Lineage::of(&self.0.runs)
    }

    /// The lineages of the first few runs, which are the largest and outlast most merges. The shortest comes first.
    #[doc(hidden)]
    pub fn prefixes(&self) -> Vec<Lineage> {
        (1..=self.0.runs.len().min(MAX_PREFIXES)).map(|count| Lineage::of(&self.0.runs[..count])).collect()
    }

    /// Whether these start with the runs of `base`.
    pub fn extends(&self, base: Lineage) -> bool {
        self.0.runs.get(..base.runs).is_some_and(|prefix| Lineage::of(prefix) == base)
    }
}

impl Repository {
    /// Reads a backup's runs.
    pub async fn runs(&self, backup: &BackupInfo) -> Result<Runs> {
        backup.check_is_volume()?;
        let manifest = self.manifest(&backup.name).await?;
        if manifest.backup.snapshot != backup.snapshot {
            return Err(Error::NameTaken(backup.name.clone()));
        }
        Ok(Runs(manifest))
    }

    /// Makes a volume with the content of `base` equal to a backup that [extends](Runs::extends) it. After an
    /// error, the volume holds a mixture.
    pub async fn advance(&self, base: Lineage, backup: &Runs, sink: &impl Erase) -> Result<()> {
        let manifest = &backup.0;
        if !backup.extends(base) {
            return Err(Error::Invalid(format!("backup {} does not extend the volume", manifest.backup.name)));
        }
        let packs = self.packs(self.codec.volume(&manifest.backup.snapshot.volume_id)).skipping(&manifest.skipped);
        let lease = self.lock_for_reading(packs.volume, &|_| {}).await?;
        let result = apply(&packs, &manifest.runs[base.runs..], manifest.backup.snapshot.size, sink).await;
        if let Some(lease) = lease {
            lease.release().await;
        }
        let Some(damage) = result.err().map(Damage::from_error).transpose()? else { return Ok(()) };
        self.check_unchanged(manifest).await?;
        self.record_damage(std::slice::from_ref(&damage)).await;
        Err(damage.into_error())
    }

    /// Applies consecutive increments from the journal of `position`. After an error, the volume holds a mixture.
    pub async fn replay(&self, position: Position, increments: &[Increment], sink: &impl Erase) -> Result<()> {
        let runs: Vec<Run> = increments.iter().map(|increment| increment.run).collect();
        let size = increments.iter().map(|increment| increment.size).max().unwrap_or(0);
        apply(&self.packs(position.journal).of_journal(), &runs, size, sink).await
    }
}

/// A scan reports each block once, so the order of the writes does not matter.
async fn apply(packs: &Packs, runs: &[Run], size: u64, sink: &impl Erase) -> Result<()> {
    let (mut scan, mut writing) = (Scan::new(packs.clone(), runs, true), FuturesUnordered::new());
    while let Some(live) = scan.next().await? {
        live.pack.check_within(size)?;
        let mut jobs = Vec::new();
        for hole in live.holes {
            let range = hole.range(live.pack.index.zone);
            jobs.push(async move { sink.erase(range).await.map_err(Error::Volume) }.boxed());
        }
        for span in live.spans {
            jobs.push(async move { write_span(packs, span, sink, false).await.map(drop) }.boxed());
        }
        for job in jobs {
            if writing.len() == SPANS_IN_FLIGHT {
                writing.try_next().await?;
            }
            writing.push(job);
        }
        // Writes that are not polled during the next reads would time out in an outage of the store.
        while writing.try_next().await?.is_some() {}
    }
    Ok(())
}
