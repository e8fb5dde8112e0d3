//! Estimates of log size. They sample, because a log can hold millions of entries and the pool's
//! lock is held meanwhile.

use std::ops::Range;
use std::sync::atomic::Ordering;

use super::Pool;
use super::Replica;
use crate::state::{Entry, ReplicaState};

/// Memory of a log entry without its checksums, including spare capacity of the queue.
const ENTRY_BYTES: u64 = 350;

/// Payload blocks of the retained entries in `range`, from at most `samples` of them.
fn payload_blocks(replica: &ReplicaState, range: Range<u64>, samples: u64) -> u64 {
    let logged = replica.log().indices();
    let range = range.start.max(logged.start)..range.end.min(logged.end);
    let entries = range.end.saturating_sub(range.start);
    if entries == 0 {
        return 0;
    }
    let step = entries.div_ceil(samples);
    let sampled: u64 = range.step_by(step as usize).filter_map(|index| replica.entry(index)).map(Entry::blocks).sum();
    sampled * entries / entries.div_ceil(step)
}

impl Replica {
    /// Payload blocks of the retained log entries in `range`. Exact for up to 4096 entries.
    pub fn log_blocks(&self, range: Range<u64>) -> u64 {
        self.with_state(|replica| payload_blocks(replica, range, 4096)).unwrap_or(0)
    }
}

impl Pool {
    /// Sets the memory for the retained log entries of all replicas. The default is no limit.
    pub fn set_log_memory(&self, bytes: u64) {
        self.inner.log_memory.store(bytes, Ordering::Relaxed);
    }

    /// How many entries of the current average size fit in that memory. The caller enforces this
    /// with [`Replica::purge`].
    pub fn max_log_entries(&self) -> u64 {
        let state = self.engine().state();
        let entries: u64 = state.replicas().values().map(|replica| replica.log().len()).sum();
        let blocks: u64 = state.replicas().values().map(|replica| payload_blocks(replica, 0..u64::MAX, 16)).sum();
        let checksum_bytes = 2 * blocks * size_of::<u32>() as u64 / entries.max(1);
        self.inner.log_memory.load(Ordering::Relaxed) / (ENTRY_BYTES + checksum_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{pool, records, replica, writes};

    #[test]
    fn ranges_are_clamped_and_samples_are_scaled() {
        let (_disks, pool) = pool();
        let replica = replica(&pool, 1, 100);
        replica.append(records(&replica, writes(100, 1)), Box::new(drop)).unwrap();
        assert_eq!([0..u64::MAX, 91..200, 200..300].map(|range| replica.log_blocks(range)), [100, 10, 0]);
        assert_eq!(replica.with_state(|state| payload_blocks(state, 0..u64::MAX, 7)), Some(100));
    }
}
