//! The errors of volume commands.

use ballast_api::PoolId;

use super::ClusterError;
use super::model::MAX_REPLICAS;
use super::placement::PlacementError;
use crate::names::VolumeName;
use crate::rpc::RpcError;
use crate::size::ByteSize;

/// A volume command failed.
#[derive(Debug, thiserror::Error)]
pub enum VolumeError {
    /// The name is taken.
    #[error(
        "volume {name} already exists ({}); choose another name, or delete it with `ballast volume delete {name}`",
        ByteSize(*bytes)
    )]
    Exists {
        /// The volume's name.
        name: VolumeName,
        /// The existing volume's size.
        bytes: u64,
    },
    /// No such volume.
    #[error("there is no volume {0}; see `ballast volume list`")]
    NotFound(VolumeName),
    /// The size, in bytes, is out of range.
    #[error("invalid volume size {}; use a size from 4Ki to 1Pi", ByteSize(*.0))]
    Size(u64),
    /// The requested size is smaller than the current size.
    #[error("volume {name} is {} and cannot be shrunk, because data would be lost", ByteSize(*bytes))]
    Smaller {
        /// The volume.
        name: VolumeName,
        /// The current size.
        bytes: u64,
    },
    /// No pool that responded leads the volume.
    #[error("volume {name} has no leader, so nothing was changed; check `ballast status` and retry")]
    NoLeader {
        /// The volume.
        name: VolumeName,
    },
    /// A snapshot operation was refused.
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    /// The volume's members cannot be changed as requested.
    #[error(transparent)]
    Repair(#[from] RepairError),
    /// The volume cannot be salvaged.
    #[error(transparent)]
    Salvage(#[from] SalvageError),
    /// The volume's replicas cannot be placed.
    #[error(transparent)]
    Placement(#[from] PlacementError),
    /// Too few pools respond for the deletion to be permanent.
    #[error(
        "only {answered} of the {total} pools of volume {name} are responding; deletion needs a majority, or \
         the volume could reappear. Start the missing pools (see `ballast status`) and retry"
    )]
    TooFewToDelete {
        /// The volume.
        name: VolumeName,
        /// The number of its pools that respond.
        answered: usize,
        /// The number of its pools.
        total: usize,
    },
    /// A call to a pool failed during creation. The replicas are deleted, or will be soon.
    #[error("cannot create volume {name}; its replicas are being removed: {source}")]
    NotCreated {
        /// The volume.
        name: VolumeName,
        /// The failed call.
        source: RpcError,
    },
    /// A process or the registry failed.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    /// A required pool has not responded since startup.
    #[error("pool {0} has not responded since startup; check `ballast status` and the logs of stopped pools")]
    UnknownPool(PoolId),
    /// A call to a process failed.
    #[error(transparent)]
    Rpc(#[from] RpcError),
}

/// A snapshot operation was refused.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// No such snapshot.
    #[error("volume {volume} has no snapshot {name}; see `ballast volume snapshot list {volume}`")]
    NotFound {
        /// The volume.
        volume: VolumeName,
        /// The snapshot.
        name: String,
    },
    /// The name is taken.
    #[error("snapshot {name} of volume {volume} already exists; choose another name or delete it")]
    Exists {
        /// The volume.
        volume: VolumeName,
        /// The snapshot.
        name: String,
    },
    /// Initiators are logged in to the volume.
    #[error(
        "volume {volume} is in use by {sessions} initiators; log them out first, because its contents would change"
    )]
    InUse {
        /// The volume.
        volume: VolumeName,
        /// Connected initiators.
        sessions: u32,
    },
    /// A target did not report the volume's sessions.
    #[error(
        "cannot determine whether volume {0} is in use, so nothing was changed; check the target in `ballast status`"
    )]
    SessionsUnknown(VolumeName),
    /// A rollback of the volume is in flight.
    #[error("volume {0} is already being rolled back; wait for the rollback to finish")]
    RollbackInProgress(VolumeName),
    /// The rollback would delete newer snapshots.
    #[error(
        "rollback would delete newer snapshots ({}); add --delete-newer, or clone {name} instead",
        newer.join(", ")
    )]
    Newer {
        /// The snapshot to roll back to.
        name: String,
        /// The names of the newer snapshots.
        newer: Vec<String>,
    },
    /// No pool that responds has the snapshot.
    #[error("the snapshot is not available in any pool of volume {0}; check `ballast status` and retry")]
    Unavailable(VolumeName),
    /// A clone or backup of the snapshot would present partial data as complete.
    #[error("the restore of volume {0} is incomplete; finish it before taking a snapshot")]
    Restoring(VolumeName),
    /// A standby may be between two states, and only its follower may change it.
    #[error("volume {0} is a standby; promote it first, or clone it with `ballast standby drill {0}`")]
    Standby(VolumeName),
    /// A snapshot with this name would be hidden, and could be deleted automatically.
    #[error("the snapshot name {0} is reserved for standbys and continuous backups; choose another name")]
    Reserved(String),
    /// A partly restored volume has no state worth reverting.
    #[error("the restore of volume {0} is incomplete; finish it before reverting the volume")]
    RevertOfPartialRestore(VolumeName),
    /// The volume may hold a mixture of two states.
    #[error("the revert of volume {0} is unfinished; `ballast volume list` shows how to finish or cancel it")]
    Reverting(VolumeName),
    /// There is no revert to cancel.
    #[error("volume {0} has no unfinished revert")]
    NotReverting(VolumeName),
    /// The rollback that cancels a revert would delete snapshots.
    #[error(
        "cancelling the revert of volume {volume} would delete snapshots that were created meanwhile ({}); delete \
         them first, or finish the revert",
        newer.join(", ")
    )]
    CannotCancel {
        /// The volume.
        volume: VolumeName,
        /// The names of those snapshots.
        newer: Vec<String>,
    },
    /// The volume keeps no history.
    #[error("volume {0} has no rewind window; set one with `ballast volume set {0} --rewind-window 1h`")]
    NoWindow(VolumeName),
    /// The volume's history lacks the second.
    #[error(
        "the history of volume {volume} does not include {time}; `ballast volume history {volume}` shows what it has"
    )]
    NotInHistory {
        /// The volume.
        volume: VolumeName,
        /// The second, in RFC 3339.
        time: String,
    },
    /// The list of a group's volumes is invalid.
    #[error("a group snapshot needs 1 to {} different volumes", ballast_api::rewind::MAX_GROUP_MEMBERS)]
    GroupMembers,
    /// A leader failed during a group snapshot.
    #[error("the group snapshot failed, and none of its snapshots is kept: volume {volume}: {reason}")]
    Group {
        /// The leader's volume.
        volume: VolumeName,
        /// The leader's response.
        code: tonic::Code,
        /// The text of that response.
        reason: String,
    },
    /// A file in `reverts`, `searches`, `groups` or `protocols` cannot be read or written.
    #[error(
        "cannot use the record of a revert, search, group snapshot, protocol or host in the data directory: {0}; \
         check free space and permissions"
    )]
    Intent(std::io::Error),
}

