//! Why a copy or a verification failed.

use std::io;
use std::path::{Path, PathBuf};

use crate::report::{Cause, Failure};

pub(crate) type Result<T, E = Error> = std::result::Result<T, E>;

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("cannot {doing} {}: {source}{}", .path.display(), advice(.source))]
    Io { doing: &'static str, path: PathBuf, source: io::Error },
    #[error("cannot set the attribute {name} of {}: {source}", .path.display())]
    Attribute { name: String, path: PathBuf, source: io::Error },
    #[error(
        "the new file system cannot store the attribute {name} ({len} bytes) of {}; ext4 holds 4 KiB of attributes \
         per file, so use an xfs class", .path.display()
    )]
    AttributeTooLarge { name: String, len: usize, path: PathBuf },
    #[error(
        "the new file system cannot store the modification time of {}; xfs holds the years 1902 to 2037, and ext4 \
         those to 2445", .0.display()
    )]
    TimeOutOfRange(PathBuf),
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
    #[error(
        "write {number} was acknowledged, but its block holds {}",
        .found.map_or_else(|| String::from("other data"), |found| format!("write {found}"))
    )]
    LostWrite { number: u64, found: Option<u64> },
}

impl Error {
    pub(crate) fn differs(path: &Path, what: impl ToString) -> Self {
        Self::Differs { path: path.to_owned(), what: what.to_string() }
    }

    pub(crate) fn cause(&self) -> Cause {
        match self {
            Self::Io { source, .. } | Self::Attribute { source, .. } => match source.kind() {
                io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Cause::Full,
                io::ErrorKind::PermissionDenied => Cause::Denied,
                _ => Cause::Other,
            },
            Self::TooSmall { .. } => Cause::Full,
            Self::Differs { .. } | Self::LostWrite { .. } => Cause::Mismatch,
            _ => Cause::Other,
        }
    }
}

/// For the limits of a type of file system, which a larger volume does not raise.
fn advice(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::TooManyLinks => "; ext4 holds 65,000 hard links per file, so use an xfs class",
        io::ErrorKind::FileTooLarge => "; ext4 holds files below 16 TiB, so use an xfs class",
        io::ErrorKind::InvalidFilename => "; a symbolic link with a target over 1,023 bytes needs an ext4 class",
        _ => "",
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::new(error.cause(), error)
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
