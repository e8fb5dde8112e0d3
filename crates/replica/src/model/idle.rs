//! Decides when a member of an idle group stops its Raft timers, and when it restarts them.
//!
//! Being quiet only stops heartbeats and election timers. It never extends a lease, so a wrong
//! decision here can delay an election or cause one, but cannot make a read stale.

use std::collections::BTreeMap;
use std::time::Duration;

use ballast_api::ReplicaId;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::membership::GroupView;
use super::settings::{ELECTION_MAX_MS, ELECTION_MIN_MS, HEARTBEAT_MS};

/// The interval between idle checks, and the timeout of each.
pub(crate) const ROUND: Duration = Duration::from_millis(HEARTBEAT_MS);

/// A leader goes quiet after this many rounds without a request or a new entry.
const IDLE_ROUNDS: u32 = 10;

/// A quiet follower restarts its election timer after this long without a check. It notices up to a
/// round later, which is no later than an awake follower campaigns. A leader whose check fails has
/// resumed its heartbeats by then.
pub(crate) const SILENCE: Duration = Duration::from_millis(ELECTION_MAX_MS + ELECTION_MIN_MS - HEARTBEAT_MS);

const LEASE: Duration = Duration::from_millis(ELECTION_MAX_MS);

/// The state of a member that has applied its whole log, which ends in the current leader's term.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Position {
    pub term: u64,
    pub leader: u64,
    pub index: u64,
}

/// Requests that a follower confirm `position` and go quiet. Part of the wire format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Check {
    pub volume: [u8; 16],
    pub to: u64,
    pub position: Position,
}

/// Whether a group has nothing to replicate, repair or change. Groups with a witness stay awake.
pub(crate) fn is_settled(group: &GroupView) -> bool {
    let mut members = group.members.iter();
    group.committed
        && !group.joint
        && members
            .all(|(id, member)| !id.is_witness() && member.voter && member.in_contact && member.matched == group.last)
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Awake,
    Leading,
    Following {
        checked: Instant,
    },
}

/// One member's state.
#[derive(Debug, Default)]
pub(crate) struct Idle {
    phase: Phase,
    position: Option<Position>,
    /// Rounds since the position changed or the member was woken.
    rounds: u32,
    /// The member was a quiet leader, and has not tried to renew its lease since.
    needs_lease: bool,
    /// When the last check that each follower confirmed was sent.
    confirmed: BTreeMap<ReplicaId, Instant>,
}

impl Idle {
    pub(crate) fn is_quiet(&self) -> bool {
        self.phase != Phase::Awake
    }

    pub(crate) fn wake(&mut self) {
        (self.phase, self.rounds) = (Phase::Awake, 0);
    }

    /// Starts a round. Returns whether the member has been idle for long enough to send checks, if it leads.
    pub(crate) fn begin_round(&mut self, position: Option<Position>, now: Instant) -> bool {
        let is_abandoned = matches!(self.phase, Phase::Following { checked } if now - checked >= SILENCE);
        if is_abandoned || position.is_none() || position != self.position {
            self.position = position;
            self.wake();
        } else {
            self.rounds = self.rounds.saturating_add(1);
        }
        self.rounds >= IDLE_ROUNDS
    }

    /// Ends a leader's round with each follower's response to the checks sent at `sent`.
    pub(crate) fn end_round(&mut self, responses: &[(ReplicaId, bool)], sent: Instant) {
        self.confirmed.extend(responses.iter().filter(|(_, confirms)| *confirms).map(|(id, _)| (*id, sent)));
        if matches!(self.phase, Phase::Following { .. }) {
            return;
        }
        if responses.iter().any(|(_, confirms)| !confirms) {
            self.wake();
        } else if self.rounds >= IDLE_ROUNDS {
            // Otherwise a request arrived while the checks were in flight.
            (self.phase, self.needs_lease) = (Phase::Leading, true);
        }
    }

    /// A follower at `position` confirms its leader's check.
    pub(crate) fn follow(&mut self, position: Position, now: Instant) {
        (self.phase, self.position, self.rounds) = (Phase::Following { checked: now }, Some(position), 0);
    }

    /// Notes a request, and returns whether the lease must be renewed before a proposal. A follower
    /// stays quiet: its election timer has expired, so it would depose a healthy leader.
    pub(crate) fn request(&mut self) -> bool {
        if !matches!(self.phase, Phase::Following { .. }) {
            self.wake();
        }
        self.needs_lease
    }

    /// The attempt to renew the lease has ended.
    pub(crate) fn renewed(&mut self) {
        self.needs_lease = self.phase == Phase::Leading;
    }