/// A request to change replicas was refused.
#[derive(Debug, thiserror::Error)]
pub enum RepairError {
    #[error("there is no pool {0}; see `ballast pool list`")]
    NoSuchPool(String),
    #[error("the replica count must be between 1 and {MAX_REPLICAS}, not {0}")]
    Count(usize),
    #[error("volume {volume} needs {wanted} pools and would have {pools}; add pools with `ballast up --pools N`")]
    TooFewPools { volume: VolumeName, wanted: usize, pools: usize },
    #[error("volume {0} has no quorum; restore a majority of its pools, or see `ballast volume salvage`")]
    NoQuorum(VolumeName),
    #[error("scaling would keep the leader's replica, which is damaged: {0}")]
    DamagedLeader(String),
    #[error("the volume has damaged blocks, so it keeps all its replicas; see `ballast status`")]
    Damaged,
}

/// A salvage was refused.
#[derive(Debug, thiserror::Error)]
pub enum SalvageError {
    #[error("{pool} runs no replica of volume {volume}; see `ballast status`, or use `ballast pool export`")]
    NoReplica { pool: String, volume: VolumeName },
    #[error(
        "a majority of the replicas of volume {0} is running; use `ballast volume repair {0}`, which loses nothing"
    )]
    HasMajority(VolumeName),
    #[error("volume {0} is being rolled back; wait for the rollback to finish")]
    Busy(VolumeName),
}
