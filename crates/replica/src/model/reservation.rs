//! Lets elections succeed on disks that take longer to store a vote than a candidate waits. No I/O.
//!
//! openraft's timeouts are fixed. So a slow member stores a vote that is [`TERMS`] ahead of its real
//! one, and then casts votes up to that one without a write. That is safe because votes are totally
//! ordered: after a restart the member has the stored vote, and refuses everything that any vote it has
//! cast would refuse. The cost is one election after that restart.

use std::time::Duration;

use tokio::time::Instant;

use super::settings::ELECTION_MIN_MS;
use super::types::Vote;

const TERMS: u64 = 16;
/// A vote this soon after a slow one belongs to a repeated election.
const RETRY_WITHIN: Duration = Duration::from_secs(60);
/// A vote may have to wait for the batch in flight, and then takes another.
pub(crate) const SLOW_WRITE: Duration = Duration::from_millis(ELECTION_MIN_MS / 2);

/// The terms that one member has reserved since it started.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Reservation {
    /// Durable, and ahead of the member's vote.
    ceiling: Option<Vote>,
    /// When the last write of a vote ended, if it was slow.
    was_slow_at: Option<Instant>,
}

impl Reservation {
    /// Whether the stored vote already covers `vote`.
    pub(crate) fn covers(&self, vote: &Vote) -> bool {
        self.ceiling.is_some_and(|ceiling| vote.leader_id < ceiling.leader_id)
    }

    /// The vote to store for `vote`. `latency` is the pool's recent write latency.
    pub(crate) fn vote_to_store(&self, vote: Vote, latency: Option<Duration>, now: Instant) -> Vote {
        let was_slow = self.was_slow_at.is_some_and(|at| now - at < RETRY_WITHIN);
        // A committed vote ends an election, so one slow write before it is no reason to reserve.
        let is_slow = latency >= Some(SLOW_WRITE) || (was_slow && !vote.committed);
        match self.ceiling {
            Some(ceiling) if self.covers(&vote) => ceiling,
            // No member has this id, so none takes the vote for its own candidacy.
            _ if is_slow => Vote::new(vote.leader_id.term + TERMS, u64::MAX),
            _ => vote,
        }
    }

    /// Records that `stored` is durable in place of `vote`.
    pub(crate) fn record(&mut self, vote: Vote, stored: Vote, took: Duration, now: Instant) {
        assert!(stored.leader_id >= vote.leader_id, "a restart must not lower the vote");
        self.ceiling = (stored != vote).then_some(stored);
        self.was_slow_at = (took >= SLOW_WRITE).then_some(now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn after_a_slow_vote_the_next_elections_need_no_write() {
        let (mut reservation, now) = (Reservation::default(), Instant::now());
        let (first, second) = (Vote::new(5, 1), Vote::new(6, 2));
        assert_eq!(reservation.vote_to_store(first, None, now), first);
        reservation.record(first, first, SLOW_WRITE, now);
        assert!(!reservation.covers(&second));
        assert_eq!(reservation.vote_to_store(second, None, now + RETRY_WITHIN), second);

        let stored = reservation.vote_to_store(second, None, now);
        reservation.record(second, stored, Duration::ZERO, now);
        let last = Vote::new_committed(6 + TERMS, 3);
        assert!(reservation.covers(&last) && !stored.committed);
        assert_eq!(reservation.vote_to_store(last, None, now), stored, "the stored vote never falls");
        assert!(!reservation.covers(&Vote::new(7 + TERMS, 1)));
    }
}
