//! Decides when the witness may have a log entry. No I/O.
//!
//! * Normally only after every data replica has flushed it. An acknowledged write is then on both
//!   replicas, and either of them can win the witness's vote.
//! * A replica that is late is *bypassed*: the witness completes the quorum in its place.
//! * Never before one data replica has flushed it. Otherwise a power loss could leave the witness
//!   with the longest log.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

/// How long writes wait for a replica. A target leaves a silent leader after 3 s.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout for a replica that has never responded to this leader. It is shorter because the
/// election has already delayed writes.
const SILENT_TIMEOUT: Duration = Duration::from_millis(700);
/// A bypassed replica is waited for again once it trails by less than this.
const REJOIN_LAG: Duration = Duration::from_millis(500);

/// A data replica that votes, the leader included.
#[derive(Clone, Copy, Debug)]
pub(super) struct Voter {
    pub id: u64,
    /// The last entry that it has flushed.
    pub matched: u64,
    pub has_responded: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Release {
    Hold,
    /// Every replica has the entry.
    Replicated,
    /// A write may be waiting for the witness.
    Bypass,
}

/// An entry that a replica lacked, and when that was first seen.
#[derive(Clone, Copy, Debug)]
struct Debt {
    index: u64,
    since: Instant,
    bypassed: bool,
}

#[derive(Debug, Default)]
pub(super) struct Gate {
    released: u64,
    debts: BTreeMap<u64, Debt>,
}

impl Gate {
    pub(super) fn released(&self) -> u64 {
        self.released
    }

    pub(super) fn check(&mut self, index: u64, voters: &[Voter], now: Instant) -> Release {
        if voters.iter().all(|voter| voter.matched < index) {
            return Release::Hold;
        }
        let (mut holds, mut bypasses) = (false, false);
        for voter in voters.iter().filter(|voter| voter.matched < index) {
            let new = Debt { index, since: now, bypassed: false };
            let debt = self.debts.entry(voter.id).or_insert(new);
            if voter.matched >= debt.index {
                let is_close = voter.matched >= self.released || now - debt.since < REJOIN_LAG;
                *debt = Debt { bypassed: debt.bypassed && !is_close, ..new };
            }
            debt.bypassed |= now - debt.since >= if voter.has_responded { TIMEOUT } else { SILENT_TIMEOUT };
            (holds, bypasses) = (holds || !debt.bypassed, bypasses || debt.bypassed);
        }
        if holds {
            return Release::Hold;
        }
        self.released = self.released.max(index);
        if bypasses { Release::Bypass } else { Release::Replicated }
    }
}

#[cfg(test)]
mod tests {
    use super::Release::{Bypass, Hold, Replicated};
    use super::*;

    /// Steps are: milliseconds, the entry, what each replica has flushed, and the expected decision.
    fn run(has_responded: bool, steps: &[(u64, u64, [u64; 2], Release)]) {
        let (mut gate, start) = (Gate::default(), Instant::now());
        for (millis, index, matched, expected) in steps {
            let voters = [0, 1].map(|id| Voter { id, matched: matched[id as usize], has_responded });
            assert_eq!(
                gate.check(*index, &voters, start + Duration::from_millis(*millis)),
                *expected,
                "at {millis} ms"
            );
        }
    }

    #[test]
    fn the_witness_follows_both_replicas() {
        run(
            true,
            &[(0, 5, [5, 4], Hold), (1999, 5, [5, 4], Hold), (2500, 5, [5, 5], Replicated), (9000, 6, [6, 5], Hold)],
        );
    }

    #[test]
    fn an_entry_that_no_replica_has_flushed_is_never_released() {
        run(
            false,
            &[(0, 5, [5, 0], Hold), (700, 5, [5, 0], Bypass), (800, 6, [5, 0], Hold), (60_000, 6, [5, 0], Hold)],
        );
    }

    #[test]
    fn a_late_replica_is_bypassed_until_it_is_close_again() {
        let late = [(0, 5, [5, 4], Hold), (2000, 5, [5, 4], Bypass), (2001, 900, [900, 4], Bypass)];
        let under_load =
            [(9000, 950, [950, 20], Bypass), (9100, 970, [970, 600], Bypass), (9200, 990, [990, 950], Hold)];
        run(true, &[&late[..], &under_load].concat());
        run(true, &[&late[..], &[(60_000, 901, [901, 900], Hold)]].concat());
    }
}
