//! The values that callers hand in and get back.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

use ballast_api::{BlockCount, Lba, PoolId, SnapshotId};
use bytes::Bytes;

/// The most blocks one log record may carry.
pub const MAX_RECORD_BLOCKS: usize = 256;
/// The most bytes of header one log record may carry.
pub const MAX_HEADER_BYTES: usize = 64 * 1024;
/// The most bytes of hard state.
pub const MAX_HARD_STATE_BYTES: usize = 64 * 1024;

/// Which blocks of a range are mapped: lengths of runs, mapped and unmapped ones by turns.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Extents {
    /// Whether the first run is a mapped one.
    pub mapped_first: bool,
    /// Blocks of each run.
    pub runs: Vec<u32>,
}

/// What a new pool is made of, or what a pool grows by.
#[derive(Clone, Debug, Default)]
pub struct PoolConfig {
    /// The pool's name, for people; kept in the label.
    pub name: String,
    /// Its devices; the first one also holds the metadata. For a pool that is there their order does not matter.
    pub devices: Vec<DeviceConfig>,
    /// Size of each device's journal; `None`: size/32, at least 32 MiB, at most 256 MiB.
    pub journal_bytes: Option<u64>,
    /// Size of the metadata region, of all devices that have one; `None`: from the pool's size.
    pub meta_bytes: Option<u64>,
    /// How many devices hold the same bytes, at most 3: with 2, the first two devices are a mirror, the next two are
    /// another one, and so on. 0 and 1: none, the pool is striped over all devices. A pool that is there stays what it is.
    pub sides: u8,
}

/// One device of a new pool.
#[derive(Clone, Debug)]
pub struct DeviceConfig {
    /// A block device, or a file.
    pub path: PathBuf,
    /// For files: made sparse with this size when missing.
    pub size: Option<u64>,
}

/// How device I/O is done.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum IoBackend {
    /// io_uring where the kernel allows it, else plain calls.
    #[default]
    Auto,
    /// io_uring, or an error.
    IoUring,
    /// Plain calls on threads.
    Threads,
}

/// What a pool has run out of when it refuses a write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SpaceLimit {
    /// Blocks for data.
    Blocks,
    /// So many percent of them are in use: [`OpenOptions::read_only_percent`].
    Threshold(u8),
    /// Room for maps and log entries.
    Metadata,
    /// Nothing here; this pool, which has another replica of the volume, refuses new writes.
    Elsewhere(PoolId),
}

impl fmt::Display for SpaceLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Blocks => Ok(()),
            Self::Threshold(percent) => {
                write!(f, ", but the pool refuses new writes while more than {percent}% of it is in use")
            }
            Self::Metadata => f.write_str(", but the metadata region is full"),
            Self::Elsewhere(pool) => write!(f, ", but pool {pool}, which has another replica, refuses new writes"),
        }
    }
}

/// Settings of an open pool.
#[derive(Clone, Debug)]
pub struct OpenOptions {
    /// The pool's name in messages.
    pub name: String,
    /// How device I/O is done.
    pub io: IoBackend,
    /// Bytes of map leaves kept in memory that could be read back.
    pub map_memory: u64,
    /// Bytes of payload kept in memory for log readers, per replica.
    pub tail_memory: u64,
    /// Bytes of recently written blocks kept in memory for reads.
    pub cache: u64,
    /// Log records of one replica after which a checkpoint starts.
    pub checkpoint_records: u64,
    /// Blocks written by one replica after which a checkpoint starts (in a small pool 1/16 of it): until then the log
    /// keeps what was overwritten.
    pub checkpoint_blocks: u64,
    /// A checkpoint starts this long after the first change when none came earlier.
    pub checkpoint_after: std::time::Duration,
    /// New writes are refused while more than this part of the pool's blocks is in use ([`crate::Pool::admit_write`]); 100:
    /// never.
    pub read_only_percent: u8,
    /// Space that was free for this long is given back to the file system or device below; `None`: never.
    pub discard_after: Option<std::time::Duration>,
    /// Bytes per second that a scrub reads at most; 0 is no limit.
    pub scrub_rate: u64,
    /// A scrub begins by itself this long after the last one, or up to a quarter earlier; zero: never.
    pub scrub_every: std::time::Duration,
    /// A device operation that takes longer than this faults the pool; zero disables the timeout.
    pub hung_after: std::time::Duration,
    /// No threads: every step runs on the calling thread, in an order that the caller's calls determine.
    pub manual: bool,
    /// Sides of mirrors that are missing are lost for good: the pool goes on without them. Only an administrator can say
    /// that; a side that was out before, and is opened in this way, has forgotten what was acknowledged since.
    pub lost_sides: bool,
    /// The most bytes a second that are copied to a side of a mirror that is behind; 0: as fast as it goes.
    pub resilver_rate: u64,
}

