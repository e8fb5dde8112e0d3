//! The definition of a current replica and of a healthy volume.
//!
//! `ballast status`, the operator's status, the repair planner, rolling restarts and disruption
//! budgets all use it. The input is the leader's report: only the leader can measure a follower's lag.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::Cause;
use crate::control::{Lag, MemberStatus, ReplicaStatus};

/// Log entries that a current replica may lack. A follower under load is hundreds behind.
pub const MAX_LAG_ENTRIES: u64 = 1000;
/// Acknowledged payload that a current replica may lack.
pub const MAX_LAG_BYTES: u64 = 64 << 20;
/// Age of the oldest acknowledged write that a current replica may lack.
pub const MAX_LAG_MILLIS: u64 = 5000;

/// The condition of one replica. `Display` gives the text for a status.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReplicaHealth {
    /// In contact with the leader and within all three lag limits.
    Current,
    /// It does not respond to the leader.
    Unreachable,
    /// The leader has not determined its position yet, as after an election.
    Probing,
    /// It is reading the leader's log.
    CatchingUp {
        /// Log entries that it lacks.
        entries: u64,
        /// Absent if the leader is too old to measure it.
        lag: Option<Lag>,
    },
    /// It is behind the leader's log, and receives the changed blocks.
    Rebuilding {
        /// Share of the copy that was sent.
        percent: u64,
        /// The remaining data, and the estimated time to send it.
        lag: Lag,
    },
    /// It is behind, and the last attempt to update it failed for this reason.
    Stalled(String),
}

impl ReplicaHealth {
    /// Judges `member` as reported by replica `leader`, whose log ends at `last_index`.
    pub fn of(member: &MemberStatus, leader: u64, last_index: u64) -> Self {
        if member.replica == leader {
            return Self::Current;
        }
        if member.in_contact != Some(true) {
            return Self::Unreachable;
        }
        let matched = member.matched_index.unwrap_or(0);
        let entries = last_index.saturating_sub(matched);
        let lag = member.lag.unwrap_or_default();
        let behind = if member.snapshot.is_some() || lag.needs_rebuild {
            let progress = member.snapshot.unwrap_or_default();
            let percent = progress.blocks_sent.saturating_mul(100) / progress.blocks_total.max(1);
            Self::Rebuilding { percent: percent.min(100), lag }
        } else if matched == 0 {
            Self::Probing
        } else if lag.bypassed || entries > MAX_LAG_ENTRIES || lag.bytes > MAX_LAG_BYTES || lag.millis > MAX_LAG_MILLIS
        {
            Self::CatchingUp { entries, lag: member.lag }
        } else {
            return Self::Current;
        };
        if member.error.is_empty() { behind } else { Self::Stalled(member.error.clone()) }
    }

    /// Judges replica `id` by the `leader`'s status. If the leader has no record of it, the log
    /// position in its `own` status is used.
    pub fn of_replica(id: u64, own: &ReplicaStatus, leader: &ReplicaStatus) -> Self {
        let unlisted = MemberStatus {
            replica: id,
            matched_index: Some(own.last_index),
            in_contact: Some(true),
            ..MemberStatus::default()
        };
        let member = leader.members.iter().find(|member| member.replica == id).unwrap_or(&unlisted);
        Self::of(member, leader.replica, leader.last_index)
    }

    /// `None` for a current replica.
    pub fn cause(&self) -> Option<Cause> {
        match self {
            Self::Current => None,
            Self::Unreachable => Some(Cause::Unreachable),
            Self::Probing => Some(Cause::Probing),
            Self::CatchingUp { .. } => Some(Cause::CatchingUp),
            Self::Rebuilding { .. } => Some(Cause::Rebuilding),
            Self::Stalled(_) => Some(Cause::RebuildStalled),
        }
    }

    /// The figures that `Display` shows for a replica that is catching up or rebuilding.
    pub fn progress(&self) -> Option<Progress> {
        let remaining = |lag: &Lag| lag.bytes.div_ceil(1 << 20).checked_mul(1 << 20);
        match self {
            Self::CatchingUp { lag, .. } => {
                Some(Progress { remaining_bytes: lag.as_ref().and_then(remaining), ..Progress::default() })
            }
            Self::Rebuilding { percent, lag } => Some(Progress {
                percent: u8::try_from(*percent).ok(),
                remaining_bytes: lag.eta_seconds.and(remaining(lag)),
                eta_seconds: lag.eta_seconds,
            }),
            Self::Current | Self::Unreachable | Self::Probing | Self::Stalled(_) => None,
        }
    }
}

/// How far a replica is from being current.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "kubernetes", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct Progress {
    /// Percentage of the rebuild that was sent, 0 to 100. Absent while the replica catches up from
    /// the leader's log.
    pub percent: Option<u8>,
    /// Bytes still to be sent, rounded up to whole MiB.
    pub remaining_bytes: Option<u64>,
    /// The leader's estimate of the time left, in seconds.
    pub eta_seconds: Option<u64>,
}

