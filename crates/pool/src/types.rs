//! The parameter and result types of the public API.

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

/// The mapped blocks of a range, as the lengths of alternating mapped and unmapped runs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Extents {
    /// Whether the first run is a mapped one.
    pub mapped_first: bool,
    /// The length of each run in blocks.
    pub runs: Vec<u32>,
}

/// The configuration of a new pool, or of an expansion.
#[derive(Clone, Debug, Default)]
pub struct PoolConfig {
    /// The pool's display name, which is stored in the label.
    pub name: String,
    /// The devices. The first one also holds the metadata. For an existing pool, the order does not
    /// matter.
    pub devices: Vec<DeviceConfig>,
    /// Size of each device's journal; `None`: size/32, at least 32 MiB, at most 256 MiB.
    pub journal_bytes: Option<u64>,
    /// Total size of the metadata regions of all devices; `None` derives it from the pool's size.
    pub meta_bytes: Option<u64>,
    /// Legs per mirror, at most 3. With 2, the first two devices form a mirror, the next two
    /// another, and so on. With 0 or 1, the pool is striped over all devices. An existing pool
    /// keeps its layout.
    pub sides: u8,
}

/// One device of a new pool.
#[derive(Clone, Debug)]
pub struct DeviceConfig {
    /// A block device, or a file.
    pub path: PathBuf,
    /// If the file does not exist, it is created as a sparse file of this many bytes.
    pub size: Option<u64>,
}

/// How device I/O is done.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum IoBackend {
    /// io_uring where the kernel allows it, otherwise blocking system calls.
    #[default]
    Auto,
    /// io_uring, or an error.
    IoUring,
    /// Blocking system calls on threads.
    Threads,
}

/// What a pool has run out of when it refuses a write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SpaceLimit {
    /// Blocks for data.
    Blocks,
    /// Usage exceeds this percentage of the data blocks: [`OpenOptions::read_only_percent`].
    Threshold(u8),
    /// Space for maps and log entries.
    Metadata,
    /// The given pool, which has another replica of the volume, refuses new writes.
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
    /// Bytes of memory for cached map leaves that can be reloaded from disk.
    pub map_memory: u64,
    /// Bytes of payload kept in memory for log readers, per replica.
    pub tail_memory: u64,
    /// Bytes of recently written blocks kept in memory for reads.
    pub cache: u64,
    /// Log records of one replica after which a checkpoint starts.
    pub checkpoint_records: u64,
    /// Blocks written by one replica after which a checkpoint starts; in a small pool, 1/16 of the
    /// pool. Until then, the log retains overwritten blocks.
    pub checkpoint_blocks: u64,
    /// A checkpoint starts at most this long after the first change.
    pub checkpoint_after: std::time::Duration,
    /// New writes are refused while more than this percentage of the pool's blocks is in use
    /// ([`crate::Pool::admit_write`]); 100 disables the limit.
    pub read_only_percent: u8,
    /// Space that has been free for this long is discarded; `None` disables discards.
    pub discard_after: Option<std::time::Duration>,
    /// Bytes per second that a scrub reads at most; 0 is no limit.
    pub scrub_rate: u64,
    /// A scrub starts automatically this long after the last one, or up to a quarter earlier; zero
    /// disables scheduled scrubs.
    pub scrub_every: std::time::Duration,
    /// A device operation that takes longer than this faults the pool; zero disables the timeout.
    pub hung_after: std::time::Duration,
    /// No threads: every step runs on the calling thread, in an order that the caller's calls determine.
    pub manual: bool,
    /// Opens the pool without missing mirror legs, and abandons them permanently. Only an
    /// administrator may decide this: if the remaining leg was out before, it lacks the writes that
    /// were acknowledged since.
    pub lost_sides: bool,
    /// The most bytes per second that a resilver copies; 0 is no limit.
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
    /// Opaque data that is stored for the caller, such as the volume's name and members.
    pub user: Bytes,
}

/// A position in the log.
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
    /// The entry's position in the log.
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
        /// The number of blocks.
        count: BlockCount,
    },
    /// Takes a snapshot, unless one with this id exists.
    Snapshot(SnapshotId),
    /// Drops a snapshot. Clones keep what they need of it.
    DropSnapshot(SnapshotId),
    /// Rolls the map back to a snapshot, which is kept.
    Rollback(SnapshotId),
}

/// The bounds of a replica's log.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LogState {
    /// The last purged entry.
    pub purged: Option<LogMark>,
    /// The last entry, or the last purged one if the log is empty.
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
    /// The volume's size at the time.
    pub blocks: BlockCount,
    /// The number of mapped blocks.
    pub mapped: BlockCount,
}

/// A replica's snapshots and birth offset, which are the same on all replicas of a volume.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct History {
    /// A birth is a log index plus this offset. In a clone, all inherited blocks are older.
    pub base: u64,
    /// The snapshots, oldest first.
    pub snapshots: Vec<SnapshotInfo>,
}

