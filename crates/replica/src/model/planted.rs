//! Deliberate bugs that the simulator must catch. Only tests enable this module.

use std::cell::Cell;

use ballast_api::ReplicaId;
use ballast_api::replica::LogId;
use ballast_api::replica::peer_request::Op;

/// A deliberate bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// Log entries are acknowledged before they are flushed.
    EarlyAck,
    /// A witness votes for a replica whose log is shorter than its own.
    StaleLeader,
    /// A delta rebuild leaves out trims.
    MissedTrim,
    /// Pools ignore that a peer has seen batches which they lack.
    UnnoticedReversion,
}

/// A protection that the simulator can turn off, to show that it needs it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Safeguard {
    /// Replicas check the receipts of targets.
    Receipts,
    /// A replica is removed only after an audit.
    Audit,
    /// A forked replica is kept.
    KeptFork,
    /// Slow disks reserve terms.
    ReservedTerms,
}

impl Safeguard {
    /// Turns it off for this thread.
    pub fn disable(self) {
        DISABLED.set(DISABLED.get() | 1 << self as u8);
    }

    pub(crate) fn is_disabled(self) -> bool {
        DISABLED.get() & 1 << self as u8 != 0
    }
}

/// A rare path. A test that pins a seed checks that the seed still reaches it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RarePath {
    /// A replication stream asked for entries that were purged meanwhile.
    StreamOutlivedPurge,
    /// An uncommitted entry was sent with a placeholder.
    SentDamagedEntry,
}

impl RarePath {
    pub(crate) fn reach(self) {
        REACHED.set(REACHED.get() | 1 << self as u8);
    }

    /// Whether this thread has taken it.
    pub fn was_reached(self) -> bool {
        REACHED.get() & 1 << self as u8 != 0
    }
}

thread_local! {
    static REACHED: Cell<u8> = const { Cell::new(0) };
    static DISABLED: Cell<u8> = const { Cell::new(0) };
    static PLANTED: Cell<Option<Bug>> = const { Cell::new(None) };
}

impl Bug {
    /// Turns the bug on for this thread.
    pub fn plant(self) {
        PLANTED.set(Some(self));
    }

    pub(crate) fn is_planted(self) -> bool {
        PLANTED.get() == Some(self)
    }
}

/// With [`Bug::StaleLeader`], makes the candidate's log appear longest to a witness.
pub(crate) fn hide_stale_log(mut op: Op, to: ReplicaId) -> Op {
    if let Op::Vote(request) | Op::PreVote(request) = &mut op
        && to.is_witness()
        && Bug::StaleLeader.is_planted()
    {
        request.last_log = Some(LogId { term: u64::MAX, node: 0, index: 0 });
    }
    op
}
