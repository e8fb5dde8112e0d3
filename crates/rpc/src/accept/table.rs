//! Decides which connections may stay, without I/O.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

/// A connection is not evicted before this age, so that a burst cannot push out a client that is
/// about to be served.
pub(super) const GRACE: Duration = Duration::from_millis(100);
/// Bounds the memory that clients without credentials can hold, whatever the connection limit is.
const MAX_UNTRUSTED: usize = 1024;

/// Why a connection is not admitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Admission {
    /// A slot will be free once another connection is evicted.
    Wait,
    /// All connections are trusted.
    Refused,
}

/// The open connections of one listener. `E` evicts a connection when it is dropped.
pub(super) struct Table<E> {
    limit: usize,
    open: usize,
    next_id: u64,
    /// Both are ordered by age, because ids only grow.
    handshaking: BTreeMap<u64, (Instant, E)>,
    anonymous: BTreeMap<u64, (Instant, E)>,
    /// The last connection that was evicted, until it has closed.
    closing: Option<(u64, Instant)>,
}

impl<E> Table<E> {
    pub(super) fn new(limit: usize) -> Self {
        Self { limit, open: 0, next_id: 0, handshaking: BTreeMap::new(), anonymous: BTreeMap::new(), closing: None }
    }

    /// Returns the new connection's id. At the limit, it evicts another connection if one is due.
    pub(super) fn admit(&mut self, now: Instant, evictor: E) -> Result<u64, Admission> {
        let untrusted = self.handshaking.len() + self.anonymous.len();
        assert!(untrusted <= self.open && self.open <= self.limit);
        if self.open < self.limit && untrusted < MAX_UNTRUSTED {
            self.open += 1;
            self.next_id += 1;
            self.handshaking.insert(self.next_id, (now, evictor));
            return Ok(self.next_id);
        }
        if self.closing.is_some_and(|(_, since)| now < since + GRACE) {
            return Err(Admission::Wait);
        }
        self.evict(now);
        Err(if untrusted == 0 { Admission::Refused } else { Admission::Wait })
    }

    /// Evicts the oldest of the larger class, so that a flood of one kind leaves the other alone.
    pub(super) fn evict(&mut self, now: Instant) {
        let class = match self.handshaking.len() >= self.anonymous.len() {
            true => &mut self.handshaking,
            false => &mut self.anonymous,
        };
        if let Some(oldest) = class.first_entry().filter(|oldest| oldest.get().0 + GRACE <= now) {
            self.closing = Some((oldest.remove_entry().0, now));
        }
    }

    pub(super) fn set_anonymous(&mut self, id: u64) {
        self.anonymous.extend(self.handshaking.remove_entry(&id));
    }

    /// Returns the evictor, unless it has been used.
    pub(super) fn set_trusted(&mut self, id: u64) -> Option<E> {
        self.handshaking.remove(&id).or_else(|| self.anonymous.remove(&id)).map(|(_, evictor)| evictor)
    }

    pub(super) fn release(&mut self, id: u64) {
        self.set_trusted(id);
        self.closing.take_if(|(closing, _)| *closing == id);
        self.open -= 1;
    }
}
