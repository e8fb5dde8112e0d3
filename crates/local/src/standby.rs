//! What `ballast up` knows about standby volumes. Their progress is in the volumes themselves.

use ballast_api::{PoolId, VolumeId};
use serde::{Deserialize, Serialize};

use crate::names::VolumeName;

/// The life of a standby, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Stage {
    /// Some volumes of the group may not exist yet.
    Creating,
    /// A follower may run. The group gains no more volumes.
    Following,
    /// The follower must exit.
    Promoting {
        /// The limit of the rewind to promote, in milliseconds since 1970. `None` selects the newest state.
        until_ms: Option<u64>,
    },
    /// The volumes may be served.
    Promoted {
        /// What they showed then, in milliseconds since 1970.
        instant_ms: u64,
    },
}

impl Stage {
    /// The stage of a group. Its records are written one by one, so the most advanced counts.
    pub fn of(group: &[Placement]) -> Self {
        group.iter().filter_map(|volume| Some(volume.standby.as_ref()?.stage)).max().unwrap_or(Self::Creating)
    }

    /// Whether a promotion has begun.
    pub fn has_ended(self) -> bool {
        self > Self::Following
    }
}

/// The record of a volume that is or was a standby.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct StandbyRecord {
    /// The id of the group's first volume, which may have been deleted since.
    pub group: VolumeId,
    /// The volumes that the group began with, sorted.
    pub names: Vec<VolumeName>,
    /// The source volume's name in its backups.
    pub source: String,
    /// The source volume's UUID.
    pub source_id: String,
    /// See [`Stage::of`].
    pub stage: Stage,
}

/// A standby volume to create.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct NewStandby {
    pub(crate) name: VolumeName,
    pub(crate) bytes: u64,
    pub(crate) source: String,
    pub(crate) source_id: String,
}

impl NewStandby {
    /// `source` and `source_id` are the name and the UUID that the backups record.
    pub fn new(name: VolumeName, bytes: u64, source: String, source_id: String) -> Self {
        Self { name, bytes, source, source_id }
    }
}

/// Where a volume's data is, according to the supervisor's records.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Placement {
    /// The volume's name.
    pub name: VolumeName,
    /// The volume's UUID.
    pub id: VolumeId,
    /// The id and name of each pool with a replica, sorted.
    pub pools: Vec<(PoolId, String)>,
    /// Whether it is a standby or an incomplete restore, and so is not served.
    pub is_restoring: bool,
    /// It outlives the promotion, so that a repeated one can report the same instant.
    pub standby: Option<StandbyRecord>,
}
