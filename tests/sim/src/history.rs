//! Checks reads against the writes before them, block by block.
//!
//! A read must return the value of a write that no other operation has visibly replaced. That covers
//! lost writes, stale reads, and a value that disappears after it was read.

use std::collections::{BTreeMap, BTreeSet};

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
    pub acknowledged: u64,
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

    /// A rollback may bring back any earlier value. Returns its start.
    pub(crate) fn roll_back(&mut self, blocks: impl Iterator<Item = u64>) -> u64 {
        let start = self.tick();
        for lba in blocks {
            let values: BTreeSet<u64> = self.block(lba).iter().map(|operation| operation.value).collect();
            values.into_iter().for_each(|value| self.write(lba, value, start));
        }
        start
    }

    pub(crate) fn acknowledge(&mut self, start: u64) {
        let now = self.tick();
        self.blocks.values_mut().flatten().filter(|write| write.start == start).for_each(|write| write.end = now);
        self.acknowledged += 1;
    }

    pub(crate) fn read(&mut self, lba: u64, value: u64, start: u64) {
        let end = self.tick();
        let all = self.block(lba);
        let replaced_at =
            all.iter().filter(|other| other.value != value && other.end < start).map(|other| other.start).max();
        let sources: Vec<usize> = (0..all.len())
            .filter(|at| all[*at].is_write && all[*at].value == value && Some(all[*at].end) >= replaced_at)
            .collect();
        assert!(!sources.is_empty(), "wrong data: block {lba} read {value} at {start}..{end} after {all:?}");
        if let [only] = sources[..] {
            all[only].end = all[only].end.min(end);
        }
        all.push(Operation { is_write: false, value, start, end });
    }
}
