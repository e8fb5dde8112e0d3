//! The planner's part of the gate before a replica is deleted.
//!
//! The proof takes I/O, so the pools provide it: `ChangeVoters` and `RetireReplica` succeed only after a
//! replica that stays has read all its blocks. A controller must carry out every drop with [`retirement`].

use ballast_api::ReplicaRole;
use ballast_api::control::{Member, RetireReplicaRequest, VolumeRef};

use crate::view::{Group, Replica, View};

/// The request that deletes a former member of `group`. Without a group, it deletes only a replica that
/// has no data.
pub fn retirement(replica: VolumeRef, group: Option<&Group>) -> RetireReplicaRequest {
    let voters = group.into_iter().flat_map(Group::voters);
    let mut request = RetireReplicaRequest::default();
    request.replica = Some(replica);
    request.keepers = voters.map(|voter| Member { replica: voter.replica, pool: voter.pool.clone() }).collect();
    request
}

/// A forked replica that a change to `voters` would remove. It has to stay until an administrator decides.
pub(crate) fn removed_fork<'a>(view: &'a View, group: &'a Group, voters: &[u64]) -> Option<&'a Replica> {
    view.voters(group).find(|replica| replica.role() == Some(ReplicaRole::Forked) && !voters.contains(&replica.id))
}
