//! Errors, and their stored form.

use ballast_api::VolumeId;
use ballast_api::rewind::MAX_GROUP_MEMBERS;
use ballast_backup::volume::VolumeError;
use ballast_backup::{BackupName, Settings};
use ballast_backup_volume::Error as CopyError;
use serde::{Deserialize, Serialize};

use crate::time::rfc3339;

const MAX_MESSAGE: usize = 1000;

pub(crate) type Result<T, E = Error> = std::result::Result<T, E>;

/// Why a call failed, or why a standby or a continuous backup does not advance. Each message is complete.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)]
#[non_exhaustive]
pub enum Error {
    #[error("{0}")]
    Repository(ballast_backup::Error),
    #[error("{0}")]
    Copy(CopyError),
    #[error("volume {volume}: {reason}")]
    Pools { volume: VolumeId, reason: String },
    #[error("cannot take a group snapshot: {0}")]
    GroupSnapshot(#[from] ballast_rpc::group_snapshot::Error),
    #[error("a pool is full; add devices, or delete snapshots or volumes")]
    PoolFull,
    #[error("the source has grown to {0} bytes, and the standby has yet to be expanded")]
    TooSmall(u64),
    #[error("paused until a replica of volume {0} is rebuilt")]
    Rebuilding(VolumeId),
    #[error("paused while volume {0} is reverted, restored or changes its target")]
    Incomplete(VolumeId),
    #[error("the repository has no backup of {0}")]
    NoBackup(String),
    #[error("the volumes have no backups of one instant; back them up as a group, or follow each on its own")]
    NotAGroup,
    #[error("the repository has no state from {} or earlier", rfc3339(*.0))]
    TooEarly(u64),
    #[error("the volumes {} and {} are both backed up as {name}; choose one by its id", volumes[0], volumes[1])]
    Ambiguous { name: String, volumes: [String; 2] },
    #[error("{0} is now another volume; this standby keeps the earlier one, so create a second standby to follow it")]
    SourceReplaced(String),
    #[error("a backup is dated {}, which is in the future; check both sites' clocks", rfc3339(*.0))]
    Clock(u64),
    /// The source's clock went back over the date of a backup, which may therefore be older or newer than the standby.
    #[error("the source's clock went back, so the backup of {} may be older or newer than this standby, and is not followed; delete it to go on without it", rfc3339(*.0))]
    Misdated(u64),
    #[error("the standby holds no whole backup yet")]
    Empty,
    #[error("the standby has not been rewound to {}", rfc3339(*.0))]
    NotRewound(u64),
    #[error("the standby kept advancing while its state was read; try again")]
    Busy,
    #[error("volume {0} is not a standby, or has been promoted; it was left unchanged")]
    NotStandby(VolumeId),
    #[error("volume {0} is a standby of a newer release; upgrade Ballast")]
    NewerState(VolumeId),
    #[error("a group has 1 to {MAX_GROUP_MEMBERS} different volumes, and a standby's group cannot change")]
    Members,
    #[error("older checkpoints are kept, because {backup} cannot be read back: {source}")]
    Unverified { backup: BackupName, source: ballast_backup::Error },
    #[error(
        "the repository has newer uploads of volume {0} than this source has made, so this source is a copy or was \
         restored; to replace those uploads, stop the continuous backup, delete its snapshots, and start it again"
    )]
    Diverged(VolumeId),
    #[error("the source cannot upload: {0}")]
    SourceFailing(String),
    #[error("volume {volume} has {blocks} unreadable block(s); create a new standby")]
    LostBlocks { volume: VolumeId, blocks: u64 },
    #[error(
        "{0} has a checkpoint that the rest of its group lacks; if this lasts, the group has changed at the source, so \
         create a new standby"
    )]
    Regrouped(String),
    #[error("{name} is now the empty volume {}, and the backups of {} have data; choose one by its id", volumes[0], volumes[1])]
    EmptySuccessor { name: String, volumes: [String; 2] },
}

