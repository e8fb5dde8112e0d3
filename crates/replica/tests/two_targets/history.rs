//! Records the calls to the targets of one volume, with their begin and end times.
//!
//! Timestamps come from one counter: if `a.end < b.begin`, then `a` completed before `b` started.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use ballast_api::BLOCK_SIZE;
use bytes::Bytes;

use crate::support::block;

pub type Timestamp = u64;
/// The value of a register. Values come from one counter, so none is written twice. 0 means never
/// written.
pub type Value = u64;

/// A location that holds one value: a block, or the saved target state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Register {
    Block(u64),
    State,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Call {
    Write(Value),
    /// The value that was returned. Failed reads prove nothing and are not recorded.
    Read(Value),
}

#[derive(Clone, Copy, Debug)]
pub struct Event {
    /// Number of the target.
    pub target: usize,
    pub register: Register,
    pub call: Call,
    pub begin: Timestamp,
    /// `None` after an error or without a response; the call may or may not have taken effect.
    pub end: Option<Timestamp>,
}

/// The epochs during which one target owned the volume, as that target observed them.
#[derive(Clone, Copy, Debug, Default)]
pub struct Ownership {
    /// The first and last epochs that the target has held; 0 if none.
    pub first: u64,
    pub last: u64,
}

#[derive(Default)]
pub struct History {
    clock: AtomicU64,
    values: AtomicU64,
    events: Mutex<Vec<Event>>,
    owners: Mutex<Vec<Ownership>>,
    /// Responses that are invalid in any history.
    violations: Mutex<Vec<String>>,
}

impl History {
    pub fn now(&self) -> Timestamp {
        self.clock.fetch_add(1, Ordering::SeqCst) + 1
    }

    pub fn new_value(&self) -> Value {
        self.values.fetch_add(1, Ordering::Relaxed) + 1
    }

    pub fn new_target(&self) -> usize {
        let mut owners = self.owners.lock().unwrap();
        owners.push(Ownership::default());
        owners.len() - 1
    }

    /// Returns the event's number.
    pub fn note(&self, event: Event) -> usize {
        let mut events = self.events.lock().unwrap();
        events.push(event);
        events.len() - 1
    }

    /// Completes a write. It is recorded before it is issued, because a read may return its value
    /// before it is acknowledged.
    pub fn note_end(&self, event: usize, end: Timestamp) {
        self.events.lock().unwrap()[event].end = Some(end);
    }

    pub fn note_epoch(&self, target: usize, epoch: u64) {
        let owner = &mut self.owners.lock().unwrap()[target];
        if epoch > 0 {
            owner.first = if owner.first == 0 { epoch } else { owner.first };
            owner.last = epoch;
        }
    }

    pub fn note_violation(&self, violation: String) {
        self.violations.lock().unwrap().push(violation);
    }

    pub fn recorded(&self) -> (Vec<Event>, Vec<Ownership>, Vec<String>) {
        let (events, owners) = (self.events.lock().unwrap().clone(), self.owners.lock().unwrap().clone());
        (events, owners, self.violations.lock().unwrap().clone())
    }
}

/// A block that encodes its address, its value and its writer.
pub fn contents(lba: u64, value: Value, target: usize) -> Bytes {
    let mut data = block(lba, value).to_vec();
    for (word, at) in [lba, value, target as u64].into_iter().zip([0, 8, 16]) {
        data[at..at + 8].copy_from_slice(&word.to_le_bytes());
    }
    data.into()
}

/// Decodes a block's value. Fails if the block is torn or belongs to another address.
pub fn value_of(lba: u64, data: &[u8]) -> Result<Value, String> {
    let word = |at: usize| u64::from_le_bytes(data[at..at + 8].try_into().unwrap());
    let (value, target) = (word(8), word(16));
    if data.iter().all(|byte| *byte == 0) {
        Ok(0)
    } else if data.len() == BLOCK_SIZE && contents(lba, value, target as usize) == data {
        Ok(value)
    } else {
        Err(format!("block {lba} is torn or misplaced: it names block {}, value {value}, target {target}", word(0)))
    }
}

/// Encodes a value as target state, whose length varies with the value.
pub fn state(value: Value) -> Bytes {
    value.to_le_bytes().repeat(1 + (value as usize % 7) * 40).into()
}

pub fn value_of_state(data: &Bytes) -> Result<Value, String> {
    let Some(first) = data.first_chunk() else { return Ok(0) };
    let value = u64::from_le_bytes(*first);
    if *data == state(value) { Ok(value) } else { Err(format!("the saved state is torn: {data:?}")) }
}
