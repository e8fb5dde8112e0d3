//! The observed state of a volume, which is the input of every decision.

use std::time::Duration;

use ballast_api::control::{MemberStatus, ReplicaStatus};
use ballast_api::health::ReplicaHealth;
use ballast_api::{PoolId, ReplicaFault, ReplicaId, ReplicaRole};

/// A volume at one moment.
#[derive(Clone, Debug, Default)]
pub struct View {
    /// The replicas that the controller has a record of, in order of Raft id.
    pub replicas: Vec<Replica>,
    /// `None` unless a leader has responded.
    pub group: Option<Group>,
    /// The state of the iSCSI target.
    pub target: Target,
    /// The full pools that hold a replica. One is enough for the volume to refuse new writes.
    pub full: Vec<String>,
}

/// The controller's record of a replica, joined with the status from its pool.
#[derive(Clone, Debug)]
pub struct Replica {
    /// The name of the record, such as a CStorVolumeReplica.
    pub name: String,
    /// The name of its pool.
    pub pool: String,
    /// Its Raft id.
    pub id: u64,
    /// The id of the pool that it was created in.
    pub pool_id: Option<PoolId>,
    /// Whether it is one of the group's initial members.
    pub founding: bool,
    /// Whether it has ever been created. If so, its id must not be reused for an empty replica.
    pub made: bool,
    /// Whether it has to leave, because its record is being deleted or its pool is draining.
    pub deleting: bool,
    /// The latest status from its pool.
    pub state: State,
}

/// A replica's state, according to its pool.
#[derive(Clone, Debug, PartialEq)]
pub enum State {
    /// The pool responds and holds the replica.
    Here {
        /// The name of a [`ReplicaRole`]. Decide on [`Replica::role`].
        role: String,
        /// Bytes allocated in the pool.
        allocated: u64,
        /// A description of its fault; empty if it has none. Decide on [`Replica::fault`].
        detail: String,
        /// The index of its last log entry.
        last_index: u64,
    },
    /// The pool responds and does not hold the replica.
    Absent,
    /// A pool with another id has taken the pool's name, as after its devices were replaced.
    PoolReplaced,
    /// The pool no longer exists.
    PoolGone,
    /// The pool does not respond.
    Silent {
        /// The length of the outage so far.
        since: Duration,
        /// The error of the last request.
        error: String,
    },
    /// The pool has not been polled yet.
    NotAsked,
}

/// The Raft group, according to its leader.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Group {
    /// The leader's Raft id.
    pub leader: u64,
    /// The name of the leader's pool.
    pub pool: String,
    /// The index of the leader's last log entry.
    pub last_index: u64,
    /// The epoch of the newest target.
    pub epoch: u64,
    /// The volume's capacity in blocks.
    pub blocks: u64,
    /// Voters and learners.
    pub members: Vec<MemberStatus>,
    /// Whether a change of voters is unfinished.
    pub changing: bool,
}

/// The state of a volume's target.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Target {
    /// It serves the volume.
    #[default]
    Serves,
    /// It does not serve, for this reason, but the outage is still within the grace period.
    Late(String),
    /// It has not served for longer than the grace period, for this reason.
    Away(String),
}

impl View {
    /// The replicas that vote in `group`.
    pub(crate) fn voters<'a>(&'a self, group: &'a Group) -> impl Iterator<Item = &'a Replica> {
        self.replicas.iter().filter(|replica| group.is_voter(replica.id))
    }
}

impl Replica {
    /// `None` unless its pool responds and holds it.
    pub fn role(&self) -> Option<ReplicaRole> {
        match &self.state {
            State::Here { role, .. } => Some(ReplicaRole::from_name(role)),
            _ => None,
        }
    }

    /// `None` unless its pool responds and reports a fault.
    pub fn fault(&self) -> Option<ReplicaFault> {
        match &self.state {
            State::Here { role, detail, .. } => ReplicaFault::from_wire(role, detail),
            _ => None,
        }
    }

