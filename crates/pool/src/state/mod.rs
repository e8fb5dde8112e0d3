//! The in-memory state of a pool. It does no I/O.
//!
//! [`State`] is a set of components that each own their data. This layer holds the transitions that
//! span several of them, such as an append or the start of a checkpoint. Those must be atomic, so the
//! engine keeps the whole state behind one mutex and holds it for microseconds.

mod admission;
mod apply;
mod batch;
mod checkpoints;
mod entry;
mod freeze;
mod health;
mod install;
mod log;
mod replica;
mod replicas;
mod stamps;

pub(crate) use apply::Applied;
pub(crate) use batch::NextBatch;
pub(crate) use checkpoints::Checkpoints;
pub(crate) use entry::{Entry, PENDING};
pub(crate) use freeze::Frozen;
pub(crate) use health::Health;
pub(crate) use replica::{Kind, ReplicaState};
pub(crate) use replicas::Replicas;

use crate::alloc::{Allocator, Bitmap, Threshold};
use crate::blockmap::LeafCache;
use crate::error::Result;
use crate::format::integrity::LostTail;
use crate::format::root::Root;
use crate::journal::{Journal, Queue};
use crate::meta::{Budget, MetaRoom};
use crate::types::OpenOptions;

pub(crate) struct State {
    pub(crate) health: Health,
    pub(crate) replicas: Replicas,
    pub(crate) alloc: Allocator,
    pub(crate) budget: Budget,
    pub(crate) queue: Queue,
    pub(crate) journal: Journal,
    pub(crate) leaves: LeafCache,
    pub(crate) checkpoints: Checkpoints,
    pub(crate) stamps: stamps::Stamps,
    /// The last batch has acknowledged records, and no later one proves that it was flushed.
    is_unsealed: bool,
    threshold: Threshold,
    options: OpenOptions,
}

impl State {
    #[cfg(feature = "sim")]
    pub(crate) fn set_threshold(&mut self, percent: u8) {
        self.threshold = Threshold::new(String::new(), percent);
    }

    /// The state at a checkpoint, without its replicas.
    pub(crate) fn new(options: &OpenOptions, root: &Root, bitmap: Bitmap, journal: Journal, room: MetaRoom) -> Self {
        Self {
            health: Health::default(),
            replicas: Replicas::new(root.next_slot),
            alloc: Allocator::new(bitmap),
            budget: Budget::new(room),
            queue: Queue::default(),
            journal,
            leaves: LeafCache::new(options.map_memory),
            checkpoints: Checkpoints::new(root.checkpoint, (!options.manual).then_some(options.checkpoint_after)),
            stamps: stamps::Stamps::new(),
            is_unsealed: false,
            threshold: Threshold::new(options.name.clone(), options.read_only_percent),
            options: options.clone(),
        }
    }

    /// Records that any replica may have lost anything. A checkpoint must follow.
    pub(crate) fn lose_all_tails(&mut self, lost: LostTail) {
        let live = self.replicas.values_mut().filter(|rs| rs.kind == Kind::Live);
        live.for_each(|rs| rs.lose_tail(lost));
    }

    /// Fails if the pool accepts no more operations.
    pub(crate) fn check(&self) -> Result<()> {
        self.health.check()
    }
}
