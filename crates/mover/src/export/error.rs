//! Why an export or a restore failed.

use std::io;
use std::path::{Path, PathBuf};

use ballast_backup::BackupName;

use super::access::Access;
use crate::report::{Cause, Failure};

#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    #[error("{0}")]
    Repository(#[from] ballast_backup::Error),
    #[error("{}: {error}", path.display())]
    Io { path: PathBuf, error: io::Error },
    #[error("{0}")]
    Extraction(#[from] crate::error::Error),
    #[error(
        "at {}, the names of hard-linked files and of open directories need more than {} MiB of memory; move some \
         files to another volume", path.display(), limit >> 20
    )]
    TooManyNames { path: PathBuf, limit: usize },
    #[error("{} has more than {limit} holes; replace it with a copy from cp --sparse=never", path.display())]
    TooManyExtents { path: PathBuf, limit: usize },
    #[error("the upload ended before the archive")]
    UploadEnded,
    #[error("the volume changed during the export; stop whatever writes to it")]
    Changed,
    #[error("the copy differs from the volume: {0}")]
    Differs(String),
    #[error("backup {0} is not the one that was exported")]
    Replaced(BackupName),
    #[error("another command has completed {0} meanwhile")]
    Committed(BackupName),
    #[error("the device has {actual} bytes, but the export needs {needed}")]
    TooSmall { actual: u64, needed: u64 },
    #[error(
        "all data was restored, but some owners, modes, times or extended attributes differ; add --privileged for \
         security.* and trusted.* attributes, choose a class with another file system, or add --ignore-attributes. {0}"
    )]
    Attributes(String),
}

impl Error {
    pub(super) fn at<E: Into<io::Error>>(path: &Path) -> impl FnOnce(E) -> Self {
        move |error| Self::Io { path: path.to_owned(), error: error.into() }
    }

    /// Whether the copy in the repository is useless, as opposed to unreachable.
    pub(super) fn is_bad_copy(&self) -> bool {
        match self {
            Self::Repository(error) => error.is_damage() || matches!(error, ballast_backup::Error::NotFound(_)),
            Self::Differs(_) | Self::Replaced(_) => true,
            _ => false,
        }
    }

    pub(super) fn failure(&self, access: &Access) -> Failure {
        let cause = match self {
            Self::Repository(ballast_backup::Error::Volume(_)) => Cause::Other,
            // A new pod continues the work.
            Self::Repository(error) if error.is_transient() => Cause::Interrupted,
            Self::Io { error, .. } if error.kind() == io::ErrorKind::PermissionDenied => Cause::Denied,
            Self::Extraction(error) => error.cause(),
            Self::TooSmall { .. } => Cause::Full,
            Self::Changed | Self::Differs(_) | Self::Attributes(_) => Cause::Mismatch,
            _ => Cause::Other,
        };
        Failure::new(cause, access.redact(self.to_string()))
    }
}
