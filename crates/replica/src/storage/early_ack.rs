//! Acknowledges a write that the followers have committed while the leader's own disk is still busy.
//!
//! The leader applies an entry only when it is durable here, and normally responds after that. A write
//! is acknowledged earlier if its outcome is already certain: its epoch is current, and only writes
//! and trims lie between it and the applied entries. A read of its blocks then waits until it is applied.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use ballast_api::Epoch;
use openraft::EntryPayload;
use tokio::sync::{Notify, oneshot};

use crate::model::settings::AHEAD_BLOCKS;
use crate::model::types::{Entry, LogId};
use crate::model::volume::Command;

/// A write that the leader has appended.
struct Logged {
    id: LogId,
    epoch: Epoch,
    blocks: Range<u64>,
    acknowledge: oneshot::Sender<()>,
}

#[derive(Default)]
struct State {
    /// Writes that are proposed but not yet appended. Their checksum arrays identify them, because
    /// Raft assigns the index later.
    proposed: VecDeque<(Arc<[u32]>, oneshot::Sender<()>)>,
    logged: VecDeque<Logged>,
    /// Index and blocks of the writes that are acknowledged and not applied.
    ahead: VecDeque<(u64, Range<u64>)>,
    ahead_blocks: u64,
    /// The last entry that is neither a write nor a trim, or that was in the log at the start.
    barrier: u64,
    committed: Option<LogId>,
    applied: u64,
    epoch: Epoch,
}

/// The writes of one member that are in flight.
#[derive(Default)]
pub(crate) struct EarlyAcks {
    state: Mutex<State>,
    applied: Notify,
}

