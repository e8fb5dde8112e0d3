//! The limits that a controller reports and enforces.

use std::time::Duration;

/// The largest transfer of an I/O command, in bytes (MDTS).
pub(crate) const MAX_TRANSFER: usize = 1 << 20;
/// The most data in an I/O command's capsule, in bytes. A larger write costs a round trip.
pub(crate) const MAX_IN_CAPSULE: usize = 64 << 10;
/// The largest transfer of any other command, in bytes.
pub(crate) const MAX_ADMIN_TRANSFER: usize = 64 << 10;
/// The most data in any other capsule, in bytes, which the transport fixes.
pub(crate) const MAX_ADMIN_IN_CAPSULE: usize = 8 << 10;
/// The most entries of a submission queue.
pub(crate) const MAX_DEPTH: u16 = 128;
pub(crate) const MAX_IO_QUEUES: u16 = 8;
/// The most Asynchronous Event Requests that may be outstanding.
pub(crate) const MAX_EVENT_REQUESTS: u8 = 4;
/// The most blocks that one device call deallocates: 512 MiB.
pub(crate) const DEALLOCATE_BLOCKS: u32 = 1 << 20;
/// Keep Alive Timeouts are rounded up to a multiple of this (KAS).
pub(crate) const KEEP_ALIVE_STEP: Duration = Duration::from_secs(10);
/// Higher controller ids are reserved.
pub(crate) const MAX_CONTROLLER_ID: u16 = 0xffef;
pub(crate) const MAX_NQN: usize = 223;
