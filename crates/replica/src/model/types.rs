//! The types that openraft is instantiated with.

use std::fmt;

use ballast_api::PoolId;
use openraft::impls::{BoxedErrorSource, InlineBatch, OneshotResponder, leader_id_adv};
use openraft::{ChangeMembers, EntryPayload, OptionalSend, RaftTypeConfig};

use super::runtime::ShardRuntime;
use super::volume::{Command, Outcome};

/// A member's location. It names the pool by id, because the pool's address may change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemberNode {
    /// The pool that holds the replica.
    pub pool: PoolId,
}

impl Default for MemberNode {
    fn default() -> Self {
        Self { pool: PoolId::from_bytes([0; 16]) }
    }
}

impl fmt::Display for MemberNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.pool.fmt(f)
    }
}

/// openraft's parameters for a volume.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Config {}

// By hand, because `declare_raft_types!` cannot override a generic associated type (`Responder<T>`).
impl RaftTypeConfig for Config {
    type D = Command;
    type R = Outcome;
    type NodeId = u64;
    type Node = MemberNode;
    type Term = u64;
    type LeaderId = leader_id_adv::LeaderId<u64, u64>;
    type Vote = openraft::impls::Vote<Self::LeaderId>;
    type Membership = Membership;
    type MembershipEdit = ChangeMembers<u64, MemberNode>;
    type Payload = EntryPayload<Command, Membership>;
    type Entry = openraft::impls::Entry<Self::LeaderId, Self::Payload>;
    type AsyncRuntime = ShardRuntime;
    type Responder<T>
        = OneshotResponder<Self, T>
    where
        T: OptionalSend + 'static;
    type Batch<T>
        = InlineBatch<T>
    where
        T: OptionalSend + 'static;
    type ErrorSource = BoxedErrorSource;
}

/// Term, leader and index of an entry.
pub type LogId = openraft::impls::LogId<LeaderId>;
/// Term and candidate.
pub type LeaderId = leader_id_adv::LeaderId<u64, u64>;
/// A vote as it is stored and sent.
pub type Vote = openraft::impls::Vote<LeaderId>;
/// A log entry.
pub type Entry = <Config as RaftTypeConfig>::Entry;
/// The voters and learners of a group.
pub type Membership = openraft::Membership<u64, MemberNode>;
/// A membership, with the id of the log entry that introduced it.
pub type StoredMembership = openraft::StoredMembership<LeaderId, Membership>;
/// The last log id and the membership of a Raft snapshot.
pub type SnapshotMeta = openraft::storage::SnapshotMeta<LeaderId, Membership>;

/// The number of salvages before a group reached `term`: the upper 32 bits of the term.
pub fn generation(term: u64) -> u32 {
    (term >> 32) as u32
}
