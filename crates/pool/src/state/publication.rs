//! Builds and publishes the summaries of replicas.

use super::{ReplicaState, State, Summary};
use crate::types::LogState;

impl Summary {
    pub(crate) fn of(rs: &ReplicaState) -> Self {
        let (log, purged) = (rs.log(), rs.log().purged());
        Self {
            slot: rs.slot(),
            log: LogState { purged, last: rs.last(), durable: log.durable().or(purged.map(|mark| mark.index)) },
            log_capacity: rs.log_capacity(),
            applied: rs.applied(),
            base: rs.map().lineage().base,
            is_rebuilding: rs.is_rebuilding(),
            is_installing: rs.is_installing(),
            last: log.entries().next_back().map(|entry| (entry.stored().clone(), entry.payload().cloned())),
        }
    }
}

impl State {
    /// Publishes the summary of a live replica, unless the pool has stopped.
    pub(crate) fn publish(&self, slot: u32) {
        let Some(rs) = self.replicas.live(slot).ok().filter(|_| !self.health.is_stopped()) else { return };
        rs.published().set(Summary::of(rs));
    }
}
