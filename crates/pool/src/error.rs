//! The errors of a pool. Each message names where the error happened and what to do next.

use std::io;

use ballast_api::{SnapshotId, VolumeId};

use crate::types::SpaceLimit;

/// The owner to report for a locked device whose superblock names none.
pub(crate) const UNKNOWN_OWNER: &str = "another process or the kernel (mounted, or part of another device)";

/// An error of a pool.
#[derive(Debug, thiserror::Error)]
pub enum PoolError {
    /// A device operation failed.
    #[error("{device}: {op} failed: {source}. Check the device (kernel log, SMART), then restart the pool")]
    Io {
        /// The device's name.
        device: String,
        /// The operation that failed.
        op: &'static str,
        /// The operating system's error.
        source: io::Error,
    },
    /// The pool is faulted: it stopped itself after a device failed or an invariant was violated, and
    /// writes nothing more.
    #[error("the pool is faulted: {reason}. Fix the cause and restart the pool; its replicas then catch up")]
    Fenced {
        /// The cause of the fault.
        reason: String,
    },
    /// The pool was closed.
    #[error("the pool is closed. Open it again before using it")]
    Closed,
    /// No free space for new blocks.
    #[error("the pool has no space: {needed} blocks needed, {free} free{limit}. Unmap or delete data, or add a device")]
    NoSpace {
        /// Blocks requested.
        needed: u64,
        /// Blocks available to writes.
        free: u64,
        /// The limit that was reached.
        limit: SpaceLimit,
    },
    /// A device holds data that does not belong to this pool.
    #[error(
        "{device} carries data ({found}); it was not changed. To erase it for a pool, run `wipefs -a` on it and zero its first MiB"
    )]
    ForeignDevice {
        /// The device's name.
        device: String,
        /// A description of that data.
        found: String,
    },
    /// Written by another version of the format.
    #[error("{device}: format version {found}, this program reads version {supported}. Use the program that wrote it")]
    WrongVersion {
        /// The device's name.
        device: String,
        /// The version on the device.
        found: u16,
        /// The version that this program supports.
        supported: u16,
    },
    /// Another process has locked the device.
    #[error("{device} is in use by {owner}. Stop that process first; a pool has one owner at a time")]
    Locked {
        /// The device's name.
        device: String,
        /// The owner, as recorded in the device's superblock.
        owner: String,
    },
    /// A device of the pool was not given.
    #[error("pool {pool}: device {index} of {count} is missing. Provide all devices of the pool")]
    DeviceMissing {
        /// The pool's id.
        pool: String,
        /// The device's position in the pool.
        index: u8,
        /// The number of devices in the pool.
        count: u8,
    },
    /// A mirror leg was not given, and the other legs have not recorded it as failed.
    #[error("pool {pool}: leg {side} of mirror {index} is missing. {advice}")]
    SideMissing {
        /// The pool's id.
        pool: String,
        /// The device's position in the pool.
        index: u8,
        /// The leg's position in the mirror.
        side: u8,
        /// The consequence, and what to do.
        advice: &'static str,
    },
    /// The devices cannot be assembled into mirrors.
    #[error("{why}; nothing was changed. Provide all legs of each mirror")]
    WrongSides {
        /// The mismatch.
        why: String,
    },
    /// More devices than a pool can have.
    #[error(
        "a pool has at most {limit} devices, {given} were given; nothing was changed. Create a second pool for the rest"
    )]
    TooManyDevices {
        /// The number of devices given.
        given: usize,
        /// The maximum number of devices.
        limit: usize,
    },
    /// A device has no valid label, or its label does not match the others.
    #[error("{device}: {why}. Check that this is a device of the pool (`ballast pool inspect` shows its label)")]
    BadLabel {
        /// The device's name.
        device: String,
        /// A description of the problem.
        why: String,
    },
    /// A batch in the middle of the journal cannot be read: acknowledged data may be missing.
    #[error(
        "{device}: journal batch {seq} is damaged, but the later batch {later} is intact: acknowledged records are lost. Do not open this pool for writing; rebuild its replicas from their peers"
    )]
    JournalDamaged {
        /// The device's name.
        device: String,
        /// The batch that cannot be read.
        seq: u64,
        /// A later batch that is intact.
        later: u64,
    },
    /// A block does not have the checksum it was written with.
    #[error(
        "{device} block {block}: checksum {got:08x}, expected {expected:08x} (volume {volume}, lba {lba}). Read it from another replica and repair it"
    )]
    Corrupt {
        /// The device's name.
        device: String,
        /// The block on the device.
        block: u64,
        /// The block's address in the volume.
        lba: u64,
        /// The volume.
        volume: VolumeId,
        /// The checksum on record.
        expected: u32,
        /// The checksum of what was read.
        got: u32,
    },
    /// Metadata contradicts itself.
    #[error(
        "metadata of {what} is damaged: {why}. Run `ballast pool inspect`; rebuild the replica or the pool from its peers"
    )]
    BadMetadata {
        /// The damaged object.
        what: String,
        /// A description of the problem.
        why: String,
    },
    /// The metadata store failed.
    #[error("metadata store: {why}. Check device 0 of the pool")]
    Meta {
        /// The store's error.
        why: String,
    },
    /// Metadata of an earlier format version cannot be converted within its region.
    #[error(
        "the pool's metadata needs {needed} bytes in the new format, but only {room} are available; nothing was changed. Start the earlier version, delete snapshots or move replicas away, and then upgrade"
    )]
    TooFullToUpgrade {
        /// Bytes that the converted metadata would take.
        needed: u64,
        /// Bytes available for it.
        room: u64,
    },
    /// A payload from the caller does not match its checksums.
    #[error(
        "payload of lba {lba} does not match its checksum (volume {volume}); it was damaged in transit. Send it again"
    )]
    PayloadMismatch {
        /// The block's address in the volume.
        lba: u64,
        /// The volume.
        volume: VolumeId,
    },
    /// An address outside the volume.
    #[error("blocks {lba}+{count} are outside the volume of {capacity} blocks. Check the request")]
    OutOfRange {
        /// First block.
        lba: u64,
        /// The number of blocks.
        count: u64,
        /// The size of the volume in blocks.
        capacity: u64,
    },
    /// The pool has no replica of this volume.
    #[error("no replica of volume {volume} in this pool. Create it first")]
    UnknownReplica {
        /// The volume.
        volume: VolumeId,
    },
    /// The replica has no such snapshot.
    #[error(
        "volume {volume} has no snapshot {snapshot} in this pool. List its snapshots; a lagging replica receives it later"
    )]
    UnknownSnapshot {
        /// The volume.
        volume: VolumeId,
        /// The snapshot.
        snapshot: SnapshotId,
    },
    /// The replica exists with a different configuration.
    #[error("a replica of volume {volume} exists with another configuration. Delete it first, or use it as it is")]
    ReplicaExists {
        /// The volume.
        volume: VolumeId,
    },
    /// An index that does not continue the log, or is not in it.
    #[error("volume {volume}: log index {got} does not fit, the log {log}. {hint}")]
    LogGap {
        /// The volume.
        volume: VolumeId,
        /// The requested index.
        got: u64,
        /// A description of the log's bounds.
        log: String,
        /// What to do.
        hint: &'static str,
    },
    /// A request is malformed, or is not allowed in the current state.
    #[error("invalid request: {why}")]
    Invalid {
        /// A description of the problem.
        why: String,
    },
}

impl PoolError {
    pub(crate) fn io(device: &str, op: &'static str, source: io::Error) -> Self {
        Self::Io { device: device.to_owned(), op, source }
    }

    pub(crate) fn faulted(reason: impl std::fmt::Display) -> Self {
        Self::Fenced { reason: reason.to_string() }
    }

    pub(crate) fn no_space(needed: u64, free: u64) -> Self {
        Self::NoSpace { needed, free, limit: SpaceLimit::Blocks }
    }

    pub(crate) fn invalid(why: impl Into<String>) -> Self {
        Self::Invalid { why: why.into() }
    }

    pub(crate) fn metadata(what: impl Into<String>, why: impl Into<String>) -> Self {
        Self::BadMetadata { what: what.into(), why: why.into() }
    }
}

/// Turns damaged metadata into `None`, so that background work continues without that value. This at
/// worst leaks space, whereas a pool that faulted here would fault at every start.
pub(crate) fn unless_damaged<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(error @ PoolError::BadMetadata { .. }) => {
            tracing::error!(%error, "the space that this value describes cannot be freed");
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

pub(crate) type Result<T, E = PoolError> = std::result::Result<T, E>;
