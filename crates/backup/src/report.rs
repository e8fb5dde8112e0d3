//! What operations report. The field names are also those of the CLI's JSON output.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::error::{Error, Result};
use crate::name::BackupName;
use crate::volume::SnapshotInfo;

/// The documented [`Damage::reason`] of an object that does not exist.
const MISSING: &str = "missing";

/// The label of a backup that does not hold a volume. Its value says what it holds.
pub(crate) const CONTENT_LABEL: &str = "ballast.content";
/// The label with the digest of a backup that was made from a stream.
pub(crate) const DIGEST_LABEL: &str = "ballast.digest";

/// Describes a complete backup. It is stored in the manifest, so its fields are part of the format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupInfo {
    /// Unique in the repository.
    pub name: BackupName,
    /// The snapshot that it holds.
    pub snapshot: SnapshotInfo,
    /// Whatever its creator attached.
    pub labels: BTreeMap<String, String>,
    /// When it was completed, in milliseconds since 1970.
    pub created_ms: u64,
    /// The snapshot that its changes were computed from, or `None` if it was a full backup.
    pub base_snapshot_id: Option<String>,
    /// The changed data that it stored, before compression and without all-zero blocks.
    pub data_bytes: u64,
    /// The size of the packs that it uploaded.
    pub uploaded_bytes: u64,
}

impl BackupInfo {
    /// What it holds, unless that is a volume.
    pub fn content(&self) -> Option<&str> {
        self.labels.get(CONTENT_LABEL).map(String::as_str)
    }

    /// The [`Digest`](crate::Digest) of its data, if it was made from a stream.
    pub fn digest(&self) -> Option<&str> {
        self.labels.get(DIGEST_LABEL).map(String::as_str)
    }

    /// Fails unless it can be restored as a volume.
    pub fn check_is_volume(&self) -> Result<()> {
        self.content().map_or(Ok(()), |_| Err(Error::NotAVolume(self.name.clone())))
    }
}

/// A backup that is in progress or was interrupted. It cannot be restored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Incomplete {
    /// The name that it will have.
    pub name: BackupName,
    /// The snapshot that is needed to resume it.
    pub snapshot: SnapshotInfo,
    /// Whatever its creator attached.
    pub labels: BTreeMap<String, String>,
    /// When the latest attempt started, in milliseconds since 1970.
    pub started_ms: u64,
}

/// A missing or corrupt object.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Damage {
    /// Its path in the repository.
    pub object: String,
    /// `missing`, or the check that failed.
    pub reason: String,
}

impl Damage {
    /// Separates damage from errors that say nothing about the stored bytes, such as timeouts.
    pub(crate) fn from_error(error: Error) -> Result<Self> {
        match error {
            Error::Missing { object } => Ok(Self { object, reason: MISSING.to_owned() }),
            Error::Corrupt { object, reason } => Ok(Self { object, reason }),
            other => Err(other),
        }
    }

    pub(crate) fn into_error(self) -> Error {
        let Self { object, reason } = self;
        if reason == MISSING { Error::Missing { object } } else { Error::Corrupt { object, reason } }
    }
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.object, self.reason)
    }
}

/// The contents of a repository.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Listing {
    /// Complete backups, oldest snapshot first.
    pub backups: Vec<BackupInfo>,
    /// Backups that are in progress or were interrupted.
    pub incomplete: Vec<Incomplete>,
    /// Manifests that cannot be read. Packs are checked only by verification.
    pub damaged: Vec<Damage>,
}

/// The result of creating a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Created {
    /// The complete backup.
    pub backup: BackupInfo,
    /// Whether another call had completed it already.
    pub existed: bool,
    /// The part of `uploaded_bytes` that was kept from interrupted attempts.
    pub resumed_bytes: u64,
}

/// The result of verifying one backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Verification {
    /// The backup.
    pub name: BackupName,
    /// The number of objects that it consists of, including those shared with other backups.
    pub objects: u64,
    /// The size of its packs.
    pub bytes: u64,
    /// The objects that failed.
    pub damage: Vec<Damage>,
}

impl Verification {
    /// Whether every object is intact.
    pub fn is_ok(&self) -> bool {
        self.damage.is_empty()
    }
}

/// The result of a complete restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Restored {
    /// The data written to the volume.
    pub written_bytes: u64,
}

/// The result of a restore, in detail.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct RestoreReport {
    /// The data that this attempt wrote.
    pub written_bytes: u64,
    /// The data that was kept from earlier attempts.
    pub resumed_bytes: u64,
    /// The sorted byte ranges that may differ from the snapshot. They hold zeroes or older data. Beyond
    /// 10,000 ranges, the nearest ones are joined.
    pub damaged_ranges: Vec<Range<u64>>,
    /// The objects that were skipped in whole or in part.
    pub damage: Vec<Damage>,
}

/// A backup in the repository, as seen from one volume.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct KnownBackup {
    /// Its name.
    pub name: BackupName,
    /// Whether it can be restored.
    pub is_complete: bool,
    /// The UUID of its snapshot, or `None` if it is a backup of another volume.
    pub snapshot_id: Option<String>,
    /// When its snapshot was taken, in milliseconds since 1970.
    #[doc(hidden)]
    pub taken_ms: u64,
}

/// The result of deleting a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Deleted {
    /// Whether there was a backup of that name, complete or not.
    pub existed: bool,
    /// By how much the repository's packs shrank. It is 0 in a bucket that keeps deleted versions.
    pub freed_bytes: u64,
    /// Why some space was not reclaimed. The backup is gone, and a later deletion tries again.
    pub deferred: Option<String>,
}

/// What an operation is doing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Phase {
    /// Waiting for another process's lock.
    Waiting,
    /// Backing up. Progress is the position in the volume.
    Uploading,
    /// Restoring. Progress is in bytes of packs.
    Restoring,
    /// Verifying. Progress is in bytes of packs.
    Verifying,
    /// Rewriting packs after a deletion. Progress is in bytes of packs.
    Compacting,
}

/// How far an operation has got.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Progress {
    /// Determines the unit of `done` and `total`.
    pub phase: Phase,
    /// At most `total`.
    pub done: u64,
    /// Zero if unknown.
    pub total: u64,
    /// Bytes uploaded or downloaded in this phase.
    pub transferred_bytes: u64,
}

/// Receives progress, as often as once per MiB. It must not block.
pub type OnProgress<'a> = &'a (dyn Fn(Progress) + Send + Sync);
