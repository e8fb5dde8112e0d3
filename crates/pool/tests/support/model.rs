//! The model of a pool after a crash: it has everything acknowledged, possibly what was in flight,
//! and nothing else.
//!
//! Each operation is recorded with the device event counts at which it was issued and acknowledged.
//! A crash at event `p` may leave any state between the operations acknowledged by `p` and those
//! issued by `p`.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use ballast_api::{BlockCount, Lba, SnapshotId};
use ballast_pool::*;

/// What an entry does: blocks with their tags (0 is a hole).
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Op {
    Nothing,
    Write(u64, Vec<u64>),
    Unmap(u64, u64),
    Snapshot(u64),
    DropSnapshot(u64),
    Rollback(u64),
}

/// Derives a snapshot id from a number.
pub fn snapshot_id(number: u64) -> SnapshotId {
    let mut bytes = [9; 16];
    bytes[..8].copy_from_slice(&number.to_le_bytes());
    SnapshotId::from_bytes(bytes)
}

fn snapshot_number(id: &SnapshotId) -> u64 {
    u64::from_le_bytes(id.as_bytes()[..8].try_into().unwrap())
}

/// The tag of each mapped block.
pub type Map = BTreeMap<u64, u64>;

/// A volume's head and snapshots.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Contents {
    pub head: Map,
    pub snapshots: Vec<(u64, Map)>,
}

impl Op {
    pub fn record(&self, index: u64) -> LogRecord {
        match self {
            Op::Nothing => super::nothing(index),
            Op::Write(lba, tags) => super::write(index, *lba, tags),
            Op::Unmap(lba, count) => super::unmap(index, *lba, *count),
            Op::Snapshot(number) => super::plain(index, LogOp::Snapshot(snapshot_id(*number))),
            Op::DropSnapshot(number) => super::plain(index, LogOp::DropSnapshot(snapshot_id(*number))),
            Op::Rollback(number) => super::plain(index, LogOp::Rollback(snapshot_id(*number))),
        }
    }

    pub fn of(record: &LogRecord) -> Self {
        match &record.op {
            LogOp::None => Op::Nothing,
            LogOp::Unmap { lba, count } => Op::Unmap(lba.0, count.0),
            LogOp::Write { lba, payload, .. } => Op::Write(lba.0, tags(payload)),
            LogOp::Snapshot(id) => Op::Snapshot(snapshot_number(id)),
            LogOp::DropSnapshot(id) => Op::DropSnapshot(snapshot_number(id)),
            LogOp::Rollback(id) => Op::Rollback(snapshot_number(id)),
        }
    }

    pub fn apply(&self, contents: &mut Contents) {
        let Contents { head: map, snapshots } = contents;
        let at = |number: &u64| snapshots.iter().position(|(other, _)| other == number);
        match self {
            Op::Snapshot(number) if at(number).is_none() => snapshots.push((*number, map.clone())),
            Op::Snapshot(_) => {}
            Op::DropSnapshot(number) => snapshots.retain(|(other, _)| other != number),
            Op::Rollback(number) => {
                if let Some(at) = at(number) {
                    snapshots.truncate(at + 1);
                    *map = snapshots[at].1.clone();
                }
            }
            Op::Nothing => {}
            Op::Write(lba, tags) => map.extend(tags.iter().enumerate().map(|(at, tag)| (lba + at as u64, *tag))),
            Op::Unmap(lba, count) => map.retain(|at, _| *at < *lba || *at >= lba + count),
        }
    }
}

/// The tags of these blocks. Panics on a block that no test wrote.
pub fn tags(payload: &[u8]) -> Vec<u64> {
    let tag_of = |bytes: &[u8]| {
        let tag = u64::from_le_bytes(bytes[..8].try_into().unwrap());
        let good = if tag == 0 { bytes.iter().all(|byte| *byte == 0) } else { bytes == super::block(tag) };
        assert!(good, "a block that no test wrote");
        tag
    };
    payload.as_chunks::<4096>().0.iter().map(|block| tag_of(block)).collect()
}

pub type Log = BTreeMap<u64, Op>;

/// The event count at which an operation was acknowledged.
pub type Acked = Arc<AtomicUsize>;

pub fn not_acked() -> Acked {
    Arc::new(AtomicUsize::new(usize::MAX))
}

fn at(acked: &Acked) -> usize {
    acked.load(Ordering::Relaxed)
}

/// A value that a crash may show from event `issued` on, and that is durable from `acked` on.
#[derive(Clone, Debug)]
pub struct Version<T> {
    pub issued: usize,
    pub acked: Acked,
    pub value: T,
}

