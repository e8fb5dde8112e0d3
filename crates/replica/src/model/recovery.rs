//! Restricts a replica that may have lost part of its log, and bounds the loss from surveys. No
//! I/O.
//!
//! Raft is safe because a voter refuses candidates that lack entries that the voter has
//! acknowledged. A replica that has lost such entries must therefore vote as if it still had them,
//! and must not campaign. The restriction ends when a leader has replaced the entries, or when
//! every other voter has confirmed that it lacks them too.

use std::collections::{BTreeMap, BTreeSet};

use super::types::LogId;

/// What a replica may have acknowledged beyond the end of its log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Loss {
    Upto(LogId),
    /// Anything, including votes. The replica also follows no leader, because the leader may have
    /// been deposed.
    Unknown,
}

impl Loss {
    /// Whether the replica may vote for a candidate whose log ends at `last`.
    pub(crate) fn allows_vote(self, last: Option<LogId>) -> bool {
        matches!(self, Self::Upto(lost) if last >= Some(lost))
    }
}

/// Another member's response to a survey.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Report {
    pub last: Option<LogId>,
    pub loss: Option<Loss>,
}

/// The loss that remains after a survey of the voter `sets`. `own` is this replica, with its log's end.
pub(crate) fn narrow(
    loss: Loss,
    (own, last): (u64, Option<LogId>),
    sets: &[BTreeSet<u64>],
    reports: &BTreeMap<u64, Report>,
) -> Option<Loss> {
    let has_bounded_log = |id: &&u64| reports.get(*id).is_some_and(|report| report.loss != Some(Loss::Unknown));
    let bound = if sets.iter().flatten().all(|id| *id == own || reports.contains_key(id)) {
        // An entry that no voter has cannot be recovered. After a power loss, such an entry was
        // never acknowledged.
        let best = reports.values().map(|report| report.last).max().flatten();
        match loss {
            Loss::Upto(lost) => best.min(Some(lost)),
            Loss::Unknown => best,
        }
    } else if loss == Loss::Unknown
        && sets.iter().all(|set| set.len() - set.iter().filter(has_bounded_log).count() <= set.len() / 2)
    {
        // Every majority that this replica was part of includes one of these.
        let claim = |report: &Report| match report.loss {
            Some(Loss::Upto(lost)) => report.last.max(Some(lost)),
            _ => report.last,
        };
        reports.values().map(claim).max().flatten()
    } else {
        return Some(loss);
    };
    bound.filter(|bound| Some(*bound) > last).map(Loss::Upto)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::types::LeaderId;

    fn at(index: u64) -> LogId {
        LogId { leader_id: LeaderId { term: 1, node_id: 1 }, index }
    }

    /// The loss of replica 1, whose log ends at 5, after reports from replicas 2 and up.
    fn after_survey(loss: Loss, voters: u64, others: &[(u64, Option<Loss>)]) -> Option<Loss> {
        let reports = (2..).zip(others).map(|(id, (last, loss))| (id, Report { last: Some(at(*last)), loss: *loss }));
        narrow(loss, (1, Some(at(5))), &[(1..=voters).collect()], &reports.collect())
    }

    #[test]
    fn a_known_loss_lasts_while_an_absent_voter_may_have_the_entries() {
        let lost = Loss::Upto(at(8));
        assert_eq!(after_survey(lost, 3, &[(5, None)]), Some(lost));
        assert_eq!(after_survey(lost, 3, &[(5, None), (9, None)]), Some(lost));
        assert!(lost.allows_vote(Some(at(8))) && !lost.allows_vote(Some(at(7))));
    }

    #[test]
    fn torn_tails_everywhere_leave_the_longest_log() {
        let lost = Loss::Upto(at(8));
        assert_eq!(after_survey(lost, 3, &[(5, Some(lost)), (4, Some(Loss::Unknown))]), None);
        assert_eq!(after_survey(lost, 3, &[(6, Some(lost)), (4, Some(lost))]), Some(Loss::Upto(at(6))));
        assert_eq!(after_survey(Loss::Unknown, 1, &[]), None);
    }

    #[test]
    fn an_unknown_loss_is_bounded_only_by_voters_that_meet_every_majority() {
        let unknown = Loss::Unknown;
        assert!(!unknown.allows_vote(Some(at(99))));
        assert_eq!(after_survey(unknown, 3, &[(7, None)]), Some(unknown));
        assert_eq!(after_survey(unknown, 3, &[(7, None), (9, None)]), Some(Loss::Upto(at(9))));
        assert_eq!(after_survey(unknown, 5, &[(7, None), (7, None), (7, Some(unknown))]), Some(unknown));
        assert_eq!(
            after_survey(unknown, 5, &[(7, None), (7, None), (7, Some(Loss::Upto(at(9))))]),
            Some(Loss::Upto(at(9)))
        );
    }
}
