//! Carries a move of one replica through the ordinary [steps](crate::step).
//!
//! The destination joins as a learner, and replaces the source in one change of voters. The volume
//! therefore never has fewer current copies than before. A move yields to any repair.

use std::time::{Duration, Instant};

use ballast_api::health::ReplicaHealth;
use ballast_api::pacing::Cooldown;

use crate::step::{self, Plan, Step};
use crate::view::{Replica, State, View};

/// A volume must be steady for this long before rebalancing moves one of its replicas.
pub const SETTLE: Duration = Duration::from_secs(60);
/// A move that is stuck for this long is abandoned.
const STUCK_LIMIT: Duration = Duration::from_secs(120);

/// A move, by the Raft ids of its two replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Move {
    /// The replica that leaves.
    pub from: u64,
    /// The replica that replaces it.
    pub to: u64,
}

/// The state of a move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Progress {
    /// It proceeds.
    Running,
    /// It cannot proceed at the moment.
    Stuck,
    /// It must be abandoned: the destination has failed or is full, or the volume needs a repair.
    Failed,
    /// Nothing is left to do that the ordinary steps would not do.
    Over,
}

impl Move {
    /// The move of replica `from` to the new replica `to`.
    pub fn new(from: u64, to: u64) -> Self {
        Self { from, to }
    }

    /// The state of this move in a view that [`Self::mark`] has not changed yet.
    pub fn progress(self, view: &View) -> Progress {
        let find = |id| view.replicas.iter().find(|replica| replica.id == id);
        let (Some(source), Some(destination)) = (find(self.from), find(self.to)) else { return Progress::Over };
        if destination.deleting || source.deleting {
            return Progress::Over;
        }
        let Some(group) = &view.group else { return Progress::Stuck };
        match (group.changing, group.is_voter(self.to)) {
            (true, true) => return Progress::Running,
            (false, true) => return Progress::Over,
            (_, false) if !group.is_voter(self.from) => return Progress::Over,
            (_, false) => {}
        }
        let mut others = view.replicas.iter().filter(|replica| replica.id != self.from);
        let has_failed = |replica: &Replica| replica.deleting || replica.lost(Duration::ZERO);
        if others.clone().any(has_failed) || view.full.contains(&destination.pool) {
            return Progress::Failed;
        }
        let is_stuck = |replica: &Replica| {
            let health = group.member(replica.id).map(|member| group.health(member));
            replica.state == State::NotAsked
                || matches!(health, None | Some(ReplicaHealth::Unreachable | ReplicaHealth::Stalled(_)))
        };
        if others.any(is_stuck) { Progress::Stuck } else { Progress::Running }
    }

    /// Marks the replica that has to leave: the source, or the destination if the move has failed.
    pub fn mark(self, view: &mut View, progress: Progress) {
        let leaving = match progress {
            Progress::Running | Progress::Stuck => self.from,
            Progress::Failed => self.to,
            Progress::Over => return,
        };
        view.replicas.iter_mut().filter(|replica| replica.id == leaving).for_each(|replica| replica.deleting = true);
    }

    /// Like [`step::plan`], for a marked view. A current source keeps its vote while another voter lags.
    pub fn plan(self, view: &View, wanted: usize, grace: Duration) -> Plan {
        let plan = step::plan(view, wanted, grace);
        let (Some(Step::ChangeVoters { voters }), Some(group)) = (&plan.step, &view.group) else { return plan };
        let drops_current = !voters.contains(&self.from) && group.is_voter(self.from) && group.caught_up(self.from);
        if drops_current && !group.changing && !voters.iter().all(|id| group.caught_up(*id)) {
            return Plan { step: None, waiting: Some(String::from("a move waits for another replica to catch up")) };
        }
        plan
    }
}

/// When one volume may be moved. It is kept in memory only; a new controller first waits for [`SETTLE`].
#[derive(Clone, Copy, Debug, Default)]
pub struct History {
    steady_since: Option<Instant>,
    stuck_since: Option<Instant>,
    abandoned: Cooldown<{ 10 * 60 }, { 6 * 3600 }, { 12 * 3600 }>,
}

impl History {
    /// Records whether the volume is healthy and needs nothing.
    pub fn record_steady(&mut self, now: Instant, is_steady: bool) {
        self.steady_since = is_steady.then(|| self.steady_since.unwrap_or(now));
        self.stuck_since = self.stuck_since.filter(|_| !is_steady);
    }

    /// Records the state of a move, and returns it, or [`Progress::Failed`] if it has been stuck for too long.
    pub fn record_progress(&mut self, now: Instant, progress: Progress) -> Progress {
        self.stuck_since = (progress == Progress::Stuck).then(|| self.stuck_since.unwrap_or(now));
        let has_expired = self.stuck_since.is_some_and(|since| now >= since + STUCK_LIMIT);
        if has_expired { Progress::Failed } else { progress }
    }

