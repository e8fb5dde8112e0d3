//! Errors of repository operations.

use crate::name::BackupName;
use crate::volume::VolumeError;

/// The result of a repository operation.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Why an operation failed. Each message includes its cause.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// An argument or setting is unusable.
    #[error("{0}")]
    Invalid(String),
    /// An S3 repository was given without keys.
    #[error("no S3 credentials; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY")]
    NoCredentials,
    /// The location holds no repository.
    #[error("no backup repository at {0}")]
    NoRepository(String),
    /// A newer release wrote the repository.
    #[error("the repository has format {found}, and this release supports up to {supported}; upgrade Ballast")]
    NewerFormat {
        /// The repository's version.
        found: u64,
        /// The newest version that this release reads.
        supported: u64,
    },
    /// The repository is encrypted.
    #[error("the repository is encrypted, and no passphrase was given")]
    PassphraseRequired,
    /// The passphrase does not unlock the repository's key.
    #[error("wrong passphrase for this repository")]
    WrongPassphrase,
    /// A passphrase was given for a plaintext repository.
    #[error(
        "a passphrase was given, but the repository is not encrypted; remove the passphrase or use a new repository"
    )]
    NotEncrypted,
    /// No complete backup has this name.
    #[error("backup {0} not found")]
    NotFound(BackupName),
    /// The name belongs to a backup of another snapshot.
    #[error("backup {0} already exists and holds another snapshot")]
    NameTaken(BackupName),
    /// The backup holds an archive of files or a description.
    #[error("backup {0} is part of an exported PVC and does not hold a volume; use `kubectl ballast restore`")]
    NotAVolume(BackupName),
    /// An object that is needed does not exist.
    #[error("object {object} is missing")]
    Missing {
        /// Its path in the repository.
        object: String,
    },
    /// An object failed its checks, or cannot be read although the store works.
    #[error("object {object} is corrupt: {reason}")]
    Corrupt {
        /// Its path in the repository.
        object: String,
        /// The check that failed.
        reason: String,
    },
    /// Another process held this lock for longer than the caller would wait.
    #[error("the volume's backups are in use by another process ({0}); try again later")]
    Locked(String),
    /// The operation stopped because others may consider its lock expired.
    #[error("the repository lock could not be renewed in time; run the command again")]
    LockLost,
    /// The store refused the credentials.
    #[error("access to {object} was denied; check the keys and the bucket's policy: {reason}")]
    Denied {
        /// Its path in the repository.
        object: String,
        /// The store's response.
        reason: String,
    },
    /// The store has no free space, or the bucket has reached its quota.
    #[error("the repository is full: cannot write {object}: {reason}")]
    Full {
        /// Its path in the repository.
        object: String,
        /// The store's response.
        reason: String,
    },
    /// A request to the store failed.
    #[error("cannot {action} {object}: {reason}")]
    Store {
        /// A verb such as `read`.
        action: &'static str,
        /// Its path in the repository.
        object: String,
        /// The store's response.
        reason: String,
    },
    /// The snapshot could not be read, or the new volume could not be written.
    #[error("volume I/O failed: {0}")]
    Volume(VolumeError),
    /// A task or a library failed unexpectedly.
    #[error("internal error: {0}")]
    Internal(String),
}

impl std::str::FromStr for BackupName {
    type Err = Error;

    fn from_str(name: &str) -> Result<Self> {
        Self::try_from(name.to_owned()).map_err(|error| Error::Invalid(error.to_string()))
    }
}

impl Error {
    /// Whether the same call may succeed later without any change by the user.
    pub fn is_transient(&self) -> bool {
        matches!(self, Self::Locked(_) | Self::LockLost | Self::Store { .. } | Self::Volume(_))
    }

    /// Whether an object of the repository is missing or corrupt.
    pub fn is_damage(&self) -> bool {
        matches!(self, Self::Missing { .. } | Self::Corrupt { .. })
    }

    pub(crate) fn corrupt(object: &str, reason: impl ToString) -> Self {
        Self::Corrupt { object: object.to_owned(), reason: reason.to_string() }
    }

    pub(crate) fn internal(cause: impl ToString) -> Self {
        Self::Internal(cause.to_string())
    }
}
