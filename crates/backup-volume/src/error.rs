//! Errors of sources and sinks.

use std::io;
use std::path::PathBuf;

use ballast_api::size::human;
use ballast_backup::volume::VolumeError;
use ballast_client::DeviceError;

use crate::headroom::Headroom;

/// A snapshot cannot be read, or a restored volume cannot be written. Each message is complete.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// Every pool failed or refused. The text has the last reason of each.
    #[error("no replica can serve the snapshot: {0}")]
    NoReplica(String),
    /// The volume's group did not accept a write.
    #[error("cannot write the volume: {0}")]
    Volume(DeviceError),
    /// The backup does not fit.
    #[error("the volume has {actual} bytes, but the backup needs {needed}")]
    TooSmall {
        /// The volume's size.
        actual: u64,
        /// The size of the snapshot in the backup.
        needed: u64,
    },
    /// The volume holds data that is not from an unfinished restore.
    #[error("the volume already holds data and was left unchanged; delete it, or restore to a new one")]
    NotEmpty,
    /// An image is never overwritten.
    #[error("{} already exists; choose another file", .0.display())]
    Exists(PathBuf),
    /// The image cannot be written.
    #[error("cannot write {}: {error}", path.display())]
    File {
        /// The image.
        path: PathBuf,
        /// The system's error.
        error: io::Error,
    },
    /// The caller broke the contract of a source or sink.
    #[error("invalid request: {0}")]
    Invalid(String),
    /// A revert was refused, because the volume is the destination of a restore.
    #[error("the volume's restore is unfinished, so it cannot be reverted; finish the restore first")]
    Restoring,
    /// This run of a revert may be late, and has changed no data.
    #[error("this run of the revert is out of date and changed nothing: the volume has been opened since")]
    Outdated,
    /// A revert cannot end before its copy is complete.
    #[error("the volume is partly reverted; repeat the revert, or revert it to another snapshot or backup")]
    HalfReverted,
    /// A pool refused a write of a revert.
    #[error(
        "a pool is full, because a revert needs space for every block that it changes; delete snapshots or volumes \
         that you no longer need, or add devices, and then repeat the revert"
    )]
    PoolFull,
    /// This run of a revert was refused before its first write.
    #[error(
        "the revert needs {} in each pool, but pool {} can spare only {}; add devices, delete snapshots or \
         volumes, or shorten the rewind windows of the volumes in that pool",
        human(*needed), headroom.pool, human(headroom.bytes)
    )]
    DoesNotFit {
        /// The bytes that it would write.
        needed: u64,
        /// The limit.
        headroom: Headroom,
    },
    /// The backup that a revert needs cannot be read.
    #[error("{0}")]
    Backup(ballast_backup::Error),
}

impl Error {
    /// Whether the same call may succeed later without any change by the user.
    pub fn is_transient(&self) -> bool {
        match self {
            Self::NoReplica(_) | Self::Volume(DeviceError::Fenced | DeviceError::Unavailable(_)) => true,
            Self::Backup(error) => error.is_transient(),
            _ => false,
        }
    }

    /// Wraps the error of a repository's operation, or unwraps that of the source or sink that it used.
    pub fn from_backup(error: ballast_backup::Error) -> Self {
        match error {
            ballast_backup::Error::Volume(error) => Self::unbox(error),
            other => Self::Backup(other),
        }
    }

    /// Recovers the error of one of this crate's sources or sinks.
    pub(crate) fn unbox(error: VolumeError) -> Self {
        error.downcast().map_or_else(|other| Self::Invalid(other.to_string()), |own| *own)
    }
}

/// Checks that a range is whole blocks within a volume of `size` bytes.
pub(crate) fn check_range(offset: u64, len: u64, size: u64) -> Result<(), Error> {
    use ballast_backup::volume::BLOCK;
    if offset.is_multiple_of(BLOCK) && len.is_multiple_of(BLOCK) && offset <= size && len <= size - offset {
        return Ok(());
    }
    Err(Error::Invalid(format!("{len} bytes at {offset} are not whole blocks of a volume of {size} bytes")))
}
