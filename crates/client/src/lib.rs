//! The client of a volume's Raft group, presented as a [`BlockDevice`]. The iSCSI target serves it,
//! and restores write through it.
//!
//! ```text
//! RaftVolume (volume.rs)   bytes to blocks, checksums, read-modify-write under a range lock
//! Driver (driver.rs)       the stream and the timers
//! Core (core.rs)           the leader, the epoch and the pending operations; no I/O
//!      | one stream
//! leader replica
//! ```
//!
//! An election delays I/O but does not fail it. Unacknowledged operations are resent to the new
//! leader under a new epoch, so a delayed copy of an operation cannot overwrite a newer write.
//!
//! Callers compile this crate's futures into their own code. Small functions on the I/O path are
//! therefore marked `#[inline]`.

mod attachments;
mod block_device;
mod core;
mod detour;
mod driver;
mod locks;
mod saved;
mod status;
mod stream;
mod trace;
mod volume;

pub use attachments::{Attachments, AttachmentsError};
pub use block_device::{ATOMIC, BlockDevice, DeviceError, Extent, Geometry, LOGICAL_BLOCK};
pub use status::{VolumeState, VolumeStats};
pub use trace::{Exchange, leader_answered, traced};
pub use volume::{AttachmentsGuard, RaftVolume, VolumeOptions};
