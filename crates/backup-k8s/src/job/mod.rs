//! The Jobs that move data. They have no access to the Kubernetes API.
//!
//! A Job gets its [`Order`] as an argument and its credentials as files. It reports progress on
//! standard output, and its [`Report`] or an error as its termination message. A worker runs
//! the same program, with an order that ends only with an error.

mod check;
pub(crate) mod object;
mod process;
mod report;
mod revert;
mod standby;
pub(crate) mod state;
pub(crate) mod worker;

use std::collections::BTreeMap;

use ballast_api::{PoolId, SnapshotId, VolumeId};
use ballast_backup::Error;
use ballast_rpc::Endpoint;
use ballast_standby::Origin;
pub use process::{Failure, run, run_order};
pub use report::Report;
use serde::{Deserialize, Serialize};

use crate::services::Address;

/// The exit code after an error that a retry cannot fix.
pub const PERMANENT_FAILURE: i32 = 3;

/// Starts a line of output that ends with a percentage.
const PROGRESS: &str = "progress: ";
/// Starts a line of output that ends with a shipper's report, as JSON.
const SHIPPED: &str = "shipped: ";

/// What one Job does. Its JSON is a superset of a [`Task`]'s.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Order {
    /// A revert to a snapshot, an undo and a promotion have none.
    pub(crate) address: Option<Address>,
    /// The backup's name in the location.
    pub(crate) name: String,
    #[serde(rename = "work")]
    pub(crate) action: Action,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Action {
    Backup {
        volume: Replicas,
        snapshot: SnapshotId,
        labels: BTreeMap<String, String>,
        #[serde(default)]
        full: bool,
    },
    Restore {
        volume: Replicas,
        #[serde(default)]
        skip_damaged: bool,
    },
    Purge,
    /// A purge that first reads one of these newer backups back.
    Expire {
        successors: Vec<String>,
    },
    Verify,
    /// Prints a location's contents, with at least the descriptions of the backups that have this prefix.
    List {
        prefix: Option<String>,
    },
    Revert {
        volume: Replicas,
        base: SnapshotId,
        /// Without one, the source is the backup.
        snapshot: Option<SnapshotId>,
        /// The volume's epoch before the first attempt.
        epoch: u64,
        /// The fullest pool, and the bytes that it can spare. A Job's certificate cannot ask the pools.
        #[serde(default)]
        headroom: Option<(String, u64)>,
    },
    Undo {
        volume: Replicas,
        base: SnapshotId,
        step: UndoStep,
    },
    Ship {
        members: Vec<Shipped>,
        stream: String,
        interval_seconds: Option<u64>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        history_seconds: Option<u64>,
        /// The request for a switchover, once no pod uses the volumes.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        switchover: Option<String>,
    },
    Follow {
        members: Vec<(Replicas, Origin)>,
        /// See [`ballast_standby::Volume::with_seed`]. Each has the id of its member.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        seeds: Vec<(VolumeId, Replicas)>,
        until_ms: Option<u64>,
    },
    /// The worker idles after its success, which [`ballast_standby::promoted`] shows.
    Promote {
        volumes: Vec<Replicas>,
        until_ms: Option<u64>,
    },
}

/// One volume of a continuous backup.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Shipped {
    pub(crate) volume: Replicas,
    /// Starts the names of its checkpoints.
    pub(crate) prefix: String,
    pub(crate) labels: BTreeMap<String, String>,
}

/// The parts of undoing a revert that need the target's certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum UndoStep {
    /// Takes the volume over, so that no write of the revert can arrive after the rollback.
    Fence,
    /// Lets targets serve a volume that has been rolled back.
    Unmark,
    /// Reverts to the base instead, which keeps newer snapshots but needs space.
    CopyBack,
}

impl UndoStep {
    /// The owner of this step's Job, for the revert with this uid. The last two steps are alternatives.
    pub(crate) fn owner(self, revert: &str) -> String {
        format!("{revert}{}", self.suffix())
    }

    /// The reverse of [`Self::owner`]. Any other owner is a uid already.
    pub(crate) fn uid_of(owner: &str) -> &str {
        [Self::Fence, Self::Unmark].iter().find_map(|step| owner.strip_suffix(step.suffix())).unwrap_or(owner)
    }

    fn suffix(self) -> &'static str {
        match self {
            Self::Fence => "-fence",
            Self::Unmark | Self::CopyBack => "-undo",
        }
    }
}

impl From<Task> for Order {
    fn from(Task { address, name, work }: Task) -> Self {
        let action = match work {
            Work::Backup { volume, snapshot, labels } => Action::Backup { volume, snapshot, labels, full: false },
            Work::Restore { volume } => Action::Restore { volume, skip_damaged: false },
            Work::Purge => Action::Purge,
        };
        Self { address: Some(address), name, action }
    }
}

/// A backup, restore or purge with the default options.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Task {
    /// The location.
    pub address: Address,
    /// The backup's name in the location.
    pub name: String,
    /// What to do with that backup.
    pub work: Work,
}

/// The kinds of [`Task`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Work {
    /// Uploads a snapshot.
    Backup {
        /// The snapshot's volume.
        volume: Replicas,
        /// The snapshot, which the operator has taken.
        snapshot: SnapshotId,
        /// Stored with the backup.
        labels: BTreeMap<String, String>,
    },
    /// Fills a volume, or continues to.
    Restore {
        /// A volume that has never been served.
        volume: Replicas,
    },
    /// Deletes the backup.
    Purge,
}

/// Where a volume is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replicas {
    /// The volume's id in the pools.
    pub id: VolumeId,
    /// The pools that hold its data, with their endpoints.
    pub pools: Vec<(PoolId, String)>,
}

impl Replicas {
    pub(crate) fn endpoints(&self) -> Result<Vec<(PoolId, Endpoint)>, Error> {
        let parse = |(pool, endpoint): &(PoolId, String)| match endpoint.parse() {
            Ok(endpoint) => Ok((*pool, endpoint)),
            Err(error) => Err(Error::Invalid(format!("endpoint of pool {pool}: {error}"))),
        };
        self.pools.iter().map(parse).collect()
    }
}
