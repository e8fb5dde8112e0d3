//! Detects a leader whose log contradicts what this replica has applied.
//!
//! Raft rules that out, so openraft does not check. It happens if a reverted disk helped to elect the
//! leader while every pool that could have exposed it was down.

use ballast_pool::Replica;
use openraft::entry::RaftEntry;
use openraft::raft::AppendEntriesRequest;

use crate::group::member::Member;
use crate::model::codec::log_id_of;
use crate::model::types::{Config, LogId};

/// The last entry that the replica has applied.
pub(super) fn applied(store: &Replica) -> Option<LogId> {
    store.applied().as_ref().map(log_id_of)
}

/// Whether no log can hold both entries.
fn contradicts(entry: &LogId, applied: &LogId) -> bool {
    entry.index <= applied.index
        && (entry.leader_id > applied.leader_id || (entry.index == applied.index && entry != applied))
}

/// Whether `request` shows that the logs have forked at or before `applied`. The replica is then marked
/// as diverged.
pub(super) async fn is_forked(member: &Member, request: &AppendEntriesRequest<Config>, applied: Option<LogId>) -> bool {
    let Some(applied) = applied else { return false };
    let entries = request.prev_log_id.into_iter().chain(request.entries.iter().map(RaftEntry::log_id));
    let Some(entry) =
        entries.take_while(|entry| entry.index <= applied.index).find(|entry| contradicts(entry, &applied))
    else {
        return false;
    };
    // A deposed leader may have entries that were never committed.
    let sender = request.vote.leader_id;
    if !member.raft().with_raft_state(move |state| sender >= state.vote_ref().leader_id).await.unwrap_or(false) {
        return false;
    }
    if !member.store().has_diverged() {
        tracing::error!(
            volume = %member.volume(), %entry, %applied,
            "the leader lacks writes that were acknowledged, probably because a disk was reverted; check the data"
        );
        // A failure has faulted the pool.
        _ = member.store().mark_diverged(entry.index).await;
    }
    true
}
