//! The journal: batches of records in a ring on each device.
//!
//! Batch `n` goes to device `n % devices`. It is written together with its payload, and each device
//! that it touches is flushed once. The next batch starts after that, so only the last can be torn.
//!
//! [`Queue`] collects records, [`Journal`] finds space in the rings, [`Writer`] writes a batch, and
//! [`BatchReader`] reads batches back. None of them depends on the state of replicas.

mod queue;
mod reader;
mod ring;
mod writer;

pub(crate) use queue::{BatchItems, Done, Pending, PendingEntries, Queue, entry_bytes, record_bytes};
pub(crate) use reader::{BatchReader, Tail};
pub(crate) use ring::{Journal, MIN_RING_BYTES, Position, Reservation};
pub(crate) use writer::{EncodedBatch, Writer};
