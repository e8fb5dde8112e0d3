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

/// How far a restore has got. A [`Sink`] that stores it lets an interrupted restore continue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Checkpoint {
    snapshot: [u8; 16],
    /// Identifies the runs, which determine the order of the frames.
    pub(crate) order: [u8; 16],
    /// The number of live frames that have been written.
    pub(crate) frames: u64,
}

impl Checkpoint {
    /// The length of the stored form.
    pub const LEN: usize = 48;

    pub(crate) fn start(snapshot: &SnapshotInfo, order: [u8; 16]) -> Self {
        let identity = format!("{:?}", (&snapshot.volume_id, &snapshot.snapshot_id, snapshot.size));
        Self { snapshot: digest(identity.as_bytes()), order, frames: 0 }
    }

    /// Whether a restore of this snapshot may keep what the destination holds.
    pub fn is_of(&self, snapshot: &SnapshotInfo) -> bool {
        *self == Self { frames: self.frames, ..Self::start(snapshot, self.order) }
    }

    /// The stored form, which ends with a checksum.
    pub fn to_bytes(&self) -> Vec<u8> {
        let fields = [&self.snapshot[..], &self.order, &self.frames.to_le_bytes()].concat();
        [&fields[..], &digest::<8>(&fields)].concat()
    }

    /// `None` unless the bytes are an intact stored form.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (snapshot, rest) = bytes.split_first_chunk()?;
        let (order, rest) = rest.split_first_chunk()?;
        let checkpoint = Self { snapshot: *snapshot, order: *order, frames: u64::from_le_bytes(*rest.first_chunk()?) };
        (checkpoint.to_bytes() == bytes).then_some(checkpoint)
    }
}

/// The start of a SHA-256 digest.
fn digest<const N: usize>(bytes: &[u8]) -> [u8; N] {
    let digest = ring::digest::digest(&ring::digest::SHA256, bytes);
    std::array::from_fn(|index| digest.as_ref()[index])
}

/// A new volume that a restore fills. It reads as zeroes where nothing is written. Writes may run
/// concurrently, and concurrent writes never overlap.
pub trait Sink: Send + Sync {
    /// Writes at most [`MAX_IO`].
    fn write(&self, offset: u64, data: Bytes) -> impl Future<Output = Result<(), VolumeError>> + Send;

    /// Makes all writes durable. It is called only after a complete restore.
    fn finish(&self) -> impl Future<Output = Result<(), VolumeError>> + Send;

    /// The last checkpoint of an earlier attempt, if the sink has kept that attempt's writes.
    fn checkpoint(&self) -> Option<Checkpoint> {
        None
    }

    /// Makes the completed writes durable, and then stores the checkpoint durably. After `None`, a later
    /// attempt must start from an empty volume. By default, nothing is stored.
    fn save_checkpoint(&self, _checkpoint: Option<Checkpoint>) -> impl Future<Output = Result<(), VolumeError>> + Send {
        async { Ok(()) }
    }
}
