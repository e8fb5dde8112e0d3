//! Errors of sources and sinks.

use std::io;
use std::path::PathBuf;

use ballast_client::DeviceError;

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
}

/// Checks that a range is whole blocks within a volume of `size` bytes.
pub(crate) fn check_range(offset: u64, len: u64, size: u64) -> Result<(), Error> {
    use ballast_backup::volume::BLOCK;
    if offset.is_multiple_of(BLOCK) && len.is_multiple_of(BLOCK) && offset <= size && len <= size - offset {
        return Ok(());
    }
    Err(Error::Invalid(format!("{len} bytes at {offset} are not whole blocks of a volume of {size} bytes")))
}
