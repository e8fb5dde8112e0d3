//! An address space of 512-byte blocks behind an asynchronous trait.
//!
//! A device acknowledges a write only when it is durable. The target therefore reports no volatile
//! write cache (WCE=0), and initiators need not flush acknowledged writes.

use std::future::Future;
use std::sync::Arc;

use bytes::Bytes;
use thiserror::Error;

use crate::attachments::Attachments;

/// The size in bytes of a logical block, as reported to initiators.
pub const LOGICAL_BLOCK: u64 = 512;

/// The size in bytes of the largest write that is guaranteed to be atomic.
pub const ATOMIC: u64 = 512 * 1024;

/// Size and identity of a device.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Geometry {
    /// Capacity in 512-byte logical blocks.
    pub blocks512: u64,
    /// Unit serial number (the volume's uuid); printable ASCII.
    pub serial: String,
    /// The volume's uuid, for the designators of VPD page 83h.
    pub naa: [u8; 16],
}

/// A run of bytes that is either entirely mapped or entirely unmapped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Extent {
    /// Length in bytes.
    pub len: u64,
    /// Whether space is allocated for the run.
    pub mapped: bool,
}

/// The failure of a device operation.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum DeviceError {
    /// A pool is full; reads, unmaps and deletes still work.
    #[error("no space left in the pool; free space or add devices")]
    NoSpace,
    /// A newer target serves the volume.
    #[error("another target has taken over this volume; reconnect")]
    Fenced,
    /// A transient failure; the initiator may retry.
    #[error("volume unavailable, retry: {0}")]
    Unavailable(String),
    /// Every copy of this block is damaged.
    #[error("no good copy of logical block {lba512} is left; restore it from a snapshot or backup")]
    Corrupt {
        /// The first damaged 512-byte block.
        lba512: u64,
    },
    /// The range extends beyond the capacity.
    #[error("beyond the end of the volume")]
    OutOfRange,
    /// A bug, or an I/O error in a lower layer.
    #[error("internal error: {0}")]
    Internal(String),
}

/// A block device. Offsets and lengths are in bytes. The caller ensures that they are multiples of
/// 512 and within the capacity. Calls run concurrently, and overlapping calls may take effect in
/// any order.
///
/// The caller must poll every started call to completion, even if its command was aborted or its
/// connection lost. Otherwise an operation in flight could overwrite a later, acknowledged one.
pub trait BlockDevice: Send + Sync + 'static {
    /// Size and identity.
    fn geometry(&self) -> Geometry;

    /// Capacity in 512-byte blocks. Called for every command, so override it if `geometry` is costly.
    fn blocks512(&self) -> u64 {
        self.geometry().blocks512
    }

    /// Whether the backing storage has responded yet. Logins are refused until then: reads from an
    /// unresponsive device time out, and Kubernetes would take it for blank and format it.
    fn is_ready(&self) -> bool {
        true
    }

    /// The only CHAP users that may log in. With `None`, the target's configured account applies.
    /// Meaningful once the device [is ready](Self::is_ready).
    fn attachments(&self) -> Option<Arc<Attachments>> {
        None
    }

    /// Whether writes are currently refused.
    fn read_only(&self) -> bool {
        false
    }

    /// Reads `len` bytes.
    fn read(&self, offset: u64, len: u32) -> impl Future<Output = Result<Bytes, DeviceError>> + Send;

    /// Writes `data`, which is durable on return regardless of `fua`. A write of up to [`ATOMIC`]
    /// bytes is atomic, both for readers and across a crash.
    fn write(&self, offset: u64, data: Bytes, fua: bool) -> impl Future<Output = Result<(), DeviceError>> + Send;

    /// Atomically reads a range, passes it to `change`, and overwrites it with the result. If
    /// `change` returns `None`, nothing is written. The write is durable on return.
    fn update(
        &self,
        offset: u64,
        len: u32,
        change: impl FnOnce(&[u8]) -> Option<Bytes> + Send,
    ) -> impl Future<Output = Result<(), DeviceError>> + Send;

    /// The extents of a range, in order from its start. The list may cover only a prefix of the
    /// range, but has at least one extent. Unmapped extents read as zeroes.
    fn extents(&self, offset: u64, len: u64) -> impl Future<Output = Result<Vec<Extent>, DeviceError>> + Send;

    /// Frees a range; it reads as zeroes afterwards. Partial allocation blocks at its ends are zeroed.
    fn unmap(&self, offset: u64, len: u64) -> impl Future<Output = Result<(), DeviceError>> + Send;

    /// Makes a range read as zeroes.
    fn write_zeroes(&self, offset: u64, len: u64) -> impl Future<Output = Result<(), DeviceError>> + Send;

    /// The last state stored by [`Self::save_state`], possibly by an earlier target; empty if there
    /// is none. Waits until the state is available.
    fn load_state(&self) -> impl Future<Output = Result<Bytes, DeviceError>> + Send;

    /// Stores opaque state with the device for the next target that serves it; durable on return.
    /// After [`DeviceError::Unavailable`], either the old or the new state is stored.
    fn save_state(&self, state: Bytes) -> impl Future<Output = Result<(), DeviceError>> + Send;

    /// Returns when all previously acknowledged writes are durable.
    fn flush(&self) -> impl Future<Output = Result<(), DeviceError>> + Send;
}
