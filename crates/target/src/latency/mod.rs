//! Command latency by stage. Each volume has one histogram for each kind of command and each stage.
//!
//! ```text
//! read ----queue----> started ----send----> sent ----replicate----> answered ----answer----> written
//!  '-------------------------------------- total ---------------------------------------------'
//! ```
//! | timestamp | event | clock reads |
//! |---|---|---|
//! | read | the last byte of the command and its data was read from the socket | one per socket read |
//! | started | the session released the command for execution | one per batch of commands |
//! | sent | the client's actor queued the request on the stream to the leader | shared with deadlines |
//! | answered | the actor received the leader's response | shared with deadlines |
//! | written | the socket accepted the last byte of the response | one per socket write |
//!
//! * `queue`: parsing, and waiting for older commands (ORDERED) and for memory. Waiting for solicited
//!   data (R2T) precedes this stage, because it depends on the initiator and the network.
//! * `send`: reservations, the range lock, reading partial blocks, checksums and the actor's channel.
//!   It includes the wait for a leader and all attempts before the last.
//! * `replicate`: the round trip to the leader and the leader's work. For a write, that is replication
//!   and the flushes of a majority. For a read, it is the device read.
//! * `answer`: the return to the session, verifying the checksums of read data, earlier responses in
//!   the send queue, and backpressure from the initiator or the network.
//! * `total`: the sum of the other four.
//!
//! A command that needs several requests (more than 1 MiB, a partial block, COMPARE AND WRITE) uses
//! the timestamps of the request that completed last. A command counts only in `queue` and `total` if
//! it sends no request (INQUIRY, SYNCHRONIZE CACHE) or times out without a leader's response. A
//! command without a SCSI response (aborted, or its session ended) is not recorded.
//!
//! Each command costs three clock reads, which concurrent commands share. It also costs ten atomic
//! additions in the session's task on completion, and two words beside its future. There is no lock
//! or allocation. A `BlockDevice` may report `sent` and `answered` through [`leader_answered`].

mod histogram;
mod wire;

use std::time::Instant;

pub use histogram::{Bucket, Histogram, Snapshot};

pub use crate::compat::latency::*;
use crate::scsi::Command;

/// The class of a command, for latency statistics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// READ.
    Read,
    /// WRITE and its variants that carry data.
    Write,
    /// Everything else: UNMAP, WRITE SAME, VERIFY, EXTENDED COPY, SYNCHRONIZE CACHE, reservations, INQUIRY ...
    Other,
}

impl Kind {
    /// Every kind, in display order.
    pub const ALL: [Self; 3] = [Self::Read, Self::Write, Self::Other];

    /// Classifies a command.
    pub fn of(command: &Command) -> Self {
        match command {
            Command::Read { .. } => Self::Read,
            Command::Write { .. }
            | Command::WriteAtomic { .. }
            | Command::WriteVerify { .. }
            | Command::CompareAndWrite { .. }
            | Command::OrWrite { .. } => Self::Write,
            _ => Self::Other,
        }
    }

    /// The name in reports and metric labels.
    pub fn name(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Write => "write",
            Self::Other => "other",
        }
    }
}

/// An interval of a command's latency, as defined in the [module documentation](self).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    /// read -> started
    Queue,
    /// started -> sent
    Send,
    /// sent -> answered
    Replicate,
    /// answered -> written
    Answer,
    /// read -> written
    Total,
}

impl Stage {
    /// Every stage, in display order.
    pub const ALL: [Self; 5] = [Self::Queue, Self::Send, Self::Replicate, Self::Answer, Self::Total];

    /// The name in reports and metric labels.
    pub fn name(self) -> &'static str {
        match self {
            Self::Queue => "queue",
            Self::Send => "send",
            Self::Replicate => "replicate",
            Self::Answer => "answer",
            Self::Total => "total",
        }
    }
}

/// The timestamps of a command before its response is written.
#[derive(Debug, Clone, Copy)]
pub struct Trace {
    /// The class of the command.
    pub kind: Kind,
    /// When the last byte of the command and its data was read.
    pub read: Instant,
    /// When execution started.
    pub started: Instant,
    /// The last exchange with the leader, if there was one.
    pub exchange: Option<Exchange>,
}

/// The histograms of one volume.
#[derive(Debug, Default)]
pub struct Latency {
    histograms: [[Histogram; Stage::ALL.len()]; Kind::ALL.len()],
}

impl Latency {
    /// Records a command whose response the socket accepted at `written`.
    pub fn record(&self, trace: &Trace, written: Instant) {
        let Trace { kind, read, started, exchange } = *trace;
        let count = |stage: Stage, from: Instant, to: Instant| {
            // Different threads take the timestamps, so they may be slightly out of order.
            self.histograms[kind as usize][stage as usize].record(to.saturating_duration_since(from));
        };
        count(Stage::Queue, read, started);
        if let Some(Exchange { sent, answered }) = exchange {
            count(Stage::Send, started, sent);
            count(Stage::Replicate, sent, answered);
            count(Stage::Answer, answered, written);
        }
        count(Stage::Total, read, written);
    }

    /// Copies one of the histograms.
    pub fn snapshot(&self, kind: Kind, stage: Stage) -> Snapshot {
        self.histograms[kind as usize][stage as usize].snapshot()
    }
}

#[cfg(test)]
mod tests;
