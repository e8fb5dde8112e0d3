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

/// A replica's log and what may stay of it. Each `tail` is the first entry of one.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Log {
    /// The last entry that is gone, 0 when there was none.
    pub purged: u64,
    /// The last entry that could go.
    pub covered: u64,
    /// What stays always.
    pub tail: u64,
    /// How many entries may stay for those that are reading.
    pub limit: u64,
}

/// What stays.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Keep {
    /// The first entry.
    pub from: u64,
    /// It is more than usual, for somebody who reads.
    pub is_held: bool,
    /// Somebody reads who needs more than may stay.
    pub gives_up: bool,
}

/// `group`: as its leader sees it; nobody else knows who needs what.
pub(crate) fn keep(log: &Log, group: Option<&GroupView>) -> Keep {
    let members = || group.into_iter().flat_map(|group| group.members.values());
    // After an election nothing is known of a member at first: 0.
    let can_read = |member: &MemberView| member.matched >= log.purged;
    let from = log.tail;
    let reads = |member: &&MemberView| member.in_contact && can_read(member);
    let next = |member: &MemberView| if member.matched == 0 { 0 } else { member.matched + 1 };
    let may_stay = |needed: &u64| log.covered.saturating_sub(*needed) < log.limit;
    let held = members().filter(reads).map(next).filter(|needed| *needed < from).filter(may_stay).min();
    // Includes followers that acknowledge late: they read the log, however slowly, and block the
    // purge while they do.
    let mut needs = members().filter(|member| can_read(member)).map(next).filter(|needed| *needed < from);
    Keep { from: held.unwrap_or(from), is_held: held.is_some(), gives_up: !needs.all(|needed| may_stay(&needed)) }
}

/// The space for logs in a volume's pool. The volume's other pools are assumed to be similar.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Space {
    /// Free blocks of the pool.
    pub free_bytes: u64,
    /// What only its logs have.
    pub all_log_bytes: u64,
    /// What only the log of this volume has.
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
    /// Entries of its log.
    pub entries: u64,
    /// What its log alone has, when some of it is held.
    pub log_bytes: u64,
    /// What was overwritten since they began.
    pub overwritten_bytes: u64,
    /// Entries in all logs of the pool.
    pub all_entries: u64,
    /// Entries that fit in the pool's log memory, if that is limited.
    pub max_entries: Option<u64>,
    /// What only they have.
    pub all_log_bytes: u64,
    /// What all logs of the pool may have.
    pub budget_bytes: u64,
    /// Replicas in the pool.
    pub replicas: u64,
}

impl HeldForRebuilds {
    /// Whether the log can be retained for the rebuilds. If the pool holds too much, at least one
    /// volume exceeds its share, and those volumes release their logs. The limit is half the
    /// maximum, because as much again is written while the receiver reads the backlog.
    pub(crate) fn can_stay(&self) -> bool {
        self.is_below(
            REBUILD_ENTRIES.load(Ordering::Relaxed).min(self.max_entries.unwrap_or(u64::MAX) / 2),
            self.budget_bytes / 2,
        )
    }

    /// Like [`Self::can_stay`], for rebuilds that are about to end or hold no log.
    pub(crate) fn can_stay_to_the_end(&self) -> bool {
        self.is_below(HOLD_ENTRIES.min(self.max_entries.unwrap_or(u64::MAX)), self.budget_bytes)
    }