impl Default for OpenOptions {
    fn default() -> Self {
        Self {
            name: String::from("pool"),
            io: IoBackend::Auto,
            map_memory: 64 << 20,
            tail_memory: 4 << 20,
            cache: 64 << 20,
            checkpoint_records: 32768,
            checkpoint_blocks: 131_072,
            checkpoint_after: std::time::Duration::from_secs(30),
            read_only_percent: 85,
            discard_after: Some(std::time::Duration::from_secs(600)),
            scrub_rate: 32 << 20,
            scrub_every: std::time::Duration::from_secs(14 * 24 * 3600),
            hung_after: std::time::Duration::from_secs(30),
            manual: false,
            lost_sides: false,
            resilver_rate: 128 << 20,
        }
    }
}

/// What a replica is created with.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReplicaConfig {
    /// Size of the volume.
    pub blocks: BlockCount,
    /// Kept as it is, for the caller (name, members ...).
    pub user: Bytes,
}

/// A place in the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogMark {
    /// The log index.
    pub index: u64,
    /// Opaque to the pool (the replica keeps term and leader there).
    pub tag: [u8; 16],
}

/// One log entry.
#[derive(Clone, Debug)]
pub struct LogRecord {
    /// Where it stands.
    pub mark: LogMark,
    /// Opaque to the pool, at most [`MAX_HEADER_BYTES`].
    pub header: Bytes,
    /// What applying it does to the map.
    pub op: LogOp,
}

/// What a log entry does to the map.
#[derive(Clone, Debug)]
pub enum LogOp {
    /// Nothing.
    None,
    /// Maps new data.
    Write {
        /// First block.
        lba: Lba,
        /// crc32 (IEEE) of each block.
        crcs: Arc<[u32]>,
        /// The blocks, `crcs.len() * 4096` bytes, at most [`MAX_RECORD_BLOCKS`] blocks.
        payload: Bytes,
    },
    /// Unmaps a range; it reads as zeroes afterwards.
    Unmap {
        /// First block.
        lba: Lba,
        /// How many.
        count: BlockCount,
    },
    /// Takes a snapshot; without effect when there is one with this id.
    Snapshot(SnapshotId),
    /// Drops a snapshot. Clones keep what they need of it.
    DropSnapshot(SnapshotId),
    /// Makes the map what it was in a snapshot, which stays.
    Rollback(SnapshotId),
}

/// The bounds of a replica's log.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LogState {
    /// Everything up to here was purged.
    pub purged: Option<LogMark>,
    /// The last entry, or what was purged when there is none.
    pub last: Option<LogMark>,
    /// The last index that is durable.
    pub durable: Option<u64>,
}

/// Blocks that were read.
#[derive(Clone, Debug)]
pub struct BlockData {
    /// The blocks; unmapped ones are zeroes.
    pub payload: Bytes,
    /// crc32 of each block.
    pub crcs: Vec<u32>,
}

/// A snapshot of a volume.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SnapshotInfo {
    /// Its id.
    pub id: SnapshotId,
    /// The entry that took it.
    pub mark: LogMark,
    /// No block in it was born later (see [`History`]).
    pub birth: u64,
    /// The size that the volume had.
    pub blocks: BlockCount,
    /// How many blocks it shows.
    pub mapped: BlockCount,
}

/// What the blocks of a replica have behind them; the same on all replicas of a volume.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct History {
    /// Births are log indices plus this: in a clone, all that it took over is older.
    pub base: u64,
    /// The oldest first.
    pub snapshots: Vec<SnapshotInfo>,
}

/// A run of blocks of a replica, on its way to another one.
#[derive(Clone, Debug, Default)]
pub struct ExportChunk {
    /// Where it belongs: the number of a snapshot in [`History::snapshots`], or how many there are for the head.
    pub view: u32,
    /// First block.
    pub lba: Lba,
    /// So many blocks are not mapped; then there is nothing else.
    pub holes: u32,
    /// When each block was written.
    pub births: Vec<u64>,
    /// crc32 of each block.
    pub crcs: Vec<u32>,
    /// The blocks.
    pub payload: Bytes,
}

