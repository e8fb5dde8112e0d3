//! The latest entry that a target has seen acknowledged, according to its [receipt](ballast_api::receipt).
//!
//! Raft elects no leader without that entry, unless disks were reverted. So a member loses nothing by
//! refusing such candidates, and the group then waits for a replica that has the entry.

use std::sync::{Mutex, MutexGuard, PoisonError};

use ballast_pool::Replica;

use crate::model::codec::log_id_of;
use crate::model::types::{LeaderId, LogId};
use crate::storage::loss::lacks;

#[derive(Clone, Copy, Default)]
struct State {
    entry: Option<LogId>,
    /// Only the receipt has kept this member from voting for a candidate.
    has_withheld_vote: bool,
    /// This member was elected without the entry.
    refused: Option<LeaderId>,
}

/// It is kept in memory only, because a target presents its receipt with every attempt to connect.
#[derive(Default)]
pub(crate) struct Acknowledged(Mutex<State>);

impl Acknowledged {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn raise(&self, entry: LogId) {
        #[cfg(feature = "sim")]
        if crate::model::planted::Safeguard::Receipts.is_disabled() {
            return;
        }
        let mut state = self.state();
        if Some(entry) > state.entry {
            state.entry = Some(entry);
            state.has_withheld_vote = false;
        }
    }

    pub(crate) fn entry(&self) -> Option<LogId> {
        self.state().entry
    }

    /// The entry, if `store` lacks it. That is normal for a follower that lags.
    pub(crate) fn missing_from(&self, store: &Replica) -> Option<LogId> {
        let entry = self.entry()?;
        lacks(store, &entry).then_some(entry)
    }

    /// Whether to refuse a candidate, whose log ends at `last`, that Raft would accept.
    pub(crate) fn withholds_vote(&self, store: &Replica, last: Option<LogId>) -> bool {
        let own = store.log_state().last.as_ref().map(log_id_of);
        let mut state = self.state();
        let withholds = own <= last && last < state.entry;
        state.has_withheld_vote |= withholds;
        withholds
    }

    /// Whether elections fail because neither this member nor the candidate has the entry.
    pub(crate) fn blocks_elections(&self, store: &Replica) -> bool {
        let has_withheld_vote = self.state().has_withheld_vote;
        has_withheld_vote && self.missing_from(store).is_some()
    }

    /// Keeps this member from serving for as long as it is this `leader`.
    pub(crate) fn refuse(&self, leader: LeaderId) {
        self.state().refused = Some(leader);
    }

    pub(crate) fn has_refused(&self, leader: LeaderId) -> bool {
        self.state().refused == Some(leader)
    }
}