/// The versions that a crash at `point` may show.
pub fn possible<T>(versions: &[Version<T>], point: usize) -> &[Version<T>] {
    let first = versions.iter().rposition(|v| at(&v.acked) <= point).unwrap_or(0);
    let end = versions.iter().position(|v| v.issued > point).unwrap_or(versions.len());
    &versions[first.min(end)..end]
}

/// A replica between two installs.
#[derive(Clone, Debug)]
pub struct Era {
    pub start: Option<u64>,
    pub base: Contents,
    pub logs: Vec<Version<Rc<Log>>>,
    pub purged: Vec<Version<Option<u64>>>,
    pub applied: Vec<Version<Option<u64>>>,
    /// What was applied, in order; skipped entries as `Nothing`.
    pub history: Vec<(u64, Op)>,
}

impl Era {
    fn new(issued: usize, acked: Acked, start: Option<u64>, base: Contents) -> Self {
        let version = |value| vec![Version { issued, acked: Arc::clone(&acked), value }];
        let logs = vec![Version { issued, acked: Arc::clone(&acked), value: Rc::new(Log::new()) }];
        Self { start, base, logs, purged: version(start), applied: version(start), history: Vec::new() }
    }

    pub fn log(&self) -> Rc<Log> {
        Rc::clone(&self.logs.last().unwrap().value)
    }

    pub fn contents_at(&self, applied: Option<u64>) -> Contents {
        let mut contents = self.base.clone();
        self.history.iter().filter(|(index, _)| Some(*index) <= applied).for_each(|(_, op)| op.apply(&mut contents));
        contents
    }

    /// The snapshots that exist or that the log takes.
    pub fn named(&self) -> Vec<u64> {
        let log = self.log();
        let taken = log.values().filter_map(|op| if let Op::Snapshot(number) = op { Some(*number) } else { None });
        let base = self.contents_at(self.last_applied()).snapshots.into_iter().map(|(number, _)| number);
        base.chain(taken).collect()
    }

    pub fn last_applied(&self) -> Option<u64> {
        self.applied.last().unwrap().value
    }

    pub fn last_purged(&self) -> Option<u64> {
        self.purged.last().unwrap().value
    }
}

/// One incarnation of a replica, from creation to deletion.
#[derive(Clone, Debug)]
pub struct Life {
    pub volume: u8,
    pub number: u64,
    pub created: (usize, Acked),
    pub deleted: Option<(usize, Acked)>,
    pub votes: Vec<Version<u64>>,
    pub eras: Vec<Version<Era>>,
}

impl Life {
    pub fn new(volume: u8, number: u64, issued: usize, head: Map) -> Self {
        let acked = not_acked();
        let base = Contents { head, snapshots: Vec::new() };
        let era = Era::new(issued, Arc::clone(&acked), None, base);
        Self {
            volume,
            number,
            created: (issued, Arc::clone(&acked)),
            deleted: None,
            votes: vec![Version { issued, acked: Arc::clone(&acked), value: 0 }],
            eras: vec![Version { issued, acked, value: era }],
        }
    }

    pub fn era(&mut self) -> &mut Era {
        &mut self.eras.last_mut().unwrap().value
    }

    pub fn install(&mut self, issued: usize, start: u64, base: Contents) -> Acked {
        let acked = not_acked();
        let era = Era::new(issued, Arc::clone(&acked), Some(start), base);
        self.eras.push(Version { issued, acked: Arc::clone(&acked), value: era });
        acked
    }

    pub fn may_live(&self, point: usize) -> bool {
        self.created.0 <= point && self.deleted.as_ref().is_none_or(|(_, acked)| at(acked) > point)
    }

    pub fn must_live(&self, point: usize) -> bool {
        at(&self.created.1) <= point && self.deleted.as_ref().is_none_or(|(issued, _)| *issued > point)
    }