/// Figures of one device.
#[derive(Clone, Debug)]
pub struct DeviceStats {
    /// Its name.
    pub name: String,
    /// Why it is faulted, if it is.
    pub fenced: Option<String>,
    /// Bytes of extent area.
    pub capacity_bytes: u64,
    /// Bytes of extent area prepared for use.
    pub prepared_bytes: u64,
    /// Bytes written, all purposes.
    pub written_bytes: u64,
    /// Flushes.
    pub flushes: u64,
    /// Blocks that could not be read or were damaged; one that is met twice counts twice.
    pub bad_blocks: u64,
    /// When it is a mirror: its sides, in order.
    pub sides: Vec<SideStats>,
}

/// What a replica holds, in blocks.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Usage {
    /// Size of the volume.
    pub logical: u64,
    /// Blocks in its map.
    pub mapped: u64,
    /// Of those: blocks that belong to the volume that this one is a clone of.
    pub inherited: u64,
    /// Blocks that only snapshots hold: overwritten or unmapped since.
    pub snapshots: u64,
    /// Blocks that only its log holds: not applied yet, or overwritten since.
    pub log: u64,
}

impl Usage {
    /// Blocks that are there because of this replica.
    pub fn allocated(&self) -> u64 {
        self.mapped - self.inherited + self.snapshots + self.log
    }
}

/// How a side of a mirror is.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SideState {
    /// It has everything.
    Online,
    /// It failed or is missing, and the pool goes on without it.
    Out {
        /// Why.
        reason: String,
    },
    /// It is being filled from the other sides.
    Resilvering {
        /// Up to which byte of the device it is filled.
        done: u64,
        /// Size of the device.
        total: u64,
        /// Bytes copied a second, lately.
        rate: u64,
    },
}

/// Figures of one side of a mirror.
#[derive(Clone, Debug)]
pub struct SideStats {
    /// Its device's name.
    pub name: String,
    /// How it is.
    pub state: SideState,
    /// Pieces that were found to be damaged or unreadable since the pool was opened.
    pub damaged: u64,
    /// Of them, those that were put back from another side.
    pub repaired: u64,
}

/// Figures of a pool since it was opened.
#[derive(Clone, Debug)]
pub struct PoolStats {
    /// The pool.
    pub id: PoolId,
    /// Bytes for data.
    pub capacity_bytes: u64,
    /// Of them in use.
    pub allocated_bytes: u64,
    /// Of them free.
    pub free_bytes: u64,
    /// Sizes of all volumes together.
    pub logical_bytes: u64,
    /// Of what is in use: mapped by volumes.
    pub mapped_bytes: u64,
    /// Of what is in use: held only by their logs.
    pub log_bytes: u64,
    /// Entries in their logs, which are all in memory.
    pub log_entries: u64,
    /// Of what is in use: held only by their snapshots.
    pub snapshot_bytes: u64,
    /// Of what is in use: the rest. It is being given back, but for what clones need of deleted volumes.
    pub deleted_bytes: u64,
    /// Whether the pool will soon be over its threshold.
    pub is_filling: bool,
    /// Whether new writes are refused because the pool is over its threshold ([`OpenOptions::read_only_percent`]) or short of room
    /// for metadata.
    pub read_only: bool,
    /// Room for maps and log entries, and how much of it is in use. Writes are refused when it is full.
    pub metadata_bytes: u64,
    /// See `metadata_bytes`.
    pub metadata_used_bytes: u64,
    /// Free space that was given back to what is below the pool.
    pub discarded_bytes: u64,
    /// Size of the journal, all devices.
    pub journal_bytes: u64,
    /// Of it in use.
    pub journal_used_bytes: u64,
    /// Payload written.
    pub payload_bytes_written: u64,
    /// Journal headers written.
    pub journal_bytes_written: u64,
    /// Metadata written by checkpoints.
    pub checkpoint_bytes_written: u64,
    /// Zeroes written to prepare sparse files.
    pub prepare_bytes_written: u64,
    /// Labels and superblocks written.
    pub superblock_bytes_written: u64,
    /// Flushes, all devices.
    pub device_flushes: u64,
    /// Damaged blocks that were put back.
    pub mended_blocks: u64,
    /// Journal batches.
    pub batches: u64,
    /// Records in them.
    pub records: u64,
    /// Checkpoints.
    pub checkpoints: u64,
    /// Bytes of map leaves in memory.
    pub map_bytes: u64,
    /// Each device.
    pub devices: Vec<DeviceStats>,
}
