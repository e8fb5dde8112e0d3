//! A target that serves a [`BlockDevice`] over iSCSI (RFC 7143, SPC-4 and SBC-3) or NVMe/TCP.
//!
//! ```text
//! volume/   the target process: serves Raft volumes, with its control service and standby
//! server/   sockets, the sessions of all targets, shutdown
//! hosts/    the records of attachments, and the rules that shut out outdated ones
//! nvme/     queue, authentication and controller state machines, and I/O commands
//! iscsi/    PDU codec, login and session state machines; no I/O
//! scsi/     CDB -> command -> device call -> status and sense
//! ```
//! Each layer imports only from those below it. All but `volume` access a volume only
//! through the trait, which [`ballast_client`] defines and implements.

mod compat;
mod hosts;
pub mod iscsi;
pub mod latency;
pub mod memory;
pub mod metrics;
mod nvme;
pub mod scsi;
pub mod server;
pub mod volume;

pub use compat::{BlockDevice, DeviceError, Extent, Geometry, attachments, block_device};
pub use memory::MemoryDevice;
pub use server::{ServerConfig, ServerError, SessionInfo, TargetAccess, TargetServer};

/// What the control plane of local mode needs. It carries no compatibility promise.
#[doc(hidden)]
pub mod internal {
    pub use crate::hosts::{HostRecords, RecordedHost};
}
