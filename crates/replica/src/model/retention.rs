//! The retention policy: how much of a checkpointed log is kept. No I/O; `group/compaction.rs`
//! carries out the decisions.
//!
//! * A tail is always kept, for replicas that were briefly offline.
//! * The leader also keeps what a responding follower has yet to read, including during and after a
//!   rebuild. When that exceeds the pool's space or memory, the follower gets a delta rebuild
//!   instead.

use std::sync::atomic::Ordering;

use super::membership::{GroupView, MemberView};
use super::settings::{HOLD_ENTRIES, REBUILD_ENTRIES};

/// A replica's log, as input to the retention policy.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Log {
    /// The last purged index; 0 if none.
    pub purged: u64,
    /// The last index that a checkpoint covers, and that could therefore be purged.
    pub covered: u64,
    /// The first index of the tail that is always retained.
    pub tail: u64,
    /// The most entries that may be retained for followers that are reading the log.
    pub limit: u64,
}

/// The part of the log to retain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Keep {
    /// The first index to retain.
    pub from: u64,
    /// Whether entries before the tail are retained for a follower.
    pub is_held: bool,
    /// Whether a follower needs more entries than the limit allows.
    pub drops_follower: bool,
}

/// Decides what to retain. `group` is `None` except on the leader, which alone tracks the
/// followers' progress.
pub(crate) fn keep(log: &Log, group: Option<&GroupView>) -> Keep {
    let members = || group.into_iter().flat_map(|group| group.members.values());
    // After an election, `matched` is 0 until the member's progress is known.
    let can_read = |member: &MemberView| member.matched >= log.purged;
    let from = log.tail;
    let reads = |member: &&MemberView| member.in_contact && can_read(member);
    let next = |member: &MemberView| if member.matched == 0 { 0 } else { member.matched + 1 };
    let is_within_limit = |needed: &u64| log.covered.saturating_sub(*needed) < log.limit;
    let held = members().filter(reads).map(next).filter(|needed| *needed < from).filter(is_within_limit).min();
    // Includes followers that acknowledge late: they read the log, however slowly, and block the
    // purge while they do.
    let mut needs = members().filter(|member| can_read(member)).map(next).filter(|needed| *needed < from);
    Keep {
        from: held.unwrap_or(from),
        is_held: held.is_some(),
        drops_follower: !needs.all(|needed| is_within_limit(&needed)),
    }
}

/// The space for logs in a volume's pool. The volume's other pools are assumed to be similar.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Space {
    /// The pool's free space.
    pub free_bytes: u64,
    /// The space that only the pool's logs reference.
    pub all_log_bytes: u64,
    /// The space that only this volume's log references.
    pub log_bytes: u64,
    /// Replicas in the pool.
    pub replicas: u64,
}

impl Space {
    /// The bytes that all logs may hold before this volume's log is shortened.
    pub(crate) fn budget(&self) -> u64 {
        self.free_bytes / 2
    }

    /// Whether this volume's log may be longer than usual. A log below its share is not the cause
    /// of a shortage.
    pub(crate) fn is_enough(&self) -> bool {
        self.all_log_bytes < self.budget() || self.log_bytes < self.budget() / self.replicas
    }
}

/// What a volume retains only for rebuilds in flight, and the totals of its pool.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct HeldForRebuilds {
    /// Log entries retained for the rebuilds.
    pub entries: u64,
    /// The space that only this volume's log references; 0 if no entries are retained for the
    /// rebuilds.
    pub log_bytes: u64,
    /// The space of the blocks overwritten since the rebuilds started.
    pub overwritten_bytes: u64,
    /// Entries in all logs of the pool.
    pub all_entries: u64,
    /// Entries that fit in the pool's log memory, if that is limited.
    pub max_entries: Option<u64>,
    /// The space that only the pool's logs reference.
    pub all_log_bytes: u64,
    /// The space that the pool's logs may use together.
    pub budget_bytes: u64,
    /// Replicas in the pool.
    pub replicas: u64,
}

impl HeldForRebuilds {
    /// Whether the log can be retained for the rebuilds. If the pool holds too much, at least one
    /// volume exceeds its share, and those volumes release their logs. The limit is half the
    /// maximum, because as much again is written while the receiver reads the backlog.
    pub(crate) fn can_retain(&self) -> bool {
        self.is_below(
            REBUILD_ENTRIES.load(Ordering::Relaxed).min(self.max_entries.unwrap_or(u64::MAX) / 2),
            self.budget_bytes / 2,
        )
    }

    /// Like [`Self::can_retain`], for rebuilds that are about to end or hold no log.
    pub(crate) fn can_retain_until_done(&self) -> bool {
        self.is_below(HOLD_ENTRIES.min(self.max_entries.unwrap_or(u64::MAX)), self.budget_bytes)
    }

