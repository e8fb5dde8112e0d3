//! The pool: block storage for replicated logs, where the log entry is the block's home.
//!
//! A pool owns one or more devices. It keeps, for every replica, a log of entries and a map of the volume's blocks, and
//! writes each payload exactly once: to freshly allocated blocks that first the log entry and then, after it is applied,
//! the map points at. See the module docs for the bytes (`format`), the journal, the checkpoints and the rules of reuse.
//!
//! It knows nothing of Raft and owns its threads; its futures run on any executor.
//!
//! Start with [`Pool::create`] and [`Pool::open`]; a [`Replica`] is a handle to one volume's copy.

mod alloc;
mod cache;
mod checkpoint;
mod clone;
mod collect;
mod create;
mod discard;
mod enlarge;
mod error;
mod export;
mod format;
mod grow;
mod grown;
mod inspect;
mod install;
mod io;
mod jobs;
mod journal;
mod leaving;
mod log_size;
mod lost;
mod map;
mod members;
mod mend;
mod meta;
mod overwrite;
mod ownership;
mod pool;
mod prepare;
mod read;
pub mod rebuild;
mod reclaim;
mod recover;
mod replica;
mod resilver;
mod rollback;
#[cfg(feature = "sim")]
mod scale;
mod scrub;
#[cfg(feature = "sim")]
pub mod sim;
mod snapshot;
mod space;
mod state;
mod survey;
#[cfg(test)]
mod testing;
mod threads;
mod types;
mod unique;
mod unlabelled;
mod versions;
mod views;
mod watchdog;
mod wipe;

pub use error::PoolError;
pub use export::Exporter;
pub use inspect::{
    DeviceReport, InspectReport, KindReport, ReplicaReport, SnapshotReport, inspect, inspect_device, inspect_on,
};
pub use install::Installer;
pub use io::Device;
pub use pool::{Admission, Pool};
pub use replica::Replica;
pub use scrub::{Damage, ScrubResult, ScrubState, ScrubStatus};
pub use snapshot::SnapshotView;
pub use types::{
    BlockData, DeviceConfig, DeviceStats, ExportChunk, Extents, History, IoBackend, LogMark, LogOp, LogRecord,
    LogState, MAX_HARD_STATE_BYTES, MAX_HEADER_BYTES, MAX_RECORD_BLOCKS, OpenOptions, PoolConfig, PoolStats,
    ReplicaConfig, SideState, SideStats, SnapshotInfo, SpaceLimit, Usage,
};
pub use wipe::{DeviceLabel, Wiped, label_of, wipe};