    /// Compares a recovered replica with its possible states, and reapplies the remaining entries.
    pub fn check(&self, point: usize, replica: &Replica, blocks: &[u64]) -> Result<(), String> {
        let fail = |what: String| Err(format!("volume {} life {}: {what}", self.volume, self.number));
        let vote = replica.hard_state().map_or(0, |vote| u64::from_le_bytes(vote[..8].try_into().unwrap()));
        let votes = possible(&self.votes, point);
        if !votes.iter().any(|v| v.value == vote) {
            return fail(format!(
                "vote {vote}, expected one of {:?}",
                votes.iter().map(|v| v.value).collect::<Vec<_>>()
            ));
        }
        let applied = replica.applied().map(|mark| mark.index);
        let state = replica.log_state();
        let eras = possible(&self.eras, point);
        let Some(Version { value: era, .. }) = eras.iter().rev().find(|era| era.value.start <= applied) else {
            return fail(format!("applied {applied:?} is of no possible era"));
        };
        let purged = state.purged.map(|mark| mark.index);
        let purges = possible(&era.purged, point);
        if !purges.iter().any(|v| v.value == purged) {
            return fail(format!(
                "purged {purged:?}, expected {:?}",
                purges.iter().map(|v| v.value).collect::<Vec<_>>()
            ));
        }
        let applies = possible(&era.applied, point);
        let (low, high) = (applies.first().and_then(|v| v.value), applies.last().and_then(|v| v.value));
        if applied < low || applied > high {
            return fail(format!("applied {applied:?}, expected {low:?}..={high:?}"));
        }
        let first = purged.map_or(0, |index| index + 1);
        let records = match super::ready(replica.read_log(first..u64::MAX, usize::MAX)) {
            Ok(records) => records,
            Err(e) => return fail(format!("log: {e}")),
        };
        let log: Log = records.iter().map(|record| (record.mark.index, Op::of(record))).collect();
        let logs = possible(&era.logs, point);
        let expected =
            |v: &Version<Rc<Log>>| v.value.range(first..).map(|(index, op)| (*index, op.clone())).collect::<Log>();
        let all: Vec<Log> = logs.iter().map(expected).collect();
        // A torn batch is cut at its first damaged entry. The cut is recorded, and spares what was durable.
        let is_cut = |nth: usize| {
            let is_recorded =
                matches!(replica.lost_tail(), Some(LostTail::Upto(mark)) if all[nth].contains_key(&mark.index));
            let durable = all[0].iter().take_while(|(index, op)| all[..=nth].iter().all(|v| v.get(index) == Some(op)));
            is_recorded && log.iter().eq(all[nth].iter().take(log.len())) && log.len() >= durable.count()
        };
        if !all.contains(&log) && !(0..all.len()).any(is_cut) {
            return fail(format!("log {log:?}\nexpected one of {all:?}"));
        }
        self.compare(era, replica, applied, blocks)?;
        // Reapply the entries that were applied before the crash.
        if let Some(upto) = high.filter(|high| applied < Some(*high)) {
            let skips: Vec<u64> = self.skips(era);
            if let Err(e) = super::ready(replica.apply(upto, &skips, None)) {
                return fail(format!("apply up to {upto}: {e}"));
            }
            self.compare(era, replica, high, blocks)?;
        }
        Ok(())
    }

    fn skips(&self, era: &Era) -> Vec<u64> {
        let log_op = |index: &u64| era.logs.iter().rev().find_map(|v| v.value.get(index).cloned());
        let skipped = era.history.iter().filter(|(index, op)| *op == Op::Nothing && log_op(index) != Some(Op::Nothing));
        skipped.map(|(index, _)| *index).collect()
    }

    fn compare(&self, era: &Era, replica: &Replica, applied: Option<u64>, blocks: &[u64]) -> Result<(), String> {
        let context = format!("volume {} life {} at applied {applied:?}", self.volume, self.number);
        let contents = era.contents_at(applied);
        let check_block = |what: String, lba: u64, read: Result<BlockData, PoolError>, map: &Map| {
            let data = read.map_err(|e| format!("{context}: {what}, read {lba}: {e}"))?;
            let (got, expected) = (tags(&data.payload)[0], map.get(&lba).copied().unwrap_or(0));
            if got == expected {
                Ok(())
            } else {
                Err(format!("{context}: {what}, block {lba}: {got:x}, expected {expected:x}"))
            }
        };
        for lba in blocks {
            let data = super::ready(replica.read(Lba(*lba), BlockCount(1)));
            check_block(String::from("head"), *lba, data, &contents.head)?;
        }
        let found: Vec<u64> = replica.snapshots().iter().map(|snapshot| snapshot_number(&snapshot.id)).collect();
        let expected: Vec<u64> = contents.snapshots.iter().map(|(number, _)| *number).collect();
        if found != expected {
            return Err(format!("{context}: snapshots {found:?}, expected {expected:?}"));
        }
        for (number, map) in &contents.snapshots {
            let what = format!("snapshot {number}");
            let view = super::ready(replica.open_snapshot(snapshot_id(*number)));
            let view = view.map_err(|e| format!("{context}: {what}: {e}"))?;
            for lba in blocks {
                check_block(what.clone(), *lba, super::ready(view.read(Lba(*lba), BlockCount(1))), map)?;
            }
        }
        Ok(())
    }
}
