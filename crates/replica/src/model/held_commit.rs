//! Lets a follower apply several small writes at once.
//!
//! The Raft core applies entries whenever the commit index advances, so the follower passes that index on in
//! steps. No I/O waits for this, because reads go to the leader. Other entries are not delayed: a clone may look
//! for a new snapshot on any replica.

use std::time::Duration;

use openraft::EntryPayload;
use openraft::raft::AppendEntriesRequest;
use tokio::time::Instant;

use super::types::Config;
use super::volume::Command;

/// The index is passed on when it has advanced by this many entries, or after [`MAX_HOLD`].
const STEP: u64 = 8;
/// When the writes pause, the leader's empty append ends the wait sooner.
const MAX_HOLD: Duration = Duration::from_millis(50);

/// The commit index of one sequence of appends.
#[derive(Default)]
pub(crate) struct HeldCommit {
    /// The last index that the core was given.
    passed: Option<u64>,
    /// The last entry that may be something other than a write.
    urgent: Option<u64>,
    /// An empty append with the newest index, and when it is due.
    held: Option<(AppendEntriesRequest<Config>, Instant)>,
}

impl HeldCommit {
    /// Takes the commit index out of an append if it can wait.
    pub(crate) fn filter(&mut self, request: &mut AppendEntriesRequest<Config>, now: Instant) {
        let last_urgent = request
            .entries
            .iter()
            .rfind(|entry| !matches!(entry.payload, EntryPayload::Blank | EntryPayload::Normal(Command::Write { .. })));
        let before = request.prev_log_id.map(|id| id.index);
        self.urgent = last_urgent.map(|entry| entry.log_id.index).or(self.urgent).or(before);
        let Some(committed) = request.leader_commit else { return };
        let due = self.held.take().map_or(now + MAX_HOLD, |(_, due)| due);
        let is_small_step =
            self.passed.is_some_and(|passed| (1..STEP).contains(&committed.index.saturating_sub(passed)));
        let can_wait = is_small_step && now < due && self.passed >= self.urgent;
        // An empty append commits no further than its predecessor.
        if can_wait && !request.entries.is_empty() && Some(committed) <= request.prev_log_id {
            let leader_commit = request.leader_commit.take();
            self.held = Some((AppendEntriesRequest { entries: Vec::new(), leader_commit, ..*request }, due));
        } else {
            self.passed = Some(committed.index);
        }
    }

    /// When to call [`Self::release`], even if the leader is gone by then.
    pub(crate) fn due(&self) -> Option<Instant> {
        self.held.as_ref().map(|(_, due)| *due)
    }

    /// The append that gives the core the held index.
    pub(crate) fn release(&mut self) -> Option<AppendEntriesRequest<Config>> {
        let (notice, _) = self.held.take()?;
        self.passed = notice.leader_commit.map(|id| id.index);
        Some(notice)
    }
}

#[cfg(test)]
mod tests {
    use ballast_api::{BlockCount, Epoch, Lba};

    use super::*;
    use crate::model::types::{Entry, LeaderId, LogId, Vote};

    const LEADER: LeaderId = LeaderId { term: 1, node_id: 1 };

    fn id(index: u64) -> LogId {
        LogId { leader_id: LEADER, index }
    }

    const UNMAP_AT: u64 = 103;

    fn entry(index: u64) -> Entry {
        let unmap = Command::Unmap { epoch: Epoch(1), lba: Lba(0), count: BlockCount(1) };
        let payload = if index == UNMAP_AT { EntryPayload::Normal(unmap) } else { EntryPayload::Blank };
        Entry { log_id: id(index), payload }
    }

    fn passes(commit: &mut HeldCommit, committed: u64, entries: std::ops::Range<u64>, now: Instant) -> bool {
        let mut request = AppendEntriesRequest {
            vote: Vote { leader_id: LEADER, committed: true },
            prev_log_id: Some(id(entries.start - 1)),
            leader_commit: Some(id(committed)),
            entries: entries.map(entry).collect(),
        };
        commit.filter(&mut request, now);
        assert_eq!(request.leader_commit.is_none(), commit.due().is_some());
        request.leader_commit.is_some()
    }

    #[test]
    fn only_writes_wait() {
        let (mut commit, now) = (HeldCommit::default(), Instant::now());
        let passed: Vec<u64> = (100..110).filter(|at| passes(&mut commit, *at, at + 1..at + 2, now)).collect();
        assert_eq!(passed, [100, UNMAP_AT - 1, UNMAP_AT]);
    }

    #[test]
    fn steady_writes_commit_in_steps_and_the_rest_follows_in_time() {
        let (mut commit, start) = (HeldCommit::default(), Instant::now());
        let passed: Vec<u64> = (1..20).filter(|at| passes(&mut commit, *at, at + 1..at + 2, start)).collect();
        assert_eq!(passed, [1, 9, 17]);
        assert!(!passes(&mut commit, 20, 21..22, start + MAX_HOLD / 2));
        assert_eq!(commit.due(), Some(start + MAX_HOLD));
        let notice = commit.release().unwrap();
        assert_eq!((notice.prev_log_id, notice.leader_commit), (Some(id(20)), Some(id(20))));
        assert!(passes(&mut commit, 21, 22..22, start), "an empty append");
        assert!(passes(&mut commit, 22, 22..23, start), "a follower that lags");
    }
}