/// The kind of a [`Problem`]. Its `Debug` form is stable, and serves as a Kubernetes reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
#[non_exhaustive]
pub enum Cause {
    RepositoryUnavailable,
    Damaged,
    VolumeUnavailable,
    PoolFull,
    TooSmall,
    Paused,
    NoBackup,
    TooEarly,
    Ambiguous,
    SourceReplaced,
    Clock,
    // `Refused` keeps its released value, and serde needs it to be last.
    SourceFailing = 12,
    LostBlocks,
    /// A retry cannot help.
    #[serde(other)]
    Refused = 11,
}

/// An [`Error`] as a status shows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Problem {
    /// For programs.
    pub cause: Cause,
    /// For people.
    pub message: String,
}

impl Error {
    pub(crate) fn of_volume(error: VolumeError) -> Self {
        ballast_backup::Error::Volume(error).into()
    }

    /// Classifies the error.
    pub fn cause(&self) -> Cause {
        match self {
            Self::Repository(source) | Self::Unverified { source, .. } if source.is_damage() => Cause::Damaged,
            Self::Repository(_) | Self::Unverified { .. } => Cause::RepositoryUnavailable,
            Self::Copy(_) | Self::Pools { .. } | Self::GroupSnapshot(_) | Self::Busy => Cause::VolumeUnavailable,
            Self::PoolFull => Cause::PoolFull,
            Self::TooSmall(_) => Cause::TooSmall,
            Self::Rebuilding(_) | Self::Incomplete(_) => Cause::Paused,
            Self::NoBackup(_) | Self::NotAGroup | Self::Regrouped(_) => Cause::NoBackup,
            Self::TooEarly(_) => Cause::TooEarly,
            Self::Ambiguous { .. } | Self::EmptySuccessor { .. } | Self::Diverged(_) => Cause::Ambiguous,
            Self::SourceFailing(_) => Cause::SourceFailing,
            Self::LostBlocks { .. } => Cause::LostBlocks,
            Self::SourceReplaced(_) => Cause::SourceReplaced,
            Self::Clock(_) | Self::Misdated(_) => Cause::Clock,
            Self::Empty | Self::NotRewound(_) | Self::NotStandby(_) | Self::NewerState(_) | Self::Members => {
                Cause::Refused
            }
        }
    }
}

impl Problem {
    /// A store's response may quote its keys, and tenants read the status.
    pub(crate) fn redacted(error: &Error, settings: &Settings) -> Self {
        let mut message = error.to_string();
        if let Some(keys) = &settings.credentials {
            for secret in keys.session_token.iter().chain([&keys.secret_access_key, &keys.access_key_id]) {
                message = message.replace(secret, "[redacted]");
            }
        }
        Self { cause: error.cause(), message: message.chars().take(MAX_MESSAGE).collect() }
    }
}

impl From<&Error> for Problem {
    fn from(error: &Error) -> Self {
        Self { cause: error.cause(), message: error.to_string().chars().take(MAX_MESSAGE).collect() }
    }
}

impl From<CopyError> for Error {
    fn from(error: CopyError) -> Self {
        match error {
            CopyError::Backup(error) => Self::Repository(error),
            CopyError::PoolFull => Self::PoolFull,
            other => Self::Copy(other),
        }
    }
}

impl From<ballast_backup::Error> for Error {
    fn from(error: ballast_backup::Error) -> Self {
        CopyError::from_backup(error).into()
    }
}

#[cfg(test)]
mod tests {
    use ballast_backup::{Credentials, Location};

    use super::*;

    #[test]
    fn a_stored_problem_has_no_keys() {
        let mut settings = Settings::new(Location::parse("s3://bucket").unwrap());
        settings.credentials =
            Some(Credentials { access_key_id: "KEY".into(), secret_access_key: "SECRET".into(), session_token: None });
        let error = ballast_backup::Error::Denied { object: "catalog".into(), reason: "KEY is unknown".into() };
        assert!(Problem::redacted(&error.into(), &settings).message.ends_with(": [redacted] is unknown"));
    }
}
