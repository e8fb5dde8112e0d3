//! Copies a volume into a backup repository and back.
//!
//! A device becomes an ordinary backup. A file system becomes a pax archive, which is marked so that it is
//! never restored as a volume. A [`Summary`] of the source, which does not depend on the archive, shows later
//! whether the source has changed and whether a restore is exact.
//!
//! The tasks block their own thread, so they need a runtime with worker threads.

mod access;
mod archive;
mod device;
mod digests;
mod error;
mod extract;
mod first_names;
mod listing;
mod member;
mod packed;
mod pax;
mod source;
mod stream;
mod survey;
mod tasks;
#[cfg(test)]
mod tests;
mod walk;

use std::path::Path;

use ballast_backup::{BackupName, Repository};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

pub use self::access::Access;
use self::error::Error;
pub use self::survey::Tree;
use self::tasks::Work;
use crate::report::{Failure, Reporter};

/// The environment variables that hold an [`Access`] as JSON, in parts. Linux limits each to 128 KiB, and a
/// bundle of CA certificates can be larger.
pub fn access_variables() -> impl Iterator<Item = String> {
    (0..9).map(|part| format!("MOVER_REPOSITORY_{part}"))
}

/// What an export holds. It is stored in the repository, so its fields are part of the format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Summary {
    /// The backup with the data.
    pub backup: BackupName,
    /// That backup's digest.
    pub digest: String,
    /// The length of the device or of the archive.
    pub bytes: u64,
    /// `None` for a device.
    pub tree: Option<Tree>,
}

/// What a pod does with its volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Task {
    /// Stores the volume, reads it back and compares it. The result is a [`Summary`].
    Export {
        /// An unverified backup of this name is resumed or replaced.
        backup: BackupName,
        /// Once this backup exists, the export is in use and is left alone.
        record: BackupName,
        /// `NAMESPACE/NAME`.
        claim: String,
        /// The claim's UID.
        uid: String,
    },
    /// Reads the volume and its export. The result is a [`Verdict`].
    Check(Summary),
    /// Makes the volume equal to the export, and compares it. The result is a [`Verdict`].
    Restore {
        /// The export.
        summary: Summary,
        /// Succeed although the volume could not store some owners, modes, times or extended attributes.
        ignore_attributes: bool,
    },
}

/// How a volume compares with its export.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Verdict {
    /// They are equal.
    Same,
    /// Only owners, modes, times or extended attributes differ.
    AttributesDiffer,
    /// Names or data differ.
    ContentsDiffer,
    /// The export cannot be read back, for this reason.
    Damaged(String),
}

/// Runs a task on the directory or device `volume`. A failure's message holds no credentials.
pub async fn run(task: &Task, volume: &Path, access: &Access, reporter: &Reporter) -> Result<Value, Failure> {
    let result = async {
        let work = Work { repository: Repository::open(&access.settings()?).await?, volume, reporter };
        Ok::<_, Error>(match task {
            Task::Export { backup, record, claim, uid } => json!(work.export(backup, record, claim, uid).await?),
            Task::Check(summary) => json!(match work.check(summary).await {
                Err(error) if error.is_bad_copy() => Verdict::Damaged(error.failure(access).message),
                verdict => verdict?,
            }),
            Task::Restore { summary, ignore_attributes } => json!(work.restore(summary, *ignore_attributes).await?),
        })
    };
    Box::pin(result).await.map_err(|error| error.failure(access))
}
