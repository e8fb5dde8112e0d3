//! An iSCSI target: RFC 7143 over TCP, and SPC-4 and SBC-3 on top of a [`BlockDevice`].
//!
//! ```text
//! volume/   the target process: serves Raft volumes, with its control service and standby
//! server/   sockets, the sessions of all targets, shutdown
//! iscsi/    PDU codec, login and session state machines; no I/O
//! scsi/     CDB -> command -> device call -> status and sense
//! ```
//! Each layer imports only from those below it. `server`, `iscsi` and `scsi` access a volume only
//! through the trait, which [`ballast_client`] defines and implements.

mod compat;
pub mod iscsi;
pub mod latency;
pub mod memory;
pub mod metrics;
pub mod scsi;
pub mod server;
pub mod volume;

pub use compat::{BlockDevice, DeviceError, Extent, Geometry, attachments, block_device};
pub use memory::MemoryDevice;
pub use server::{ServerConfig, ServerError, SessionInfo, TargetAccess, TargetServer};
