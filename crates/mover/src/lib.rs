//! What runs in the pods of `kubectl ballast import`, `export` and `self-test`. It has no access to the Kubernetes API.

mod block;
mod caveats;
mod error;
pub mod export;
mod namespaces;
mod probe;
pub mod report;
mod tree;
mod workers;

use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::Path;

use serde::{Deserialize, Serialize};

pub use crate::caveats::Caveats;
use crate::error::{Context as _, Error};
use crate::report::{Failure, Reporter};

/// For the self-test.
#[doc(hidden)]
pub mod internal {
    pub use crate::probe::{Latency, Written, acknowledged, check as check_probe, write as write_probe};
}

/// Names at the root of a file system that belong to the volume, not to its user. They are never copied,
/// compared or deleted.
pub const RESERVED: [&str; 2] = [".ballast-nfs", ".ballast-import"];

/// Bytes between two checkpoints.
const CHECKPOINT_INTERVAL: u64 = 1 << 30;

/// What was copied or compared.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Summary {
    /// The size of a block device, or the data of a file system.
    pub bytes: u64,
    /// Directory entries below the root.
    pub files: u64,
    /// Those of the source and the destination, if they differ.
    pub sector_sizes: Option<(u32, u32)>,
    /// What a copy of a file system has left out. A verification reports none.
    #[serde(skip_serializing_if = "Caveats::is_empty")]
    pub caveats: Caveats,
}

/// Replaces the contents of a directory or block device, durably. An interrupted copy of a directory resumes by
/// itself, and one of a device at `resume_at`.
pub fn copy(source: &Path, destination: &Path, resume_at: u64, reporter: &Reporter) -> Result<Summary, Failure> {
    Ok(match mode(source, destination)? {
        Mode::Block => block::copy(source, destination, resume_at, CHECKPOINT_INTERVAL, reporter),
        Mode::Tree => tree::copy(source, destination, CHECKPOINT_INTERVAL, reporter),
    }?)
}

/// Fails with [`report::Cause::Mismatch`] unless `destination` holds what [`copy`] would write.
pub fn verify(source: &Path, destination: &Path, reporter: &Reporter) -> Result<Summary, Failure> {
    Ok(match mode(source, destination)? {
        Mode::Block => block::verify(source, destination, reporter),
        Mode::Tree => tree::verify(source, destination, reporter),
    }?)
}

enum Mode {
    Block,
    Tree,
}

fn mode(source: &Path, destination: &Path) -> Result<Mode, Error> {
    let (source, destination) =
        (source.canonicalize().to("find", source)?, destination.canonicalize().to("find", destination)?);
    let (old, new) = (source.metadata().to("examine", &source)?, destination.metadata().to("examine", &destination)?);
    let (mode, is_same) = if old.is_dir() && new.is_dir() {
        (Mode::Tree, (old.dev(), old.ino()) == (new.dev(), new.ino()))
    } else if old.file_type().is_block_device() && new.file_type().is_block_device() {
        (Mode::Block, old.rdev() == new.rdev())
    } else {
        return Err(Error::Unlike);
    };
    if is_same || source.starts_with(&destination) || destination.starts_with(&source) {
        return Err(Error::Overlap);
    }
    Ok(mode)
}
