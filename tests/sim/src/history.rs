//! Checks reads against the writes before them, block by block.
//!
//! A read must return the value of a write that no other operation has visibly replaced. That covers
//! lost writes, stale reads, and a value that disappears after it was read. A snapshot is a read at the
//! time when it was taken, and a rollback writes exactly what that read returned. A point of the rewind
//! window is a read at the start of each of its seconds.

use std::collections::BTreeMap;

use ballast_api::SnapshotId;

/// The end of a write whose outcome is unknown. It may take effect at any later time.
const NEVER: u64 = u64::MAX;

#[derive(Clone, Copy, Debug, Hash)]
struct Operation {
    is_write: bool,
    value: u64,
    start: u64,
    end: u64,
}

#[derive(Default, Hash)]
pub(crate) struct History {
    clock: u64,
    blocks: BTreeMap<u64, Vec<Operation>>,
    snapshots: BTreeMap<SnapshotId, Snapshot>,
    /// The time at which each second of the wall clock began.
    seconds: BTreeMap<u64, u64>,
    pub acknowledged: u64,
    /// The volume is known to have lost writes, so reads are not checked.
    pub is_forked: bool,
}

#[derive(Hash)]
struct Snapshot {
    start: u64,
    end: u64,
    /// What each block was first seen to hold.
    values: BTreeMap<u64, u64>,
}

impl History {
    pub(crate) fn tick(&mut self) -> u64 {
        self.clock += 1;
        self.clock
    }

    fn block(&mut self, lba: u64) -> &mut Vec<Operation> {
        self.blocks.entry(lba).or_insert_with(|| vec![Operation { is_write: true, value: 0, start: 0, end: 0 }])
    }

    /// A trim writes 0.
    pub(crate) fn write(&mut self, lba: u64, value: u64, start: u64) {
        self.block(lba).push(Operation { is_write: true, value, start, end: NEVER });
    }

    /// Starts a rollback, or fills a clone. Returns its start.
    pub(crate) fn write_all(&mut self, values: &[(u64, u64)]) -> u64 {
        let start = self.tick();
        values.iter().for_each(|(lba, value)| self.write(*lba, *value, start));
        start
    }

    pub(crate) fn begin_snapshot(&mut self, id: SnapshotId) {
        let start = self.tick();
        self.snapshots.insert(id, Snapshot { start, end: NEVER, values: BTreeMap::new() });
    }

    pub(crate) fn acknowledge_snapshot(&mut self, id: SnapshotId) {
        self.snapshots.get_mut(&id).unwrap().end = self.tick();
    }

    pub(crate) fn read_snapshot(&mut self, id: SnapshotId, lba: u64, value: u64) {
        let Snapshot { start, end, values } = self.snapshots.get_mut(&id).unwrap();
        assert_eq!(*values.entry(lba).or_insert(value), value, "wrong data: block {lba} of snapshot {id} has changed");
        let (start, end) = (*start, *end);
        self.sources(lba, value, start, end);
    }

    pub(crate) fn begin_second(&mut self, second: u64) {
        let now = self.tick();
        self.seconds.insert(second, now);
    }

    pub(crate) fn read_second(&mut self, second: u64, lba: u64, value: u64) {
        let at = self.seconds[&second];
        self.sources(lba, value, at, at);
    }

    /// The writes that a read from `start` to `end` may have got `value` from; at least one.
    fn sources(&mut self, lba: u64, value: u64, start: u64, end: u64) -> Vec<usize> {
        let all = self.block(lba);
        let replaced_at =
            all.iter().filter(|other| other.value != value && other.end < start).map(|other| other.start).max();
        let is_source = |write: &Operation| {
            write.is_write && write.value == value && write.start < end && Some(write.end) >= replaced_at
        };
        let sources: Vec<usize> = (0..all.len()).filter(|at| is_source(&all[*at])).collect();
        assert!(!sources.is_empty(), "wrong data: block {lba} read {value} at {start}..{end} after {all:?}");
        sources
    }

    pub(crate) fn acknowledge(&mut self, start: u64) {
        let now = self.tick();
        self.blocks.values_mut().flatten().filter(|write| write.start == start).for_each(|write| write.end = now);
        self.acknowledged += 1;
    }

    pub(crate) fn read(&mut self, lba: u64, value: u64, start: u64) {
        if self.is_forked {
            return;
        }
        let end = self.tick();
        let sources = self.sources(lba, value, start, end);
        let all = self.block(lba);
        if let [only] = sources[..] {
            all[only].end = all[only].end.min(end);
        }
        all.push(Operation { is_write: false, value, start, end });
    }
}
