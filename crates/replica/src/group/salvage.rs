//! Restarts a group from one replica after its majority is lost.
//!
//! The survivor appends an ordinary membership entry that names only itself. The former members may
//! still return and elect a leader among themselves, and that leader must never overwrite the new
//! log. So the upper 32 bits of the term count salvages, and a replica refuses messages of an earlier
//! *generation* before Raft sees them. The refusal carries no term, so the former members cannot
//! catch up with it. New members inherit the generation from their leader.

use std::collections::{BTreeMap, BTreeSet};

use ballast_api::ReplicaId;
use ballast_pool::{PoolError, Replica};
use openraft::EntryPayload;
use openraft::entry::RaftEntry;

use super::member::MemberError;
use crate::model::codec::{encode_vote, mark_of, record_of};
use crate::model::types::{Entry, LeaderId, LogId, MemberNode, Membership, Vote};

pub use crate::model::types::generation;

/// The reason, if any, that a volume cannot be salvaged from this replica.
pub(crate) fn unusable(store: &Replica, id: ReplicaId) -> Option<&'static str> {
    if id.is_witness() {
        Some("is a witness and holds no data")
    } else {
        (!store.is_consistent()).then_some("is half rebuilt, so it mixes old and new blocks")
    }
}

/// Why a replica was not salvaged.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SalvageError {
    #[error("this pool runs no replica of the volume; if it holds a failed one, use `ballast pool export`")]
    NotRunning,
    #[error("this replica is not a member of the volume, or not yet; use another pool, or `ballast pool export`")]
    NotMember,
    #[error("this replica {0}; use another pool")]
    Unusable(&'static str),
    #[error("the replica is already in generation {0}; a salvage needs a later one")]
    Generation(u32),
    #[error("invalid membership: {0}")]
    Membership(String),
    #[error(transparent)]
    Pool(#[from] PoolError),
    #[error(transparent)]
    Member(#[from] MemberError),
}

/// Makes the stopped replica `id` the only member. Its whole log is kept, because a follower cannot
/// tell which of its last entries were acknowledged.
pub(crate) async fn force_sole_member(store: &Replica, id: ReplicaId, generation: u32) -> Result<(), SalvageError> {
    let nodes = BTreeMap::from([(id.0, MemberNode { pool: store.pool().id() })]);
    let membership = Membership::new(vec![BTreeSet::from([id.0])], nodes)
        .map_err(|error| SalvageError::Membership(error.to_string()))?;
    let leader_id = LeaderId { term: u64::from(generation) << 32, node_id: id.0 };
    // The vote comes first: Raft requires that no entry is newer than it.
    store.save_hard_state(encode_vote(&Vote { leader_id, committed: true })).await?;
    // From here on, the generation keeps the former members out.
    if store.is_forked() {
        store.clear_fork().await?;
    }
    let log_id = LogId { leader_id, index: store.log_state().last.map_or(0, |last| last.index + 1) };
    let record = record_of(Entry::new(log_id, EntryPayload::Membership(membership)));
    let log = store.clone();
    let append = tokio::task::spawn_blocking(move || log.append(vec![record], Box::new(drop)));
    append.await.map_err(|_| PoolError::Closed)??;
    store.wait_durable(log_id.index).await?;
    store.note_committed(mark_of(&log_id));
    if let Some(lost) = store.lost_tail() {
        store.narrow_lost_tail(lost, None);
    }
    Ok(())
}
