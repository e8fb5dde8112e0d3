//! SCSI (SAM-5, SPC-4, SBC-3): CDB -> [`Command`] -> device action -> [`Completion`].
//!
//! * [`opcodes`]: the command table, which decodes CDBs and backs REPORT SUPPORTED OPERATION CODES.
//! * [`nexus`]: admission checks for the LUN, unit attentions, limits and write protection.
//! * [`reservations`]: persistent reservations, stored on the device, and RESERVE/RELEASE.
//! * [`mod@execute`]: runs an admitted command on a [`crate::BlockDevice`]; the only asynchronous part.
//! * The other modules build parameter data as pure functions of identity and geometry.
//!
//! There is one logical unit, LUN 0. It is thin provisioned, has 512-byte logical and 4 KiB
//! physical blocks, and has no volatile cache.

pub mod command;
pub mod execute;
pub mod nexus;
pub mod opcodes;
pub mod port;
pub mod reservations;
pub mod sense;

mod capacity;
mod copy;
mod cost;
mod inquiry;
mod log;
mod mode;
mod report;
mod unit;
mod unmap;
mod vpd;

pub use command::Command;
pub(crate) use cost::io_bytes;
pub use execute::execute;
pub use nexus::{Attention, Nexus};
pub use port::InitiatorPort;
pub use sense::Sense;
pub use unit::{LogicalUnit, UnitState};

use bytes::Bytes;

/// SCSI status (SAM-5 section 5.3.1).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Status {
    /// GOOD.
    Good = 0x00,
    /// CHECK CONDITION; the sense data has the details.
    CheckCondition = 0x02,
    /// BUSY; the initiator retries.
    Busy = 0x08,
    /// RESERVATION CONFLICT.
    ReservationConflict = 0x18,
    /// TASK SET FULL; the initiator retries with fewer commands.
    TaskSetFull = 0x28,
    /// TASK ABORTED by another initiator. The command had no effect, and the initiator retries it.
    TaskAborted = 0x40,
}

/// The result of a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Completion {
    /// Status byte.
    pub status: Status,
    /// Sense data, with CHECK CONDITION.
    pub sense: Option<Sense>,
    /// Data for the initiator; empty unless GOOD.
    pub data: Bytes,
    /// Another target has taken over the device. The session ends without a response, because any
    /// response could fail a file system. The initiator reconnects to the new target and retries.
    pub fenced: bool,
    /// The tasks of these initiator ports must end before the response is sent (PREEMPT AND ABORT).
    pub abort: Vec<InitiatorPort>,
}

impl Completion {
    /// GOOD without data.
    pub fn good() -> Self {
        Self { status: Status::Good, sense: None, data: Bytes::new(), fenced: false, abort: Vec::new() }
    }

    /// GOOD with data.
    pub fn data(data: Bytes) -> Self {
        Self { data, ..Self::good() }
    }

    /// GOOD with parameter data, truncated to the allocation length (SPC-4 section 4.2.5.6).
    pub fn parameters(mut data: Vec<u8>, allocation: u32) -> Self {
        data.truncate(allocation as usize);
        Self::data(Bytes::from(data))
    }

    /// CHECK CONDITION.
    pub fn check(sense: Sense) -> Self {
        Self { status: Status::CheckCondition, sense: Some(sense), ..Self::good() }
    }

    /// TASK ABORTED.
    pub fn aborted() -> Self {
        Self { status: Status::TaskAborted, ..Self::good() }
    }

    /// BUSY.
    pub fn busy() -> Self {
        Self { status: Status::Busy, ..Self::good() }
    }
}

#[cfg(test)]
mod tests;
