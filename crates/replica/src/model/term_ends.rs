//! The last committed entry of each recent leader. No I/O.
//!
//! A replica that stopped may not know that the end of its log was committed. Raft tells it only while
//! the leader's log reaches back that far. These ids outlast the log: a leader never replaces its own
//! entries, so all of its entries up to a committed one are committed too.

use super::types::{LeaderId, LogId};

/// A replica that has missed more leaders than this cannot prove its entries.
const MAX_TERMS: usize = 64;

/// Each id is true by itself. Some may be missing, because version 0.1.0 records none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TermEnds(Vec<LogId>);

impl TermEnds {
    /// Records that the committed entry `next` follows `previous`. Returns whether a term ended there.
    pub(crate) fn observe(&mut self, previous: Option<LogId>, next: LogId) -> bool {
        let Some(end) = previous.filter(|previous| previous.leader_id != next.leader_id) else { return false };
        self.push(end);
        true
    }

    /// Adds a committed entry.
    pub(crate) fn push(&mut self, committed: LogId) {
        self.0.push(committed);
        self.0.drain(..self.0.len().saturating_sub(MAX_TERMS));
    }

    /// Whether `entry` is certainly committed.
    pub(crate) fn covers(&self, entry: &LogId) -> bool {
        self.0.iter().any(|end| end.leader_id == entry.leader_id && entry.index <= end.index)
    }

    /// Term, node and index of each id.
    pub(super) fn to_fields(&self) -> Vec<(u64, u64, u64)> {
        self.0.iter().map(|id| (id.leader_id.term, id.leader_id.node_id, id.index)).collect()
    }

    pub(super) fn from_fields(fields: Vec<(u64, u64, u64)>) -> Self {
        let id = |(term, node_id, index)| LogId { leader_id: LeaderId { term, node_id }, index };
        Self(fields.into_iter().map(id).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(term: u64, node_id: u64, index: u64) -> LogId {
        LogId { leader_id: LeaderId { term, node_id }, index }
    }

    #[test]
    fn only_a_leaders_entries_up_to_its_last_committed_one_are_covered() {
        let mut ends = TermEnds::default();
        assert!(!ends.observe(None, id(1, 1, 0)) && !ends.observe(Some(id(1, 1, 4)), id(1, 1, 5)));
        assert!(ends.observe(Some(id(1, 1, 5)), id(3, 2, 6)));
        assert!(ends.covers(&id(1, 1, 4)) && ends.covers(&id(1, 1, 5)));
        assert!(!ends.covers(&id(1, 1, 6)), "a later leader replaced it");
        assert!(!ends.covers(&id(2, 3, 5)) && !ends.covers(&id(1, 2, 5)), "these leaders committed nothing");
    }

    #[test]
    fn the_oldest_terms_are_forgotten() {
        let mut ends = TermEnds::default();
        (0..=MAX_TERMS as u64).for_each(|term| ends.push(id(term, 1, term)));
        assert!(!ends.covers(&id(0, 1, 0)) && ends.covers(&id(1, 1, 1)));
    }
}
