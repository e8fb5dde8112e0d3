//! Delta rebuild: updates a replica in place with the blocks that were written since its last entry.
//!
//! A rebuild is a series of *passes* over the map: one for each snapshot that the receiver lacks,
//! oldest first, and then one for the live volume. A pass sends the blocks whose birth is later than
//! the receiver's [`Segment`], and lists all unmapped ranges, so trims need no tombstones. Once the
//! receiver has reached a snapshot, a pass visits only the leaves that changed after it, if the
//! source's lists of them are complete.
//!
//! The source keeps taking writes and holds no old blocks for the rebuild. The receiver therefore
//! ends with a mixture of states, none older than the start of the last pass. Replaying the log
//! from there makes it exact, provided that no snapshot or rollback falls into the pass.
//!
//! A clone that has to start empty starts from its origin instead, if the receiver's pool has that snapshot.
//!
//! Checkpoints store the segments together with the map, so any current replica can resume.

mod plan;
mod receive;
mod source;
mod tracking;

use std::ops::Range;

use ballast_api::{BlockCount, SnapshotId, VolumeId};
use bytes::Bytes;

use crate::error::PoolError;
pub use crate::format::changes::Segment;
use crate::types::{History, LogMark};
pub use receive::Receiver;
pub use source::{Pass, Source};

/// A source's description of itself at the start of a pass.
#[derive(Clone, Debug)]
pub struct Offer {
    /// The last applied entry.
    pub applied: LogMark,
    /// The size of the volume.
    pub capacity: BlockCount,
    /// Its snapshots.
    pub history: History,
    /// The blocks of a full copy, snapshots included.
    pub blocks: u64,
    /// The source can tell what changed since this index, or since any later one.
    pub exact_after: u64,
    /// Earlier indices for which it can tell as well.
    pub bookmarks: Vec<u64>,
    /// No later entry has rolled the volume back.
    pub rolled_back: u64,
}

/// The snapshot whose blocks a source shares as a clone. A source that names it need not send those.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SharedOrigin {
    /// The snapshot's volume.
    pub volume: VolumeId,
    /// The snapshot.
    pub snapshot: SnapshotId,
    /// The part of [`Offer::blocks`] that is shared.
    pub blocks: u64,
}

/// What the receiver needs from a pass.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Request {
    /// A position in the offer's snapshots, or their count for the live volume.
    pub view: usize,
    /// The ranges that the receiver already has.
    pub segments: Vec<Segment>,
}

/// The changes in one block range. The pieces of a pass are contiguous.
#[derive(Clone, Debug, Default)]
pub struct Piece {
    /// The range; the last one ends at `u64::MAX`.
    pub range: Range<u64>,
    /// Unmapped ranges, in ascending order.
    pub holes: Vec<Range<u64>>,
    /// The changed blocks, in ascending order.
    pub blocks: Vec<ChangedBlock>,
    /// Their contents.
    pub payload: Bytes,
    /// The piece shows the effect of no later entry.
    pub newest: u64,
    /// Births up to this index may be rounded down.
    pub exact_after: u64,
}

/// A block of a [`Piece`].
#[derive(Clone, Copy, Debug)]
pub struct ChangedBlock {
    /// Its address in the volume.
    pub lba: u64,
    /// See [`History`].
    pub birth: u64,
    /// The crc32 of its contents.
    pub crc: u32,
}

/// Why a pass stopped. Its progress is kept.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RebuildError {
    /// The pool failed, or has no space.
    #[error(transparent)]
    Pool(#[from] PoolError),
    /// The source or the receiver changed; a new pass continues.
    #[error("the replica changed during the rebuild pass")]
    Changed,
    /// The receiver has data of an entry that the source has not applied.
    #[error("the source has not applied entry {0} yet")]
    SourceBehind(u64),
    /// See [`Receiver::begin_in_place`].
    #[error("the replica cannot be rebuilt in place, and has to be emptied first")]
    NotInPlace,
}
