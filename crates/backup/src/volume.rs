//! The volumes that backups read and restores write. Offsets and lengths are in bytes, and are
//! multiples of [`BLOCK`].

use std::ops::Range;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The unit of change tracking, in bytes.
pub const BLOCK: u64 = 4096;

/// The largest read or write, in bytes.
pub const MAX_IO: u64 = 1 << 20;

/// An error of a [`Source`] or a [`Sink`].
pub type VolumeError = Box<dyn std::error::Error + Send + Sync>;

/// Identifies the snapshot that a backup holds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotInfo {
    /// The volume's UUID.
    pub volume_id: String,
    /// The volume's name.
    pub volume_name: String,
    /// The snapshot's UUID, which is never reused.
    pub snapshot_id: String,
    /// The snapshot's name.
    pub snapshot_name: String,
    /// When it was taken, in milliseconds since 1970.
    pub taken_ms: u64,
    /// The volume's size at that time.
    pub size: u64,
}

/// A range in which a snapshot differs from its base.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// The range was written.
    Data(Range<u64>),
    /// The range is mapped in the base, and unmapped in the snapshot.
    Hole(Range<u64>),
}

/// One page of changes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Changes {
    /// Sorted and disjoint. A page may be empty.
    pub changes: Vec<Change>,
    /// Where the next page starts. After the last page, this is the snapshot's size.
    pub end: u64,
}

/// A snapshot to back up. Calls may run concurrently.
pub trait Source: Send + Sync {
    /// Describes the snapshot.
    fn info(&self) -> &SnapshotInfo;

    /// Whether the snapshot with this UUID still exists and can be the base of [`Self::changes`].
    fn has_base(&self, base: &str) -> impl Future<Output = Result<bool, VolumeError>> + Send;

    /// Lists the changes since `base` that start at `from` or later. Without a base, it lists all data.
    fn changes(&self, base: Option<&str>, from: u64) -> impl Future<Output = Result<Changes, VolumeError>> + Send;

    /// Reads sorted, disjoint ranges of at most [`MAX_IO`] in all, and returns them concatenated.
    fn read(&self, ranges: &[Range<u64>]) -> impl Future<Output = Result<Bytes, VolumeError>> + Send;
}

/// A new volume that a restore fills. It reads as zeroes where nothing is written. Writes may run
/// concurrently, and concurrent writes never overlap.
pub trait Sink: Send + Sync {
    /// Writes at most [`MAX_IO`].
    fn write(&self, offset: u64, data: Bytes) -> impl Future<Output = Result<(), VolumeError>> + Send;

    /// Makes all writes durable. It is called only after a complete restore.
    fn finish(&self) -> impl Future<Output = Result<(), VolumeError>> + Send;
}
