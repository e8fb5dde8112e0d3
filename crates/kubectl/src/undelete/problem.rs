//! Why a volume was not undeleted or purged.

use crate::error::Error;

#[derive(Debug, thiserror::Error)]
pub(super) enum Problem {
    #[error("this command needs one namespace; use -n instead of -A")]
    AllNamespaces,
    #[error("no such volume is kept for PVC {0}; omit the name to list the kept volumes")]
    NotKept(String),
    #[error("several PVCs of that name were deleted; choose one with --volume (oldest first): {}", .0.join(", "))]
    Ambiguous(Vec<String>),
    #[error("this destroys the data of volume {0}; add --yes to confirm")]
    Unconfirmed(String),
    #[error(
        "PVC {0} exists; choose another name with --as. If a StatefulSet has created it as a replacement, scale that \
         down, delete the PVC, and repeat the command with --volume"
    )]
    ClaimExists(String),
    #[error("the volume is being undeleted as PVC {0}; finish that with --as {0}, or delete that PVC")]
    Unfinished(String),
    #[error("an earlier PersistentVolume {0} still exists; repeat the command when it is gone")]
    PersistentVolumeExists(String),
    #[error("volume {0} is no longer kept")]
    Gone(String),
    #[error("volume {0} keeps changing; repeat the command")]
    Busy(String),
}

impl From<Problem> for Error {
    fn from(problem: Problem) -> Self {
        Self::Undelete(problem.to_string())
    }
}
