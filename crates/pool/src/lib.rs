//! The pool: block storage for replicated logs.
//!
//! A pool owns one or more devices. For each replica it keeps a log of entries and a map of the
//! volume's blocks. A payload is written once, to newly allocated blocks. The log entry points at
//! them first, and the map does once the entry is applied.
//!
//! The pool is independent of Raft. It has its own threads, and its futures run on any executor. Start
//! with [`Pool::create`] and [`Pool::open`]; a [`Replica`] is a handle to one volume's copy.

// The layers, lowest first. Each imports only from those above it in this list.
mod planted;

mod types;

mod error;

mod invariant;

mod format;

mod device;

mod alloc;

mod meta;

mod journal;

mod blockmap;

mod state;

mod engine;

mod replica;

mod background;

mod admin;

mod handle;

mod compat;

pub use admin::inspect::{
    DeviceReport, InspectReport, KindReport, ReplicaReport, SnapshotReport, inspect, inspect_device, inspect_on,
};
pub use admin::wipe::{DeviceLabel, Wiped, label_of, wipe};
pub use background::scrub::{Damage, ScrubResult, ScrubState, ScrubStatus};
pub use device::Device;
pub use device::latency::DiskLatency;
#[cfg(feature = "sim")]
pub use device::sim;
pub use engine::LockStats;
pub use error::PoolError;
pub use format::FORMAT_VERSION;
pub use format::checksum::is_lost_block;
pub use format::integrity::{LostTail, Stamp};
#[cfg(feature = "sim")]
pub use handle::Relocation;
#[cfg(test)]
use handle::testing;
pub use handle::{
    Admission, BlockScan, ChangePage, ChangedRange, DeferredAppend, Exporter, Fragmentation, Installer, MapDigest,
    Pool, Replica, Scanned, SnapshotReadError, SnapshotReader, SnapshotView, rebuild,
};
/// For Ballast's other crates. It carries no compatibility promise.
#[doc(hidden)]
pub mod internal {
    pub use crate::handle::Opener;
    #[cfg(feature = "sim")]
    pub use crate::handle::{BlockKind, StoredBlock};
    pub use crate::replica::leaf_repair::{FilledLeaf, LeafCopy, LeafGap};
}
pub use invariant::Invariant;
#[cfg(feature = "sim")]
pub use planted::PoolBug;
pub use replica::version::BlockVersion;
pub use types::{
    BlockData, DeviceConfig, DeviceStats, ExportChunk, Extents, History, IoBackend, LogMark, LogOp, LogRecord,
    LogState, MAX_HARD_STATE_BYTES, MAX_HEADER_BYTES, MAX_RECORD_BLOCKS, OpenOptions, PoolConfig, PoolStats,
    ReplicaConfig, SideState, SideStats, SnapshotInfo, SpaceLimit, Usage,
};