    /// The leader's connection broke. Wakes the member and returns `true`, unless a check arrived
    /// so recently that a heartbeat in its place would still prevent an election.
    pub(crate) fn suspect_leader(&mut self, now: Instant) -> bool {
        let is_recent = matches!(self.phase, Phase::Following { checked } if now - checked < LEASE);
        if !is_recent {
            self.wake();
        }
        !is_recent
    }

    /// Whether `follower` confirmed a check that was sent at `since` or later.
    pub(crate) fn has_confirmed(&self, follower: ReplicaId, since: Instant) -> bool {
        self.confirmed.get(&follower).is_some_and(|sent| *sent >= since)
    }
}

#[cfg(test)]
mod tests {
    use ballast_api::PoolId;

    use super::*;
    use crate::model::membership::MemberView;

    const AT: Position = Position { term: 2, leader: 1, index: 9 };
    const BOTH: [(ReplicaId, bool); 2] = [(ReplicaId(2), true), (ReplicaId(3), true)];

    fn due_leader(now: Instant) -> Idle {
        let mut idle = Idle::default();
        assert!((0..IDLE_ROUNDS).all(|_| !idle.begin_round(Some(AT), now)));
        assert!(idle.begin_round(Some(AT), now) && !idle.is_quiet());
        idle
    }

    #[test]
    fn a_leader_is_quiet_only_while_every_follower_confirms() {
        let now = Instant::now();
        let mut idle = due_leader(now);
        idle.end_round(&BOTH, now);
        assert!(idle.begin_round(Some(AT), now + ROUND) && idle.is_quiet());
        idle.end_round(&[(ReplicaId(2), true), (ReplicaId(3), false)], now + ROUND);
        assert!(!idle.is_quiet());
        assert_eq!([2, 3].map(|id| idle.has_confirmed(ReplicaId(id), now + ROUND)), [true, false]);
    }

    #[test]
    fn a_request_during_a_check_keeps_the_leader_awake() {
        let now = Instant::now();
        let mut idle = due_leader(now);
        assert!(!idle.request());
        idle.end_round(&BOTH, now);
        assert!(!idle.is_quiet());
    }

    #[test]
    fn every_request_waits_until_the_lease_is_renewed() {
        let now = Instant::now();
        let mut idle = due_leader(now);
        idle.end_round(&BOTH, now);
        assert!(idle.request() && !idle.is_quiet() && idle.request());
        idle.renewed();
        assert!(!idle.request());
    }

    #[test]
    fn a_follower_wakes_on_silence_or_change_but_not_on_a_request() {
        let (mut idle, now) = (Idle::default(), Instant::now());
        for (position, later) in [(Some(AT), SILENCE), (Some(Position { index: 10, ..AT }), ROUND), (None, ROUND)] {
            idle.follow(AT, now);
            idle.request();
            idle.begin_round(Some(AT), now + ROUND);
            assert!(idle.is_quiet());
            idle.begin_round(position, now + later);
            assert!(!idle.is_quiet());
        }
    }

    #[test]
    fn a_broken_connection_alone_does_not_wake_a_follower() {
        let (mut idle, now) = (Idle::default(), Instant::now());
        idle.follow(AT, now);
        assert!(!idle.suspect_leader(now + ROUND) && idle.is_quiet());
        assert!(idle.suspect_leader(now + LEASE) && !idle.is_quiet());
    }

    #[test]
    fn only_a_group_of_current_data_voters_is_settled() {
        let current = MemberView { pool: PoolId::from_bytes([1; 16]), voter: true, matched: 9, in_contact: true };
        let with = |id: ReplicaId, other: MemberView| GroupView {
            members: [(ReplicaId(1), current.clone()), (id, other)].into(),
            voters: [ReplicaId(1), id].into(),
            joint: false,
            committed: true,
            last: 9,
        };
        assert!(is_settled(&with(ReplicaId(2), current.clone())));
        assert!(!is_settled(&with(ReplicaId::witness(2), current.clone())));
        assert!(!is_settled(&with(ReplicaId(2), MemberView { voter: false, ..current })));
        assert!(!is_settled(&with(ReplicaId(2), MemberView { matched: 8, ..current })));
        assert!(!is_settled(&with(ReplicaId(2), MemberView { in_contact: false, ..current })));
        assert!(!is_settled(&GroupView { joint: true, ..with(ReplicaId(2), current.clone()) }));
        assert!(!is_settled(&GroupView { committed: false, ..with(ReplicaId(2), current.clone()) }));
    }
}
