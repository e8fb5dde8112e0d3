//! The role of a replica, which the wire carries as a string.

use crate::control::ReplicaStatus;

/// What a replica does in its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReplicaRole {
    /// It serves the volume's I/O.
    Leader,
    /// It votes, and follows a leader.
    Follower,
    /// It receives the log without voting.
    Learner,
    /// It seeks election, or was elected and may not serve.
    Candidate,
    /// An error has stopped it, and it is about to restart.
    Stopped,
    /// It cannot run or has a corrupt map, and has to be replaced.
    Failed,
    /// It may hold acknowledged writes that its group lacks. It is kept unchanged for an administrator.
    Forked,
    /// A role of a later version.
    Unknown,
}

impl ReplicaRole {
    /// The name on the wire and in status reports.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Leader => "leader",
            Self::Follower => "follower",
            Self::Learner => "learner",
            Self::Candidate => "candidate",
            Self::Stopped => "stopped",
            Self::Failed => "failed",
            Self::Forked => "forked",
            Self::Unknown => "unknown",
        }
    }

    /// The inverse of [`Self::as_str`].
    pub fn from_name(name: &str) -> Self {
        [Self::Leader, Self::Follower, Self::Learner, Self::Candidate, Self::Stopped, Self::Failed, Self::Forked]
            .into_iter()
            .find(|role| role.as_str() == name)
            .unwrap_or(Self::Unknown)
    }
}

impl ReplicaStatus {
    /// The `role` field as an enum.
    pub fn role(&self) -> ReplicaRole {
        ReplicaRole::from_name(&self.role)
    }

    /// Whether it reports itself as the leader. A leader of a later term may exist.
    pub fn is_leader(&self) -> bool {
        self.role() == ReplicaRole::Leader
    }
}
