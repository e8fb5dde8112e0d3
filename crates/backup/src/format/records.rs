//! The small objects: each is one blob of JSON, whose context is its path.

use std::collections::HashSet;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::Malformed;
use super::codec::Codec;
use super::layout::{self, Id};
use super::pack::MAX_VOLUME;
use crate::error::{Error, Result};
use crate::report::{BackupInfo, Incomplete};
use crate::volume::BLOCK;

/// The longest JSON text.
pub(crate) const MAX_RECORD: usize = 1 << 20;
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
    /// Whether the record is within the format's limits and belongs at `path`.
    fn is_valid(&self, path: &str) -> bool;

    fn encode(&self, codec: &Codec, path: &str) -> Result<Vec<u8>> {
        let json = serde_json::to_vec(self).map_err(Error::internal)?;
        if json.len() > MAX_RECORD || !self.is_valid(path) {
            return Err(Error::internal(format!("{path} would exceed the limits of the format")));
        }
        codec.encode(path, &json)
    }

    fn decode(codec: &Codec, path: &str, blob: &[u8]) -> Result<Self, Malformed> {
        let json = codec.decode(path, blob, MAX_RECORD)?;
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
}

impl Record for Manifest {
    fn is_valid(&self, path: &str) -> bool {
        path == layout::manifest(&self.backup.name) && valid_size(self.backup.snapshot.size) && valid_runs(&self.runs)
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
