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

thread_local! {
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