impl EarlyAcks {
    pub(super) fn new(last_index: u64) -> Self {
        Self { state: Mutex::new(State { barrier: last_index, ..State::default() }), applied: Notify::new() }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Call this before proposing the write with these checksums. The result fires if the write may be
    /// acknowledged before it is applied.
    pub(crate) fn register(&self, crcs: &Arc<[u32]>) -> oneshot::Receiver<()> {
        let ((acknowledge, early), proposed) = (oneshot::channel(), &mut self.state().proposed);
        // Proposals that Raft refused never reach the log.
        while proposed.pop_front_if(|(_, waiter)| waiter.is_closed()).is_some() {}
        proposed.push_back((crcs.clone(), acknowledge));
        early
    }

    pub(super) fn appending(&self, entries: &[Entry]) {
        let state = &mut *self.state();
        for entry in entries {
            match &entry.payload {
                EntryPayload::Normal(Command::Write { epoch, lba, crcs, .. }) => {
                    let found = state.proposed.iter().position(|(proposed, _)| Arc::ptr_eq(proposed, crcs));
                    let Some((_, acknowledge)) = found.and_then(|at| state.proposed.remove(at)) else { continue };
                    let blocks = lba.0..lba.0 + crcs.len() as u64;
                    state.logged.push_back(Logged { id: entry.log_id, epoch: *epoch, blocks, acknowledge });
                }
                EntryPayload::Normal(Command::Unmap { .. }) => {}
                _ => state.barrier = state.barrier.max(entry.log_id.index),
            }
        }
    }

    /// It covers every command that this member has acknowledged.
    pub(crate) fn last_committed(&self) -> Option<LogId> {
        self.state().committed
    }

    pub(super) fn truncated(&self) {
        self.state().logged.clear();
    }

    /// `durable` returns the last entry that is durable here.
    pub(super) fn committed(&self, id: LogId, durable: impl FnOnce() -> u64) {
        let mut state = self.state();
        state.committed = Some(id);
        // Otherwise the state machine is about to respond.
        if !state.logged.is_empty() && durable() < id.index {
            state.release();
        }
    }

    /// The map and the volume's view show all entries up to `index`.
    pub(super) fn applied(&self, index: u64, epoch: Epoch) {
        let mut state = self.state();
        (state.applied, state.epoch) = (index, epoch);
        while state.logged.pop_front_if(|write| write.id.index <= index).is_some() {}
        if state.ahead.is_empty() {
            return;
        }
        while let Some((_, blocks)) = state.ahead.pop_front_if(|(at, _)| *at <= index) {
            state.ahead_blocks -= blocks.end - blocks.start;
        }
        state.release();
        self.applied.notify_waiters();
    }

    /// Returns when the map shows every write to `blocks` that has been acknowledged so far.
    pub(crate) async fn wait_until_visible(&self, blocks: Range<u64>) {
        let overlaps = |(_, write): &&(u64, Range<u64>)| write.start < blocks.end && blocks.start < write.end;
        let Some(index) = self.state().ahead.iter().rfind(overlaps).map(|(index, _)| *index) else { return };
        loop {
            let applied = self.applied.notified();
            if self.state().applied >= index {
                return;
            }
            applied.await;
        }
    }
}

impl State {
    fn release(&mut self) {
        let Some(committed) = self.committed.filter(|_| self.barrier <= self.applied) else { return };
        while self.ahead_blocks < AHEAD_BLOCKS
            && let Some(write) = self.logged.pop_front_if(|write| write.id.index <= committed.index)
        {
            if write.id.leader_id == committed.leader_id && write.epoch == self.epoch {
                self.ahead_blocks += write.blocks.end - write.blocks.start;
                self.ahead.push_back((write.id.index, write.blocks));
                _ = write.acknowledge.send(());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use ballast_api::{Lba, TargetId};
    use futures_util::FutureExt as _;
    use openraft::entry::RaftEntry as _;

    use super::*;
    use crate::model::types::LeaderId;

    fn id(index: u64) -> LogId {
        LogId { leader_id: LeaderId { term: 1, node_id: 1 }, index }
    }

    fn write(acks: &EarlyAcks, index: u64, blocks: usize) -> oneshot::Receiver<()> {
        let crcs: Arc<[u32]> = vec![0; blocks].into();
        let early = acks.register(&crcs);
        let command = Command::Write { epoch: Epoch(1), lba: Lba(10), crcs, payload: Default::default() };
        acks.appending(&[Entry::new(id(index), EntryPayload::Normal(command))]);
        early
    }

    fn opened() -> EarlyAcks {
        let acks = EarlyAcks::new(1);
        acks.applied(1, Epoch(1));
        acks
    }

    #[test]
    fn a_read_waits_only_for_acknowledged_writes_that_it_overlaps() {
        let acks = opened();
        let (mut first, mut second) = (write(&acks, 2, 2), write(&acks, 3, 9));
        acks.committed(id(2), || 1);
        assert!(first.try_recv().is_ok() && second.try_recv().is_err());
        let is_visible = |blocks| acks.wait_until_visible(blocks).now_or_never().is_some();
        assert!(is_visible(12..20) && is_visible(0..10) && !is_visible(11..12));
        acks.applied(2, Epoch(1));
        assert!(is_visible(11..12));
    }

    #[test]
    fn a_write_behind_a_takeover_is_never_acknowledged_early() {
        let acks = opened();
        let open = Command::Open { target: TargetId::random(), take_over: true };
        acks.appending(&[Entry::new(id(2), EntryPayload::Normal(open))]);
        let mut fenced = write(&acks, 3, 1);
        acks.committed(id(3), || 1);
        acks.applied(2, Epoch(2));
        acks.committed(id(3), || 2);
        assert!(fenced.try_recv().is_err());
    }

    #[test]
    fn the_backlog_is_bounded() {
        let acks = opened();
        let (mut large, mut next) = (write(&acks, 2, AHEAD_BLOCKS as usize), write(&acks, 3, 1));
        acks.committed(id(3), || 1);
        assert!(large.try_recv().is_ok() && next.try_recv().is_err());
        acks.applied(2, Epoch(1));
        assert!(next.try_recv().is_ok());
    }
}