    /// Whether it only votes, and stores no data.
    pub fn is_witness(&self) -> bool {
        ReplicaId(self.id).is_witness()
    }

    /// Whether it has to be replaced: its data is gone, or its pool has not responded for `grace`.
    pub fn lost(&self, grace: Duration) -> bool {
        match &self.state {
            State::PoolGone | State::PoolReplaced => true,
            State::Silent { since, .. } => *since >= grace,
            State::Here { .. } => self.role() == Some(ReplicaRole::Failed),
            State::Absent => self.made,
            State::NotAsked => false,
        }
    }

    /// Whether its pool responds and holds it, and it has not failed.
    pub fn here(&self) -> bool {
        self.role().is_some_and(|role| role != ReplicaRole::Failed)
    }

    /// Whether it runs, is current and has no fault.
    pub(crate) fn is_intact(&self, group: &Group) -> bool {
        self.here() && group.caught_up(self.id) && self.fault().is_none()
    }
}

impl From<&ReplicaStatus> for State {
    fn from(status: &ReplicaStatus) -> Self {
        Self::Here {
            role: status.role.clone(),
            allocated: status.allocated_bytes,
            detail: status.detail.clone(),
            last_index: status.last_index,
        }
    }
}

/// Whether `replica` is `leader` or follows it.
///
/// A leader counts if this holds for any recorded replica. Its own record may have been dropped on the report of a
/// deposed leader. Other leaders without a record are former members, such as those that a salvage left behind.
pub fn is_led_by(replica: &ReplicaStatus, leader: &ReplicaStatus) -> bool {
    leader.is_leader() && replica.term == leader.term && [replica.replica, replica.leader].contains(&leader.replica)
}

impl Group {
    /// The group as reported by `leader`, which runs in `pool`.
    pub fn led_by(leader: &ReplicaStatus, pool: String) -> Self {
        Self {
            leader: leader.replica,
            pool,
            last_index: leader.last_index,
            epoch: leader.epoch,
            blocks: leader.blocks,
            members: leader.members.clone(),
            changing: leader.changing,
        }
    }

    /// The member with this Raft id.
    pub fn member(&self, id: u64) -> Option<&MemberStatus> {
        self.members.iter().find(|member| member.replica == id)
    }

    /// Whether the replica with this Raft id is a member and votes.
    pub fn is_voter(&self, id: u64) -> bool {
        self.member(id).is_some_and(|member| member.voter)
    }

    /// Whether the replica with this Raft id is [current](ReplicaHealth::Current).
    pub fn caught_up(&self, id: u64) -> bool {
        id == self.leader || self.member(id).is_some_and(|member| self.health(member) == ReplicaHealth::Current)
    }

    /// The condition of a member.
    pub fn health(&self, member: &MemberStatus) -> ReplicaHealth {
        ReplicaHealth::of(member, self.leader, self.last_index)
    }

    /// The members that vote.
    pub fn voters(&self) -> impl Iterator<Item = &MemberStatus> {
        self.members.iter().filter(|member| member.voter)
    }

    /// Whether the leader is in contact with the member that has this Raft id.
    pub(crate) fn reaches(&self, id: u64) -> bool {
        self.member(id).is_some_and(|member| self.health(member) != ReplicaHealth::Unreachable)
    }

    /// Whether the leader is in contact with a quorum of the voters.
    ///
    /// During a change, a quorum is a majority of the old voters and one of the new, and may be a minority of
    /// their union. The status shows only the union, so a leader without such a quorum reports itself as a
    /// candidate. Version 0.1.0 does not, and is trusted if any two sets would give it a quorum.
    pub fn has_quorum(&self) -> bool {
        let reached = self.voters().filter(|member| self.reaches(member.replica)).count();
        let unreached = self.voters().count() - reached;
        let sets = if self.changing { 2 } else { 1 };
        reached > 0 && unreached <= sets * (reached - 1)
    }
}