impl fmt::Display for ReplicaHealth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Current => f.write_str("current"),
            Self::Unreachable => f.write_str("the leader does not reach it"),
            Self::Probing => f.write_str("the leader does not know its position yet"),
            Self::CatchingUp { entries, lag: None } => write!(f, "catching up, {entries} entries behind"),
            Self::CatchingUp { lag: Some(lag), .. } => {
                write!(f, "catching up, {} MiB and {} s behind", lag.bytes.div_ceil(1 << 20), lag.millis / 1000)
            }
            Self::Rebuilding { percent, lag: Lag { bytes, eta_seconds: Some(eta), .. } } => {
                write!(f, "rebuilding, {percent}%, {} MiB and about {eta} s left", bytes.div_ceil(1 << 20))
            }
            Self::Rebuilding { percent, .. } => write!(f, "rebuilding, {percent}%"),
            Self::Stalled(reason) => write!(f, "rebuild stalled: {reason}"),
        }
    }
}

/// How many replicas a volume has. Learners do not count until they vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Redundancy {
    /// The configured replica count.
    pub wanted: usize,
    /// Voting members of the group, including a witness.
    pub voters: usize,
    /// Voters that run and are [`ReplicaHealth::Current`].
    pub current: usize,
}

impl Redundancy {
    /// Whether every voter is current and there are enough of them.
    pub fn is_healthy(self) -> bool {
        self.current >= self.wanted.max(self.voters).max(1)
    }

    /// How many current replicas can be lost without stopping I/O.
    pub fn tolerated_losses(self) -> usize {
        self.current.saturating_sub(self.voters / 2 + 1)
    }

    /// What a status must add to "Healthy" so that it does not mislead.
    pub fn warning(self) -> Option<&'static str> {
        (self.tolerated_losses() == 0)
            .then_some("tolerates no loss of a replica; that takes 2 replicas and a third pool")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::SnapshotProgress;

    fn member(matched: u64, lag: Option<Lag>) -> MemberStatus {
        MemberStatus { replica: 2, matched_index: Some(matched), in_contact: Some(true), lag, ..Default::default() }
    }

    fn health(member: &MemberStatus) -> String {
        ReplicaHealth::of(member, 1, 2000).to_string()
    }

    #[test]
    fn each_lag_limit_applies_on_its_own() {
        let limit = Lag { bytes: MAX_LAG_BYTES, millis: MAX_LAG_MILLIS, ..Lag::default() };
        for (matched, lag, expected) in [
            (1000, Some(limit), "current"),
            (1000, None, "current"),
            (999, None, "catching up, 1001 entries behind"),
            (1999, Some(Lag { bytes: MAX_LAG_BYTES + 1, ..limit }), "catching up, 65 MiB and 5 s behind"),
            (1999, Some(Lag { millis: 6000, ..limit }), "catching up, 64 MiB and 6 s behind"),
            (1999, Some(Lag { needs_rebuild: true, ..limit }), "rebuilding, 0%"),
            (1999, Some(Lag { bypassed: true, ..limit }), "catching up, 64 MiB and 5 s behind"),
            (
                9,
                Some(Lag { needs_rebuild: true, eta_seconds: Some(7), ..limit }),
                "rebuilding, 0%, 64 MiB and about 7 s left",
            ),
        ] {
            assert_eq!(health(&member(matched, lag)), expected);
        }
        assert_eq!(ReplicaHealth::of(&member(0, None), 1, 5), ReplicaHealth::Probing);
    }

    #[test]
    fn an_error_shows_only_while_the_replica_is_behind() {
        let mut member = MemberStatus { error: "no space".to_owned(), ..member(2000, None) };
        assert_eq!(health(&member), "current");
        member.snapshot = Some(SnapshotProgress { blocks_sent: 1, blocks_total: 4 });
        assert_eq!(health(&member), "rebuild stalled: no space");
        member.error.clear();
        assert_eq!(health(&member), "rebuilding, 25%");
        member.in_contact = Some(false);
        assert_eq!(health(&member), "the leader does not reach it");
    }

    #[test]
    fn only_a_replica_that_is_being_updated_has_progress() {
        let lag = Lag { bytes: (3 << 20) - 1, eta_seconds: Some(7), ..Lag::default() };
        let rebuilding = ReplicaHealth::Rebuilding { percent: 25, lag };
        let expected = Progress { percent: Some(25), remaining_bytes: Some(3 << 20), eta_seconds: Some(7) };
        assert_eq!((rebuilding.cause(), rebuilding.progress()), (Some(Cause::Rebuilding), Some(expected)));
        let stalled = ReplicaHealth::Stalled(String::from("rebuilding, 5%"));
        assert_eq!((stalled.cause(), stalled.progress()), (Some(Cause::RebuildStalled), None));
        assert_eq!((ReplicaHealth::Current.cause(), ReplicaHealth::Current.progress()), (None, None));
    }

    #[test]
    fn two_replicas_tolerate_no_loss() {
        let whole = |count| Redundancy { wanted: count, voters: count, current: count };
        assert_eq!([1, 2, 3, 4, 5].map(|count| whole(count).tolerated_losses()), [0, 0, 1, 1, 2]);
        assert!(whole(2).is_healthy() && whole(2).warning().is_some() && whole(3).warning().is_none());
        assert!(!Redundancy { voters: 4, ..whole(3) }.is_healthy());
        assert!(!Redundancy { wanted: 4, ..whole(3) }.is_healthy());
    }
}
