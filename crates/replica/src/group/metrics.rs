//! Derives the group's state from openraft's metrics.

use std::collections::BTreeSet;

use ballast_api::{ReplicaId, ReplicaRole};
use openraft::{Instant, ServerState};

use crate::model::membership::{GroupView, MemberView};
use crate::model::types::{Config, MemberNode};

/// Whether everything that earlier leaders acknowledged is applied. A leader's first entry follows
/// all of it; an acknowledged probe alone does not prove it.
pub(crate) fn has_settled(metrics: &openraft::RaftMetrics<Config>) -> bool {
    metrics.last_applied.is_some_and(|id| id.leader_id.term == metrics.current_term)
}

/// The leader's view of the group; `None` on other members. A member is in contact if it
/// acknowledged a message sent after `since`.
pub fn group_view(metrics: &openraft::RaftMetrics<Config>, since: tokio::time::Instant) -> Option<GroupView> {
    let (Some(matched), Some(responded)) = (&metrics.replication, &metrics.heartbeat) else { return None };
    if metrics.state != ServerState::Leader {
        return None;
    }
    let stored = &metrics.membership_config;
    let voters: BTreeSet<u64> = stored.voter_ids().collect();
    let last = metrics.last_log_index.unwrap_or(0);
    let member = |id: &u64, node: &MemberNode| {
        let own = *id == metrics.id;
        let matched = matched.get(id).copied().flatten().map_or(0, |id| id.index);
        let responded = responded.get(id).copied().flatten().is_some_and(|at| at.elapsed() <= since.elapsed());
        MemberView {
            pool: node.pool,
            voter: voters.contains(id),
            matched: if own { last } else { matched },
            in_contact: own || responded,
        }
    };
    let sets = stored.membership().get_joint_config();
    Some(GroupView {
        members: stored.nodes().map(|(id, node)| (ReplicaId(*id), member(id, node))).collect(),
        voters: sets.last().into_iter().flatten().map(|id| ReplicaId(*id)).collect(),
        joint: sets.len() > 1,
        committed: metrics.committed_membership_config == metrics.membership_config,
        last,
    })
}

/// A member's role, as shown in the status.
pub fn role(metrics: &openraft::RaftMetrics<Config>) -> &'static str {
    role_of(metrics).as_str()
}

pub(crate) fn role_of(metrics: &openraft::RaftMetrics<Config>) -> ReplicaRole {
    // A stopped member is restarted promptly. `Members::failed` lists the members that keep
    // failing.
    if metrics.running_state.is_err() {
        return ReplicaRole::Stopped;
    }
    match metrics.state {
        ServerState::Leader => ReplicaRole::Leader,
        ServerState::Follower => ReplicaRole::Follower,
        ServerState::Candidate => ReplicaRole::Candidate,
        ServerState::Learner => ReplicaRole::Learner,
        ServerState::Shutdown => ReplicaRole::Stopped,
    }
}
