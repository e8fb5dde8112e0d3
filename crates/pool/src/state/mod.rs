//! The in-memory state of a pool. It does no I/O.
//!
//! [`State`] is a set of components that each own their data. This layer holds the transitions that
//! span several of them, such as an append or the start of a checkpoint. Those must be atomic, so the
//! engine keeps the whole state behind one mutex and holds it for microseconds.
//!
//! Other layers get shared references to the components, and change them only through the transitions.
//! The components assert their invariants as they change (see [`crate::invariant`]).

// Components.
mod checkpoints;
mod health;
mod publication;
mod replica;
mod replicas;
mod stamps;
mod summary;

// Transitions.
mod admission;
mod apply;
mod batch;
mod damaged_leaves;
mod freeze;
mod gc;
mod install;
mod lifecycle;
mod log;
mod paging;
mod rebuild;
mod recovery;
mod relocation;
#[cfg(feature = "sim")]
mod simulation;
mod slots;
mod space;

pub(crate) use batch::NextBatch;
pub(crate) use damaged_leaves::Head;
pub(crate) use freeze::Frozen;
pub(crate) use health::Fault;
pub(crate) use paging::Lookup;
pub(crate) use rebuild::PassId;
pub(crate) use recovery::{AppliedRecord, DamagedTails};
pub(crate) use relocation::Move;
pub(crate) use replica::{Applied, Entry, Kind, LeafChange, ReplicaState};
pub(crate) use summary::{Published, Summary};

use crate::alloc::{Allocator, Bitmap, Threshold};
use crate::blockmap::LeafCache;
use crate::error::Result;
use crate::format::root::Root;
use crate::journal::{Journal, Queue};
use crate::meta::{Budget, MetaUsage};
use crate::types::OpenOptions;
use checkpoints::Checkpoints;
use health::Health;
use replicas::Replicas;
use stamps::Stamps;

pub(crate) struct State {
    health: Health,
    replicas: Replicas,
    alloc: Allocator,
    budget: Budget,
    queue: Queue,
    journal: Journal,
    leaves: LeafCache,
    checkpoints: Checkpoints,
    stamps: Stamps,
    /// The last batch has acknowledged records, and no later one proves that it was flushed.
    is_unsealed: bool,
    /// Selects the device for the next relocation.
    copy_device: usize,
    threshold: Threshold,
    options: OpenOptions,
}

impl State {
    /// The state at a checkpoint, without its replicas.
    pub(crate) fn new(options: &OpenOptions, root: &Root, bitmap: Bitmap, journal: Journal, room: MetaUsage) -> Self {
        Self {
            health: Health::default(),
            replicas: Replicas::new(root.next_slot),
            alloc: Allocator::new(bitmap),
            budget: Budget::new(room),
            queue: Queue::default(),
            journal,
            leaves: LeafCache::new(options.map_memory),
            checkpoints: Checkpoints::new(root.checkpoint, (!options.manual).then_some(options.checkpoint_after)),
            stamps: Stamps::new(),
            is_unsealed: false,
            copy_device: 0,
            threshold: Threshold::new(options.name.clone(), options.read_only_percent),
            options: options.clone(),
        }
    }

    pub(crate) fn health(&self) -> &Health {
        &self.health
    }

    pub(crate) fn replicas(&self) -> &Replicas {
        &self.replicas
    }

    pub(crate) fn alloc(&self) -> &Allocator {
        &self.alloc
    }

    pub(crate) fn bitmap(&self) -> &Bitmap {
        &self.alloc.bitmap
    }

    pub(crate) fn budget(&self) -> &Budget {
        &self.budget
    }

    pub(crate) fn queue(&self) -> &Queue {
        &self.queue
    }

    pub(crate) fn journal(&self) -> &Journal {
        &self.journal
    }

    pub(crate) fn leaves(&self) -> &LeafCache {
        &self.leaves
    }

    pub(crate) fn checkpoints(&self) -> &Checkpoints {
        &self.checkpoints
    }

    pub(crate) fn stamps(&self) -> &Stamps {
        &self.stamps
    }

    /// Fails if the pool accepts no more operations.
    pub(crate) fn check(&self) -> Result<()> {
        self.health.check()
    }
}
