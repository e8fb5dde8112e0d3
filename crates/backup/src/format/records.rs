//! The small objects: each is one blob of JSON, whose context is its path.

use std::collections::{BTreeSet, HashSet};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::Malformed;
use super::codec::Codec;
use super::layout::{self, Id, PackId};
use super::pack::MAX_VOLUME;
use crate::error::{Error, Result};
use crate::report::{BackupInfo, Incomplete};
use crate::volume::BLOCK;

/// The most packs that one backup skips.
pub(crate) const MAX_SKIPPED: usize = 1000;
/// The most runs in one backup.
pub(crate) const MAX_RUNS: usize = 1024;
/// The most packs in one run.
pub(crate) const MAX_PACKS: u32 = 99_999_999;

/// The packs numbered `0..packs` of one upload. No block occurs in two of them, and their zones
/// never decrease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Run {
    pub(crate) id: Id,
    pub(crate) packs: u32,
    /// The total size of the packs.
    pub(crate) bytes: u64,
    /// The number of data blocks in them.
    pub(crate) blocks: u64,
}

impl Run {
    pub(crate) fn empty(id: Id) -> Self {
        Self { id, packs: 0, bytes: 0, blocks: 0 }
    }
}

/// The size of the runs' packs. The limits on records rule out overflow.
pub(crate) fn total_bytes(runs: &[Run]) -> u64 {
    runs.iter().map(|run| run.bytes).sum()
}

fn valid_runs(runs: &[Run]) -> bool {
    let mut seen = HashSet::new();
    let in_range =
        |run: &Run| run.packs <= MAX_PACKS && run.bytes <= 2 * MAX_VOLUME && run.blocks <= MAX_VOLUME / BLOCK;
    runs.len() <= MAX_RUNS && runs.iter().all(|run| in_range(run) && seen.insert(run.id))
}

pub(crate) fn valid_size(size: u64) -> bool {
    size <= MAX_VOLUME && size.is_multiple_of(BLOCK)
}

pub(crate) trait Record: Serialize + DeserializeOwned + Send + 'static {
    /// The longest JSON text.
    const MAX_JSON: usize = 1 << 20;

    /// Whether the record is within the format's limits and belongs at `path`.
    fn is_valid(&self, path: &str) -> bool;

    fn encode(&self, codec: &Codec, path: &str) -> Result<Vec<u8>> {
        let json = serde_json::to_vec(self).map_err(Error::internal)?;
        if json.len() > Self::MAX_JSON || !self.is_valid(path) {
            return Err(Error::internal(format!("{path} would exceed the limits of the format")));
        }
        codec.encode(path, &json)
    }

    fn decode(codec: &Codec, path: &str, blob: &[u8]) -> Result<Self, Malformed> {
        let json = codec.decode(path, blob, Self::MAX_JSON)?;
        serde_json::from_slice::<Self>(&json)
            .ok()
            .filter(|record| record.is_valid(path))
            .ok_or(Malformed("invalid fields"))
    }
}

/// A complete backup. Writing it commits the backup.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Manifest {
    pub(crate) backup: BackupInfo,
    /// Oldest first. A block has the content that the last run to mention it gives it.
    pub(crate) runs: Vec<Run>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) skipped: Vec<Skipped>,
}

/// Damaged packs of one run that a backup does not need, because its later runs override all their
/// blocks. Their indexes were intact when the backup was created, so a restore gives the same content
/// without this record.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Skipped {
    pub(crate) run: Id,
    pub(crate) packs: BTreeSet<u32>,
    /// The total size of the run's other packs.
    pub(crate) other_bytes: u64,
}

pub(crate) fn is_skipped(skipped: &[Skipped], run: Id, number: u32) -> bool {
    skipped.iter().any(|skipped| skipped.run == run && skipped.packs.contains(&number))
}

impl Manifest {
    pub(crate) fn needs(&self, PackId { run: id, number }: PackId) -> bool {
        self.runs.iter().any(|run| run.id == id && number < run.packs) && !is_skipped(&self.skipped, id, number)
    }
}

impl Record for Manifest {
    fn is_valid(&self, path: &str) -> bool {
        path == layout::manifest(&self.backup.name)
            && valid_size(self.backup.snapshot.size)
            && valid_runs(&self.runs)
            && self.skipped.len() <= MAX_SKIPPED
    }
}

/// An unfinished backup. It lets a later attempt resume, and protects its packs until then.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Pending {
    pub(crate) backup: Incomplete,
    pub(crate) base_snapshot_id: Option<String>,
    /// The runs of earlier attempts, which hold all changes below `from`.
    pub(crate) kept: Vec<Run>,
    pub(crate) from: u64,
    /// The run of the latest attempt.
    pub(crate) run: Id,
    /// The damaged packs of the base whose blocks these runs include.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) repaired: BTreeSet<PackId>,
}

impl Record for Pending {
    fn is_valid(&self, path: &str) -> bool {
        path == layout::pending(&self.backup.name) && valid_size(self.from) && valid_runs(&self.kept)
    }
}

/// Says that a volume may have garbage, and which compactions still have to reach its manifests.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Cleanup {
    pub(crate) replacements: Vec<Replacement>,
}

impl Record for Cleanup {
    fn is_valid(&self, _: &str) -> bool {
        self.replacements.iter().all(|each| !each.old.is_empty() && valid_runs(&each.old) && valid_runs(&[each.new]))
    }
}

/// A run with the same effect as a sequence of runs.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Replacement {
    pub(crate) old: Vec<Run>,
    pub(crate) new: Run,
    /// The new run omits holes, so it is equivalent only at the start of a manifest.
    pub(crate) first: bool,
}

impl Replacement {
    /// Whether the new run has new packs. Otherwise the replacement only drops an overridden run.
    pub(crate) fn is_merge(&self) -> bool {
        !self.old.contains(&self.new)
    }

    /// Returns whether `runs` changed.
    pub(crate) fn apply(&self, runs: &mut Vec<Run>) -> bool {
        match runs.windows(self.old.len()).position(|window| window == self.old) {
            Some(at) if at == 0 || !self.first => {
                runs.splice(at..at + self.old.len(), (self.new.packs > 0).then_some(self.new));
                true
            }
            _ => false,
        }
    }
}
