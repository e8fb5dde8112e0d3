//! Why a copy or a verification failed.

use std::io;
use std::path::{Path, PathBuf};

use crate::report::{Cause, Failure};

pub(crate) type Result<T, E = Error> = std::result::Result<T, E>;

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("cannot {doing} {}: {source}", .path.display())]
    Io { doing: &'static str, path: PathBuf, source: io::Error },
    #[error("the source needs {needed} {unit}, and the new volume has {available}")]
    TooSmall { needed: u64, available: u64, unit: &'static str },
    #[error("the copy of {} differs in its {what}", .path.display())]
    Differs { path: PathBuf, what: String },
    #[error("{} is more than {limit} directories deep", .path.display())]
    TooDeep { path: PathBuf, limit: usize },
    #[error("the source has more than {0} files with several hard links")]
    TooManyLinks(usize),
    #[error("the source and the destination must be two directories or two block devices")]
    Unlike,
    #[error("the source and the destination overlap")]
    Overlap,
}

impl Error {
    pub(crate) fn differs(path: &Path, what: impl ToString) -> Self {
        Self::Differs { path: path.to_owned(), what: what.to_string() }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let cause = match &error {
            Error::Io { source, .. } => match source.kind() {
                io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Cause::Full,
                io::ErrorKind::PermissionDenied => Cause::Denied,
                _ => Cause::Other,
            },
            Error::TooSmall { .. } => Cause::Full,
            Error::Differs { .. } => Cause::Mismatch,
            _ => Cause::Other,
        };
        Self::new(cause, error)
    }
}

/// Adds the action and the file to the result of a system call.
pub(crate) trait Context<T> {
    fn to(self, doing: &'static str, path: &Path) -> Result<T>;
}

impl<T, E: Into<io::Error>> Context<T> for Result<T, E> {
    fn to(self, doing: &'static str, path: &Path) -> Result<T> {
        self.map_err(|source| Error::Io { doing, path: path.to_owned(), source: source.into() })
    }
}
