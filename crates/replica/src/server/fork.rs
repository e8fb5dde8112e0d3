//! Detects a leader whose log contradicts what this replica has applied.
//!
//! Raft rules that out, so openraft does not check. It happens if a reverted disk helped to elect the
//! leader while every pool that could have exposed it was down. This replica may then have the only copy of
//! acknowledged writes, so it is marked as forked and accepts no further change.

use openraft::EntryPayload::Normal;
use openraft::entry::RaftEntry;
use openraft::raft::AppendEntriesRequest;

use crate::group::member::Member;
use crate::group::reversion::{is_intact, is_majority_reverted};
use crate::model::codec::{decode_full_state, entry_of, log_id_of, mark_of};
use crate::model::types::{Config, Entry, LeaderId, LogId};
use crate::model::volume::Command;

pub(super) const NOT_PROBED: &str = "this pool has not heard from the replica's other pools yet; retry";

/// The last entry that no leader may replace.
pub(super) fn protected(member: &Member) -> Option<LogId> {
    let applied = member.store().applied().as_ref().map(log_id_of);
    let is_unapplied = |id: &LogId| Some(*id) > applied && member.store().log_mark(id.index) == Some(mark_of(id));
    // A member does not know which of its last entries were acknowledged before it stopped.
    let tail = member.last_at_start().filter(|id| is_unapplied(id) && is_majority_reverted(member));
    applied.max(tail).max(member.acknowledged().entry().filter(is_unapplied))
}

/// Whether a rebuild from `leader` could overwrite writes that it lacks. Its log no longer reaches back far
/// enough to compare, but its replicated `state` may prove that it has them. Otherwise the replica is marked as
/// forked.
pub(super) async fn refuses_rebuild(member: &Member, leader: LeaderId, state: &[u8]) -> bool {
    let Some(own) = protected(member) else { return false };
    let has_nothing_to_lose = member.config().replica.is_witness() || member.store().is_rebuilding();
    if has_nothing_to_lose || leader <= own.leader_id || !is_majority_reverted(member) {
        return false;
    }
    // A reverted pool has forgotten its entries, and may have given their ids to others.
    let is_committed = decode_full_state(state).is_ok_and(|(.., term_ends)| term_ends.covers(&own));
    if is_committed && is_intact(member, own.leader_id.node_id) {
        return false;
    }
    mark(member, own).await;
    true
}

async fn mark(member: &Member, own: LogId) {
    let store = member.store();
    let is_kept = !member.config().replica.is_witness();
    #[cfg(feature = "sim")]
    let is_kept = is_kept && !crate::model::planted::Safeguard::KeptFork.is_disabled();
    // A replica that has only diverged would be replaced.
    let is_marked = if is_kept { store.is_forked() } else { store.has_diverged() };
    if is_marked {
        return;
    }
    tracing::error!(
        volume = %member.volume(), entry = %own,
        "the leader lacks writes that were acknowledged, probably because a disk was reverted; check the data"
    );
    // A failure has faulted the pool.
    _ = if is_kept { store.mark_forked().await } else { store.mark_diverged(own.index.max(1)).await };
}

/// Whether no log can hold both entries.
fn contradicts(entry: &LogId, applied: &LogId) -> bool {
    entry.index <= applied.index
        && (entry.leader_id > applied.leader_id || (entry.index == applied.index && entry != applied))
}

/// Whether this replica has another command with the log id of `entry`. Reverted pools have forgotten
/// their votes, so they can elect the same leader in the same term again.
fn reuses_id(member: &Member, entry: &Entry) -> bool {
    let id = entry.log_id;
    let stored = member.store().records_without_payload(id.index..id.index + 1, 1).pop();
    let stored = stored.and_then(|record| entry_of(record).ok()).filter(|stored| stored.log_id == id);
    match (stored.as_ref().map(|stored| &stored.payload), &entry.payload) {
        (
            Some(Normal(Command::Write { lba: own_lba, crcs: own_crcs, .. })),
            Normal(Command::Write { lba, crcs, .. }),
        ) => (own_lba, own_crcs) != (lba, crcs),
        (Some(Normal(own)), Normal(sent)) => own != sent,
        _ => false,
    }
}

/// Whether `request` shows that the logs have forked at or before `applied`. The replica is then marked
/// as forked.
pub(super) async fn is_forked(member: &Member, request: &AppendEntriesRequest<Config>, applied: Option<LogId>) -> bool {
    let Some(applied) = applied else { return false };
    let entries = request.prev_log_id.into_iter().chain(request.entries.iter().map(RaftEntry::log_id));
    let mut repeated = request.entries.iter().take_while(|entry| entry.log_id.index <= applied.index);
    let differs = entries.take_while(|entry| entry.index <= applied.index).any(|entry| contradicts(&entry, &applied))
        || (!member.config().replica.is_witness() && repeated.any(|entry| reuses_id(member, entry)));
    if !differs {
        return false;
    }
    // A deposed leader may have entries that were never committed.
    let sender = request.vote.leader_id;
    if !member.raft().with_raft_state(move |state| sender >= state.vote_ref().leader_id).await.unwrap_or(false) {
        return false;
    }
    mark(member, applied).await;
    true
}