    fn is_below(&self, most: u64, budget: u64) -> bool {
        let is_long = self.all_entries > most && self.entries > most / self.replicas;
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

    /// Members by the last entry they have, and whether they are in contact.
    fn group(members: &[(u64, bool)]) -> GroupView {
        let member = |(id, (matched, in_contact)): (u64, &(u64, bool))| {
            let (pool, matched, in_contact) = (PoolId::random(), *matched, *in_contact);
            (ReplicaId(id), MemberView { pool, voter: true, matched, in_contact })
        };
        let members: BTreeMap<_, _> = (1..).zip(members).map(member).collect();
        GroupView { members, voters: BTreeSet::new(), joint: false, committed: true, last: 1000 }
    }

    /// With a leader and one that follows closely: the first entry, whether it is held, whether somebody is given up.
    fn kept(log: Log, others: &[(u64, bool)]) -> (u64, bool, bool) {
        let Keep { from, is_held, gives_up } =
            keep(&log, Some(&group(&[&[(1000, true), (995, true)], others].concat())));
        (from, is_held, gives_up)
    }

    #[test]
    fn the_log_stays_for_those_who_can_use_it() {
        assert_eq!(keep(&LOG, None), Keep { from: 900, is_held: false, gives_up: false });
        assert_eq!(kept(LOG, &[(990, true)]), (900, false, false));
        assert_eq!(kept(LOG, &[(300, true)]), (301, true, false));
        assert_eq!(kept(LOG, &[(50, true)]), (900, false, false), "what it needs is gone");
        assert_eq!(kept(LOG, &[(50, false)]), (900, false, false), "it is away");
        assert_eq!(kept(LOG, &[(0, true)]), (900, false, false), "nothing is known of it yet");
        let new = Log { purged: 0, limit: 2000, ..LOG };
        assert_eq!(kept(new, &[(0, true)]), (0, true, false), "a new member reads from the beginning");
    }

    #[test]
    fn logs_take_at_most_half_as_much_as_is_free() {
        const GIB: u64 = 1 << 30;
        let half = Space { free_bytes: 4 * GIB, all_log_bytes: GIB, log_bytes: GIB, replicas: 1 };
        assert!(half.is_enough());
        let slow = Space { free_bytes: 3 * GIB, all_log_bytes: 2 * GIB, log_bytes: 2 * GIB, ..half };
        assert!(!slow.is_enough());
        let small = Space { log_bytes: GIB / 4, replicas: 2, ..slow };
        assert!(small.is_enough(), "other logs use the space");
    }

    #[test]
    fn a_rebuild_continues_while_what_it_holds_can_stay() {
        let most = HOLD_ENTRIES / 2;
        let pool = HeldForRebuilds { budget_bytes: 1000, replicas: 4, ..HeldForRebuilds::default() };
        let long = HeldForRebuilds { entries: most / 4 + 1, all_entries: most, ..pool };
        assert!(long.can_stay(), "there is space for more than its share");
        assert!(!HeldForRebuilds { all_entries: most + 1, ..long }.can_stay());
        assert!(HeldForRebuilds { entries: most / 4, all_entries: most + 1, ..pool }.can_stay(), "others have more");
        let small_pod = HeldForRebuilds { max_entries: Some(most), ..long };
        assert!(!small_pod.can_stay() && small_pod.can_stay_to_the_end());
        assert!(!HeldForRebuilds { max_entries: Some(most - 1), ..long }.can_stay_to_the_end());
        let large = HeldForRebuilds { log_bytes: 100, overwritten_bytes: 100, all_log_bytes: 400, ..pool };
        assert!(large.can_stay());
        let larger = HeldForRebuilds { all_log_bytes: 401, ..large };
        assert!(!larger.can_stay() && larger.can_stay_to_the_end());
        assert!(HeldForRebuilds { log_bytes: 0, all_log_bytes: 900, ..large }.can_stay(), "others have more");
    }

    #[test]
    fn a_reader_that_needs_too_much_is_given_up() {
        assert_eq!(kept(LOG, &[(150, true)]), (900, false, true));
        assert_eq!(kept(LOG, &[(150, true), (300, true)]), (301, true, true), "the other one is not");
        assert_eq!(kept(LOG, &[(150, false)]), (900, false, true), "it acknowledges too late to be seen reading");
        assert_eq!(kept(LOG, &[(300, false)]), (900, false, false));
        let no_space = Log { limit: 0, ..LOG };
        assert_eq!(kept(no_space, &[(300, true)]), (900, false, true));
        assert_eq!(kept(no_space, &[(899, true)]), (900, false, false));
    }
}
