//! A replica's [`Loss`], which the pool stores.

use ballast_pool::{LostTail, Replica};

use crate::model::codec::{log_id_of, mark_of};
use crate::model::recovery::Loss;
use crate::model::types::{LogId, generation};

/// The entries that the replica may have acknowledged but lacks. Clears the record once the log has
/// regained them. A log with doubtful entries counts as an unknown loss, which keeps its member out of the group.
pub(crate) fn loss_of(store: &Replica) -> Option<Loss> {
    let LostTail::Upto(mark) = store.lost_tail()? else { return Some(Loss::Unknown) };
    if store.doubtful_from().is_some() {
        return Some(Loss::Unknown);
    }
    let durable = store.log_state().durable.and_then(|index| store.log_mark(index));
    if durable.as_ref().map(log_id_of) < Some(log_id_of(&mark)) {
        return Some(Loss::Upto(log_id_of(&mark)));
    }
    store.narrow_lost_tail(LostTail::Upto(mark), None);
    tracing::info!(volume = %store.volume(), "the replica has regained the log entries that it may have lost");
    None
}

/// Replaces the loss, if the store still has `known`.
pub(crate) fn narrow(store: &Replica, known: LostTail, remaining: Option<Loss>) {
    let stored = |loss| match loss {
        Loss::Upto(id) => LostTail::Upto(mark_of(&id)),
        Loss::Unknown => LostTail::Unknown,
    };
    store.narrow_lost_tail(known, remaining.map(stored));
}

/// Whether the log ends before entry `id`, or has another entry in its place. A purged entry counts as
/// present, and so does one that a salvage has given up.
pub(crate) fn lacks(store: &Replica, id: &LogId) -> bool {
    let Some(last) = store.log_state().last.as_ref().map(log_id_of) else { return true };
    if generation(last.leader_id.term) > generation(id.leader_id.term) {
        return false;
    }
    last < *id || last.index < id.index || store.log_mark(id.index).is_some_and(|mark| mark != mark_of(id))
}
