//! Starting, faulting and closing a pool.

use std::collections::VecDeque;

use super::{Fault, State};
use crate::error::PoolError;
use crate::invariant::Monitor;
use crate::journal::{Done, Pending};
use crate::state::checkpoints::Waiter;

/// The operations that were waiting when the pool stopped.
#[must_use]
pub(crate) struct Abandoned {
    items: VecDeque<Pending>,
    waiters: Vec<Waiter>,
}

impl Abandoned {
    /// Do not hold the pool's lock: this runs callbacks.
    pub(crate) fn fail(self, error: impl Fn() -> PoolError) {
        Pending::fail_all(self.items, &error);
        self.waiters.into_iter().for_each(|waiter| drop(waiter.send(Err(error()))));
    }
}

impl State {
    /// Starts to check invariants, once recovery is complete.
    pub(crate) fn attach_monitor(&mut self, monitor: &Monitor) {
        self.health.attach(monitor);
        self.replicas.attach(monitor);
        self.alloc.attach(monitor);
        self.journal.attach(monitor);
    }

    /// Faults the pool and abandons all waits. Returns the cause, or `None` if that was done before.
    pub(crate) fn fault(&mut self, fault: Fault) -> Option<(Fault, Abandoned)> {
        let fault = self.health.enter_fault(fault)?;
        for rs in self.replicas.values_mut() {
            rs.abandon_durable_waiters();
            rs.abort_bulk_apply();
        }
        Some((fault, Abandoned { items: self.queue.take_all(), waiters: self.checkpoints.take_waiters() }))
    }

    /// Refuses new operations, and calls `done` when the queued ones are durable.
    pub(crate) fn drain(&mut self, done: Done) {
        self.health.drain();
        self.queue.push_barrier(done);
    }

    /// Makes the pool's threads exit.
    pub(crate) fn close(&mut self) {
        self.health.close();
    }

    /// Abandons all waits, after the threads have exited.
    pub(crate) fn abandon_waits(&mut self) -> Abandoned {
        self.replicas.values_mut().for_each(|rs| rs.abandon_durable_waiters());
        // Their callers get the pool's fault, if it has one, when the channel closes.
        self.checkpoints.take_waiters();
        Abandoned { items: self.queue.take_all(), waiters: Vec::new() }
    }
}
