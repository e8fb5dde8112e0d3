//! The supervisor's records of pools and volumes. Plain data, without any status.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use ballast_api::control::ReplicaStatus;
use ballast_api::{PoolId, ReplicaId, SnapshotId, VolumeId};
use ballast_planner::internal::lineage::{Roster, generation};
use ballast_planner::view::Group;
use serde::{Deserialize, Serialize};

use crate::names::VolumeName;

/// The maximum replica count of a volume.
pub(super) const MAX_REPLICAS: usize = 5;

/// A pool that has responded at least once.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PoolRecord {
    /// The id in the labels of the pool's devices.
    pub(crate) id: PoolId,
    /// `pool-N`, the name of its directory.
    pub(crate) name: String,
    pub(crate) devices: Vec<PathBuf>,
    /// Its replicas move to other pools, and it gets no new ones.
    #[serde(default)]
    pub(crate) draining: bool,
}

/// One replica of a volume, and its pool.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Member {
    /// Raft node id.
    pub(crate) replica: ReplicaId,
    pub(crate) pool: PoolId,
}

impl Member {
    /// Whether `replica`, from this member's pool, is this member. A replica that cannot start
    /// reports id 0.
    pub(crate) fn is(&self, replica: &ReplicaStatus) -> bool {
        replica.replica == self.replica.0 || replica.replica == 0
    }
}

/// The lifecycle phase of a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Phase {
    /// The replicas are being created; nothing was written yet.
    Creating,
    /// The volume is served.
    Ready,
    /// A tombstone. It is kept until every replica is deleted, so that no replica resurrects the
    /// volume.
    Deleting,
}

/// The record of a volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Volume {
    /// Also identifies the volume's Raft group.
    pub(crate) id: VolumeId,
    pub(crate) name: VolumeName,
    /// Size in blocks.
    pub(crate) blocks: u64,
    /// The replicas, and the witness if there is one.
    pub(crate) members: Vec<Member>,
    pub(crate) phase: Phase,
    /// The snapshot that a clone starts from. Needed until all replicas are created.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) origin: Option<Origin>,
    /// State of membership changes.
    #[serde(default)]
    pub(crate) repair: RepairState,
}

/// The persistent state of a volume's membership changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RepairState {
    /// The replica count to reach. `None`: the number of voters.
    pub(crate) wanted: Option<usize>,
    /// Replicas to replace if their pools remain unavailable.
    pub(crate) abandoned: Vec<ReplicaId>,
    /// Position of the replica that reported the members. An older replica cannot override them.
    pub(crate) members_at: Position,
    /// The source and the destination of a move. Without this record, the destination is removed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) moving: Option<(ReplicaId, ReplicaId)>,
}

/// Orders replicas by how recent their view of the group is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Position {
    /// The number of times that the volume was salvaged.
    pub(crate) generation: u32,
    pub(crate) applied: u64,
}

impl Position {
    pub(crate) fn of(replica: &ReplicaStatus) -> Self {
        Self { generation: generation(replica), applied: replica.applied_index }
    }
}

/// The snapshot that a clone starts from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Origin {
    pub(crate) volume: VolumeId,
    pub(crate) snapshot: SnapshotId,
}

impl Volume {
    /// Adopts the members that a replica reports, unless the record has a newer list.
    pub(crate) fn adopt_members(&mut self, members: &[Member], at: Position) {
        let known = self.repair.members_at;
        let is_newer = at >= known && (members != self.members || at.generation > known.generation);
        if is_newer || roster(members, at).supersedes(&self.roster()) {
            self.members = members.to_vec();
            self.repair.members_at = at;
        }
    }

    pub(crate) fn roster(&self) -> Roster {
        roster(&self.members, self.repair.members_at)
    }

    /// The replica count to reach.
    pub(crate) fn wanted(&self, group: Option<&Group>) -> usize {
        let votes = |member: &&Member| group.is_none_or(|group| group.is_voter(member.replica.0));
        self.repair.wanted.unwrap_or_else(|| self.replicas().filter(votes).count())
    }

    /// The members that hold data.
    pub(crate) fn replicas(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| !member.replica.is_witness())
    }

    /// The number of members that form a majority.
    pub(crate) fn quorum(&self) -> usize {
        self.members.len() / 2 + 1
    }
}

pub(crate) fn roster(members: &[Member], at: Position) -> Roster {
    Roster { generation: at.generation, ids: members.iter().map(|member| member.replica.0).collect() }
}

/// All pools and volumes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Table {
    pub(crate) pools: BTreeMap<PoolId, PoolRecord>,
    /// Includes tombstones.
    pub(crate) volumes: BTreeMap<VolumeId, Volume>,
    /// The volumes that this run has found in the pools, without a record. It is not stored.
    pub(crate) adopted: BTreeSet<VolumeId>,
}

impl Table {
    /// The volume called `name`, unless it is being deleted.
    pub(crate) fn by_name(&self, name: &VolumeName) -> Option<&Volume> {
        self.live().find(|volume| volume.name == *name)
    }

    /// Volumes that are not being deleted.
    pub(crate) fn live(&self) -> impl Iterator<Item = &Volume> {
        self.volumes.values().filter(|volume| volume.phase != Phase::Deleting)
    }

    /// Volumes that the target serves.
    pub(crate) fn served(&self) -> impl Iterator<Item = &Volume> {
        self.volumes.values().filter(|volume| volume.phase == Phase::Ready)
    }

    /// The pool in the directory `name`.
    pub(crate) fn pool_named(&self, name: &str) -> Option<&PoolRecord> {
        self.pools.values().find(|pool| pool.name == name)
    }

    /// The name of a pool, or its id if it is not known.
    pub(crate) fn pool_name(&self, id: PoolId) -> String {
        self.pools.get(&id).map_or_else(|| id.to_string(), |pool| pool.name.clone())
    }

    pub(crate) fn is_draining(&self, id: PoolId) -> bool {
        self.pools.get(&id).is_some_and(|pool| pool.draining)
    }

    /// Records a pool that has responded. It replaces any pool with the same name and another id.
    /// Returns whether the table changed.
    pub(crate) fn record_pool(&mut self, record: PoolRecord) -> bool {
        if self.pools.get(&record.id) == Some(&record) {
            return false;
        }
        self.pools.retain(|id, known| *id == record.id || known.name != record.name);
        self.pools.insert(record.id, record);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_pool_replaces_the_record_with_the_same_name() {
        let pool = |byte, name: &str| PoolRecord {
            id: PoolId::from_bytes([byte; 16]),
            name: name.to_owned(),
            devices: Vec::new(),
            draining: false,
        };
        let mut table = Table::default();
        assert!(table.record_pool(pool(1, "pool-0")));
        assert!(table.record_pool(pool(2, "pool-1")));
        assert!(!table.record_pool(pool(2, "pool-1")));
        assert!(table.record_pool(pool(3, "pool-1")));
        assert_eq!(table.pools.len(), 2);
        assert_eq!(table.pool_named("pool-1").map(|p| p.id), Some(PoolId::from_bytes([3; 16])));
        // A renamed pool is recognized by its id.
        assert!(table.record_pool(pool(1, "pool-7")));
        assert_eq!(table.pools.len(), 2);
        assert!(table.pool_named("pool-0").is_none());
    }
}
