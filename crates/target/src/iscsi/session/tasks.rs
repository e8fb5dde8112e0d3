//! A session's task table, keyed by initiator task tag.

use std::collections::HashMap;
use std::collections::VecDeque;
use std::hash::{BuildHasherDefault, Hasher};
use std::time::Instant;

use bytes::{Bytes, BytesMut};

use crate::scsi::{Command, Sense};

/// Multiplicative hash for tags, which are usually counters. The table holds only the command
/// window plus the immediate commands, so deliberate collisions cost little.
#[derive(Default)]
pub(super) struct TagHasher(u64);

impl Hasher for TagHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        for b in bytes {
            self.write_u32(u32::from(*b));
        }
    }

    fn write_u32(&mut self, tag: u32) {
        self.0 = (self.0 ^ u64::from(tag)).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29);
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    /// Waiting for Data-Out.
    Collecting,
    /// Waiting to start.
    Ready,
    /// The device call is in flight.
    Running,
    /// Aborted, but the device call is still in flight.
    Aborted,
}

/// One command in progress.
#[derive(Debug)]
pub(super) struct Task {
    pub(super) command: Command,
    pub(super) lun: u64,
    /// Expected data transfer length; 0 when neither R nor W is set.
    pub(super) expected: u32,
    pub(super) read: bool,
    pub(super) write: bool,
    pub(super) immediate: bool,
    /// ORDERED task attribute.
    pub(super) ordered: bool,
    /// Order of arrival.
    arrival: u64,
    pub(super) data: Bytes,
    /// Present only while Data-Out is outstanding.
    pub(super) pending_write: Option<Box<PendingWrite>>,
    /// R2Ts sent, for ExpDataSN.
    pub(super) r2ts_sent: u32,
    /// Bytes granted from the session's memory limit.
    grant: usize,
    state: State,
    /// When the last of the task's data was received.
    received_at: Option<Instant>,
}

/// A write whose Data-Out is still arriving.
#[derive(Debug)]
pub(super) struct PendingWrite {
    pub(super) buf: BytesMut,
    /// Bytes of Data-Out that the command needs.
    pub(super) wanted: u32,
    /// The next DataSN, while unsolicited Data-Out is still expected.
    pub(super) unsolicited: Option<u32>,
    /// Unsolicited bytes received, including any beyond `wanted`.
    pub(super) unsolicited_len: u32,
    /// Outstanding R2Ts, oldest first.
    pub(super) outstanding: VecDeque<R2t>,
    /// Offset of the next R2T.
    pub(super) next_offset: u32,
    /// The error to report once the remaining data has been received and discarded.
    pub(super) failure: Option<Sense>,
    pub(super) has_grant: bool,
}

/// An outstanding R2T.
#[derive(Debug)]
pub(super) struct R2t {
    pub(super) ttt: u32,
    pub(super) offset: u32,
    pub(super) length: u32,
    pub(super) received: u32,
    pub(super) data_sn: u32,
}

impl Task {
    pub(super) fn new(command: Command, lun: u64, immediate: bool) -> Self {
        Self {
            command,
            lun,
            expected: 0,
            read: false,
            write: false,
            immediate,
            ordered: false,
            arrival: 0,
            data: Bytes::new(),
            pending_write: None,
            r2ts_sent: 0,
            grant: 0,
            state: State::Collecting,
            received_at: None,
        }
    }

    pub(super) fn set_ready(&mut self, data: Bytes, now: Instant) {
        self.pending_write = None;
        self.data = data;
        self.state = State::Ready;
        self.received_at = Some(now);
    }

    pub(super) fn start(&mut self) {
        self.state = State::Running;
    }

    pub(super) fn received_at(&self) -> Option<Instant> {
        self.received_at
    }

    pub(super) fn is_aborted(&self) -> bool {
        self.state == State::Aborted
    }

    pub(super) fn is_in_flight(&self) -> bool {
        matches!(self.state, State::Running | State::Aborted)
    }

    /// Marks a running task as aborted. Returns true if its device call is in flight, in which case
    /// the task must stay in the table.
    pub(super) fn mark_aborted(&mut self) -> bool {
        if self.is_in_flight() {
            self.state = State::Aborted;
            return true;
        }
        false
    }

    /// Total Data-Out length of a write that is still receiving data; otherwise 0.
    pub(super) fn wanted(&self) -> usize {
        self.pending_write.as_ref().map_or(0, |c| c.wanted as usize)
    }

    /// Reserves memory for all of the task's data and returns its size in bytes.
    pub(super) fn grant_wanted(&mut self) -> usize {
        self.grant = self.wanted();
        if let Some(c) = self.pending_write.as_deref_mut() {
            c.has_grant = true;
            c.buf.reserve(c.wanted as usize - c.buf.len());
        }
        self.grant
    }

    pub(super) fn grant(&self) -> usize {
        self.grant
    }
}

/// The task table.
#[derive(Default)]
pub(super) struct Tasks {
    map: HashMap<u32, Task, BuildHasherDefault<TagHasher>>,
    immediate: usize,
    ordered: usize,
    arrivals: u64,
}

impl Tasks {
    pub(super) fn insert(&mut self, itt: u32, mut task: Task) {
        self.immediate += usize::from(task.immediate);
        self.ordered += usize::from(task.ordered);
        self.arrivals += 1;
        task.arrival = self.arrivals;
        self.map.insert(itt, task);
    }

    pub(super) fn remove(&mut self, itt: u32) -> Option<Task> {
        let task = self.map.remove(&itt)?;
        self.immediate -= usize::from(task.immediate);
        self.ordered -= usize::from(task.ordered);
        Some(task)
    }

    pub(super) fn get_mut(&mut self, itt: u32) -> Option<&mut Task> {
        self.map.get_mut(&itt)
    }

    pub(super) fn contains(&self, itt: u32) -> bool {
        self.map.contains_key(&itt)
    }

    pub(super) fn len(&self) -> usize {
        self.map.len()
    }

    pub(super) fn immediate(&self) -> usize {
        self.immediate
    }

    /// Number of tasks that occupy a slot in the command window.
    pub(super) fn windowed(&self) -> u32 {
        (self.map.len() - self.immediate) as u32
    }

    /// Applies task attributes (SAM-5 section 8.6): an ORDERED task starts only when it is the
    /// oldest, and no task starts before an older ORDERED task has ended.
    pub(super) fn may_start(&self, itt: u32) -> bool {
        if self.ordered == 0 {
            return true;
        }
        let Some(task) = self.map.get(&itt) else { return false };
        !self.map.values().any(|t| t.arrival < task.arrival && (task.ordered || t.ordered))
    }

    /// Whether `itt` is the oldest task.
    pub(super) fn is_oldest(&self, itt: u32) -> bool {
        self.map.get(&itt).is_some_and(|task| !self.map.values().any(|other| other.arrival < task.arrival))
    }

    pub(super) fn tags(&self, mut which: impl FnMut(&Task) -> bool) -> Vec<u32> {
        self.map.iter().filter(|(_, t)| which(t)).map(|(itt, _)| *itt).collect()
    }
}