/// A run of blocks that one replica sends to another.
#[derive(Clone, Debug, Default)]
pub struct ExportChunk {
    /// The index of its snapshot in [`History::snapshots`], or the number of snapshots for the
    /// head.
    pub view: u32,
    /// First block.
    pub lba: Lba,
    /// The length of an unmapped run. If it is not 0, the chunk has no blocks.
    pub holes: u32,
    /// The birth of each block.
    pub births: Vec<u64>,
    /// crc32 of each block.
    pub crcs: Vec<u32>,
    /// The blocks.
    pub payload: Bytes,
}

/// Statistics of one device.
#[derive(Clone, Debug)]
pub struct DeviceStats {
    /// Its name.
    pub name: String,
    /// Why it is faulted, if it is.
    pub fenced: Option<String>,
    /// Bytes of extent area.
    pub capacity_bytes: u64,
    /// Preallocated bytes of the extent area.
    pub prepared_bytes: u64,
    /// Bytes written, all purposes.
    pub written_bytes: u64,
    /// Flushes issued.
    pub flushes: u64,
    /// Unreadable or corrupt blocks. A block counts each time it is found.
    pub bad_blocks: u64,
    /// The legs in order, if the device is a mirror.
    pub sides: Vec<SideStats>,
}

/// What a replica holds, in blocks.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Usage {
    /// Size of the volume.
    pub logical: u64,
    /// Blocks in its map.
    pub mapped: u64,
    /// Mapped blocks that belong to the origin of a clone.
    pub inherited: u64,
    /// Blocks that only snapshots hold: overwritten or unmapped since.
    pub snapshots: u64,
    /// Blocks that only its log holds: not applied yet, or overwritten since.
    pub log: u64,
}

impl Usage {
    /// Blocks that are allocated on behalf of this replica.
    pub fn allocated(&self) -> u64 {
        self.mapped - self.inherited + self.snapshots + self.log
    }
}

/// The state of a mirror leg.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SideState {
    /// The leg has all data.
    Online,
    /// The leg has failed or is missing, and the pool continues without it.
    Out {
        /// The error that took the leg out.
        reason: String,
    },
    /// The leg is being copied from the other legs.
    Resilvering {
        /// The byte offset that the copy has reached.
        done: u64,
        /// The size of the device in bytes.
        total: u64,
        /// The recent copy rate in bytes per second.
        rate: u64,
    },
}

/// Statistics of one mirror leg.
#[derive(Clone, Debug)]
pub struct SideStats {
    /// Its device's name.
    pub name: String,
    /// Its current state.
    pub state: SideState,
    /// Ranges that were found corrupt or unreadable since the pool was opened.
    pub damaged: u64,
    /// Damaged ranges that were repaired from another leg.
    pub repaired: u64,
}

/// Statistics of a pool. Counters start when it is opened.
#[derive(Clone, Debug)]
pub struct PoolStats {
    /// The pool's id.
    pub id: PoolId,
    /// Bytes available for data.
    pub capacity_bytes: u64,
    /// Data bytes in use.
    pub allocated_bytes: u64,
    /// Data bytes that are free.
    pub free_bytes: u64,
    /// The total size of all volumes.
    pub logical_bytes: u64,
    /// Allocated bytes that volumes map.
    pub mapped_bytes: u64,
    /// Allocated bytes that only logs hold.
    pub log_bytes: u64,
    /// Entries in all logs, which are kept in memory.
    pub log_entries: u64,
    /// Allocated bytes that only snapshots hold.
    pub snapshot_bytes: u64,
    /// The remaining allocated bytes. They are being freed, except for blocks of deleted volumes
    /// that clones still need.
    pub deleted_bytes: u64,
    /// Whether the pool will soon be over its threshold.
    pub is_filling: bool,
    /// Whether new writes are refused because the pool is over its threshold
    /// ([`OpenOptions::read_only_percent`]), out of blocks or low on metadata space.
    pub read_only: bool,
    /// Space for maps and log entries. Writes are refused when it is full.
    pub metadata_bytes: u64,
    /// Metadata bytes in use.
    pub metadata_used_bytes: u64,
    /// Free bytes that were discarded.
    pub discarded_bytes: u64,
    /// Size of the journal, all devices.
    pub journal_bytes: u64,
    /// Journal bytes in use.
    pub journal_used_bytes: u64,
    /// Payload written.
    pub payload_bytes_written: u64,
    /// Journal headers written.
    pub journal_bytes_written: u64,
    /// Metadata written by checkpoints.
    pub checkpoint_bytes_written: u64,
    /// Zeroes written to preallocate sparse files.
    pub prepare_bytes_written: u64,
    /// Labels and superblocks written.
    pub superblock_bytes_written: u64,
    /// Flushes, all devices.
    pub device_flushes: u64,
    /// Damaged blocks that were repaired.
    pub mended_blocks: u64,
    /// Journal batches.
    pub batches: u64,
    /// Journal records.
    pub records: u64,
    /// Checkpoints.
    pub checkpoints: u64,
    /// Bytes of map leaves in memory.
    pub map_bytes: u64,
    /// Each device.
    pub devices: Vec<DeviceStats>,
}