    /// Records that a move was abandoned.
    pub fn record_failure(&mut self, now: Instant) {
        self.abandoned.record(now);
        (self.steady_since, self.stuck_since) = (None, None);
    }

    /// Whether rebalancing may move one of the volume's replicas.
    pub fn may_rebalance(&self, now: Instant) -> bool {
        self.steady_since.is_some_and(|since| now >= since + SETTLE) && self.abandoned.allows(now)
    }

    /// Whether a replica may be moved off a node that is being drained.
    pub fn may_evacuate(&self, now: Instant) -> bool {
        self.abandoned.last().is_none_or(|at| now >= at + SETTLE)
    }
}

#[cfg(test)]
mod tests {
    use ballast_api::control::MemberStatus;

    use super::*;
    use crate::view::Group;

    const MOVE: Move = Move { from: 2, to: 4 };
    const GRACE: Duration = Duration::from_secs(300);

    /// Three voters, and replica 4 as a learner that has caught up.
    fn view() -> View {
        let replica = |id| Replica {
            name: format!("r{id}"),
            pool: format!("p{id}"),
            id,
            pool_id: None,
            founding: false,
            made: true,
            deleting: false,
            state: State::Here { role: String::from("follower"), allocated: 0, detail: String::new(), last_index: 9 },
        };
        let member = |replica| MemberStatus {
            replica,
            voter: replica != 4,
            matched_index: Some(9),
            in_contact: Some(true),
            ..MemberStatus::default()
        };
        let group = Group { leader: 1, last_index: 9, members: (1..=4).map(member).collect(), ..Group::default() };
        View { replicas: (1..=4).map(replica).collect(), group: Some(group), ..View::default() }
    }

    fn next(change: impl FnOnce(&mut View, &mut Group)) -> (Progress, Option<Step>) {
        let mut view = view();
        let mut group = view.group.take().unwrap();
        change(&mut view, &mut group);
        view.group = Some(group);
        let progress = MOVE.progress(&view);
        MOVE.mark(&mut view, progress);
        (progress, MOVE.plan(&view, 3, GRACE).step)
    }

    fn silent() -> State {
        State::Silent { since: Duration::from_secs(10), error: String::new() }
    }

    #[test]
    fn the_destination_replaces_the_source_in_one_change() {
        let swap = Some(Step::ChangeVoters { voters: vec![1, 3, 4] });
        assert_eq!(next(|_, _| {}), (Progress::Running, swap.clone()));
        let interrupted = next(|_, group| (group.changing, group.members[3].voter) = (true, true));
        assert_eq!(interrupted, (Progress::Running, swap.clone()));
        assert_eq!(next(|view, _| view.replicas[1].state = silent()), (Progress::Running, swap));
        let swapped = next(|_, group| {
            group.members[3].voter = true;
            group.members.remove(1);
        });
        assert_eq!(swapped, (Progress::Over, Some(Step::Drop { replica: 2 })));
    }

    #[test]
    fn a_current_source_keeps_its_vote_while_another_voter_is_behind() {
        assert_eq!(next(|_, group| group.members[2].matched_index = None), (Progress::Running, None));
        assert_eq!(next(|_, group| group.members[2].in_contact = Some(false)), (Progress::Stuck, None));
    }

    #[test]
    fn a_move_is_abandoned_if_the_destination_or_another_replica_fails() {
        let abandoned = (Progress::Failed, Some(Step::RemoveLearner { replica: 4 }));
        assert_eq!(next(|view, _| view.replicas[3].state = silent()), abandoned);
        assert_eq!(next(|view, _| view.replicas[2].state = silent()), abandoned);
        assert_eq!(next(|view, _| view.full.push(String::from("p4"))), abandoned);
    }

    #[test]
    fn a_move_that_stays_stuck_fails_and_the_next_waits_longer_each_time() {
        let (start, mut history) = (Instant::now(), History::default());
        let at = |seconds| start + Duration::from_secs(seconds);
        let states = [(0, Progress::Stuck), (100, Progress::Running), (101, Progress::Stuck), (220, Progress::Stuck)];
        assert!(states.into_iter().all(|(second, state)| history.record_progress(at(second), state) == state));
        assert_eq!(history.record_progress(at(221), Progress::Stuck), Progress::Failed);
        for (failed, wait) in [(221, 600), (1000, 1200)] {
            history.record_failure(at(failed));
            history.record_steady(at(failed), true);
            assert!(!history.may_rebalance(at(failed + wait - 1)) && history.may_rebalance(at(failed + wait)));
            assert!(!history.may_evacuate(at(failed)) && history.may_evacuate(at(failed + 60)));
        }
    }
}
