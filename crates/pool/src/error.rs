//! What can go wrong in a pool. Every message says where it happened and what to do next.

use std::io;

use ballast_api::{SnapshotId, VolumeId};

use crate::types::SpaceLimit;

/// Who has a locked device, when nothing else is known.
pub(crate) const SOMEBODY: &str = "another process or the kernel (mounted, or part of another device)";

/// An error of a pool.
#[derive(Debug, thiserror::Error)]
pub enum PoolError {
    /// A device refused an operation.
    #[error("{device}: {op} failed: {source}. Check the device (kernel log, SMART), then restart the pool")]
    Io {
        /// Which device.
        device: String,
        /// What was tried.
        op: &'static str,
        /// What the system said.
        source: io::Error,
    },
    /// The pool is faulted: it stopped itself after a device failed, and writes nothing more.
    #[error("the pool is faulted: {reason}. Repair the device and restart the pool; its replicas then catch up")]
    Fenced {
        /// Why.
        reason: String,
    },
    /// The pool was closed.
    #[error("the pool is closed. Open it again before using it")]
    Closed,
    /// No room for new blocks.
    #[error("the pool has no space: {needed} blocks needed, {free} free{limit}. Unmap or delete data, or add a device")]
    NoSpace {
        /// Blocks asked for.
        needed: u64,
        /// Blocks that may be given to writes.
        free: u64,
        /// What has run out.
        limit: SpaceLimit,
    },
    /// A device carries somebody's data.
    #[error(
        "{device} carries data ({found}); it was not changed. To erase it for a pool, run `wipefs -a` on it and zero its first MiB"
    )]
    ForeignDevice {
        /// Which device.
        device: String,
        /// What was found there.
        found: String,
    },
    /// Written by another version of the format.
    #[error("{device}: format version {found}, this program reads version {supported}. Use the program that wrote it")]
    WrongVersion {
        /// Which device.
        device: String,
        /// The version on the device.
        found: u16,
        /// The version this program knows.
        supported: u16,
    },
    /// Another process has the device.
    #[error("{device} is in use by {owner}. Stop that process first; a pool has one owner at a time")]
    Locked {
        /// Which device.
        device: String,
        /// Who owns it, as far as its superblock tells.
        owner: String,
    },
    /// A device of the pool was not given.
    #[error("pool {pool}: device {index} of {count} is missing. Provide all devices of the pool")]
    DeviceMissing {
        /// The pool's id.
        pool: String,
        /// Which of its devices.
        index: u8,
        /// How many it has.
        count: u8,
    },
    /// A side of a mirror was not given, and the other sides do not have it on record that they can do without it.
    #[error("pool {pool}: leg {side} of mirror {index} is missing. {advice}")]
    SideMissing {
        /// The pool's id.
        pool: String,
        /// Which of its devices.
        index: u8,
        /// Which side of it.
        side: u8,
        /// What that means, and what to do.
        advice: &'static str,
    },
    /// Devices that cannot be put together to mirrors.
    #[error("{why}; nothing was changed. Provide all legs of each mirror")]
    WrongSides {
        /// What does not fit.
        why: String,
    },
    /// More devices than a pool can have.
    #[error(
        "a pool has at most {limit} devices, {given} were given; nothing was changed. Create a second pool for the rest"
    )]
    TooManyDevices {
        /// How many were given.
        given: usize,
        /// How many a pool can have.
        limit: usize,
    },
    /// No good label, or one that does not fit the others.
    #[error("{device}: {why}. Check that this is a device of the pool (`ballast pool inspect` shows its label)")]
    BadLabel {
        /// Which device.
        device: String,
        /// What is wrong.
        why: String,
    },
    /// A batch in the middle of the journal cannot be read: acknowledged data may be missing.
    #[error(
        "{device}: journal batch {seq} is damaged, but the later batch {later} is intact: acknowledged records are lost. Do not open this pool for writing; rebuild its replicas from their peers"
    )]
    JournalDamaged {
        /// Which device.
        device: String,
        /// The batch that cannot be read.
        seq: u64,
        /// A later good batch.
        later: u64,
    },
    /// A block does not have the checksum it was written with.
    #[error(
        "{device} block {block}: checksum {got:08x}, expected {expected:08x} (volume {volume}, lba {lba}). Read it from another replica and repair it"
    )]
    Corrupt {
        /// Which device.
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
        /// Of what.
        what: String,
        /// What is wrong.
        why: String,
    },
    /// The metadata store failed.
    #[error("metadata store: {why}. Check device 0 of the pool")]
    Meta {
        /// What it said.
        why: String,
    },
    /// The metadata of an earlier format version cannot be converted within their region.
    #[error(
        "the pool's metadata needs {needed} bytes in the new format, but only {room} are available; nothing was changed. Start the earlier version, delete snapshots or move replicas away, and then upgrade"
    )]
    TooFullToUpgrade {
        /// Bytes that they would take.
        needed: u64,
        /// Bytes that they may take.
        room: u64,
    },
    /// A payload handed in does not match its checksums.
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
        /// How many.
        count: u64,
        /// Size of the volume.
        capacity: u64,
    },
    /// No replica of this volume here.
    #[error("no replica of volume {volume} in this pool. Create it first")]
    UnknownReplica {
        /// The volume.
        volume: VolumeId,
    },
    /// No such snapshot here.
    #[error(
        "volume {volume} has no snapshot {snapshot} in this pool. List its snapshots; a lagging replica receives it later"
    )]
    UnknownSnapshot {
        /// The volume.
        volume: VolumeId,
        /// The snapshot.
        snapshot: SnapshotId,
    },
    /// The replica exists, made otherwise.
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
        /// The index asked for.
        got: u64,
        /// What the log holds.
        log: String,
        /// What to do.
        hint: &'static str,
    },
    /// A request that cannot be meant.
    #[error("invalid request: {why}")]
    Invalid {
        /// What is wrong with it.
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

/// For work in the background, which goes on without a value of the metadata store that is damaged: `None`. That costs space at worst, and
/// a pool that stopped for it would stop at every start.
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