    fn is_below(&self, entry_limit: u64, budget: u64) -> bool {
        let is_long = self.all_entries > entry_limit && self.entries > entry_limit / self.replicas;
        let own = self.log_bytes + self.overwritten_bytes;
        let is_large = self.all_log_bytes + self.overwritten_bytes > budget && own > budget / self.replicas;
        !is_long && !is_large
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use ballast_api::{PoolId, ReplicaId};

    use super::*;

    const LOG: Log = Log { purged: 100, covered: 990, tail: 900, limit: 800 };

    /// Builds a group from each member's last index and whether it is in contact.
    fn group(members: &[(u64, bool)]) -> GroupView {
        let member = |(id, (matched, in_contact)): (u64, &(u64, bool))| {
            let (pool, matched, in_contact) = (PoolId::random(), *matched, *in_contact);
            (ReplicaId(id), MemberView { pool, voter: true, matched, in_contact })
        };
        let members: BTreeMap<_, _> = (1..).zip(members).map(member).collect();
        GroupView { members, voters: BTreeSet::new(), joint: false, committed: true, last: 1000 }
    }

    /// The fields of [`Keep`] for a group of a leader, a current follower and `others`.
    fn retained(log: Log, others: &[(u64, bool)]) -> (u64, bool, bool) {
        let Keep { from, is_held, drops_follower } =
            keep(&log, Some(&group(&[&[(1000, true), (995, true)], others].concat())));
        (from, is_held, drops_follower)
    }

    #[test]
    fn the_log_is_retained_only_for_followers_that_can_read_it() {
        assert_eq!(keep(&LOG, None), Keep { from: 900, is_held: false, drops_follower: false });
        assert_eq!(retained(LOG, &[(990, true)]), (900, false, false));
        assert_eq!(retained(LOG, &[(300, true)]), (301, true, false));
        assert_eq!(retained(LOG, &[(50, true)]), (900, false, false), "the entries that the follower needs are purged");
        assert_eq!(retained(LOG, &[(50, false)]), (900, false, false), "the follower is offline");
        assert_eq!(retained(LOG, &[(0, true)]), (900, false, false), "the follower's progress is unknown");
        let new = Log { purged: 0, limit: 2000, ..LOG };
        assert_eq!(retained(new, &[(0, true)]), (0, true, false), "a new member reads from the beginning");
    }

    #[test]
    fn logs_use_at_most_half_of_the_free_space() {
        const GIB: u64 = 1 << 30;
        let half = Space { free_bytes: 4 * GIB, all_log_bytes: GIB, log_bytes: GIB, replicas: 1 };
        assert!(half.is_enough());
        let slow = Space { free_bytes: 3 * GIB, all_log_bytes: 2 * GIB, log_bytes: 2 * GIB, ..half };
        assert!(!slow.is_enough());
        let small = Space { log_bytes: GIB / 4, replicas: 2, ..slow };
        assert!(small.is_enough(), "other logs use the space");
    }

    #[test]
    fn a_rebuild_retains_its_log_within_the_entry_and_space_limits() {
        let entry_limit = HOLD_ENTRIES / 2;
        let pool = HeldForRebuilds { budget_bytes: 1000, replicas: 4, ..HeldForRebuilds::default() };
        let long = HeldForRebuilds { entries: entry_limit / 4 + 1, all_entries: entry_limit, ..pool };
        assert!(long.can_retain(), "the pool has space for more than the volume's share");
        assert!(!HeldForRebuilds { all_entries: entry_limit + 1, ..long }.can_retain());
        assert!(
            HeldForRebuilds { entries: entry_limit / 4, all_entries: entry_limit + 1, ..pool }.can_retain(),
            "other volumes cause the excess"
        );
        let small_pod = HeldForRebuilds { max_entries: Some(entry_limit), ..long };
        assert!(!small_pod.can_retain() && small_pod.can_retain_until_done());
        assert!(!HeldForRebuilds { max_entries: Some(entry_limit - 1), ..long }.can_retain_until_done());
        let large = HeldForRebuilds { log_bytes: 100, overwritten_bytes: 100, all_log_bytes: 400, ..pool };
        assert!(large.can_retain());
        let larger = HeldForRebuilds { all_log_bytes: 401, ..large };
        assert!(!larger.can_retain() && larger.can_retain_until_done());
        assert!(
            HeldForRebuilds { log_bytes: 0, all_log_bytes: 900, ..large }.can_retain(),
            "other volumes cause the excess"
        );
    }

    #[test]
    fn a_follower_that_needs_more_than_the_limit_is_dropped() {
        assert_eq!(retained(LOG, &[(150, true)]), (900, false, true));
        assert_eq!(
            retained(LOG, &[(150, true), (300, true)]),
            (301, true, true),
            "the log is still retained for the closer follower"
        );
        assert_eq!(retained(LOG, &[(150, false)]), (900, false, true), "the follower reads, but acknowledges late");
        assert_eq!(retained(LOG, &[(300, false)]), (900, false, false));
        let no_space = Log { limit: 0, ..LOG };
        assert_eq!(retained(no_space, &[(300, true)]), (900, false, true));
        assert_eq!(retained(no_space, &[(899, true)]), (900, false, false));
    }
}
