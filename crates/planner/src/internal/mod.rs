//! Decisions that only Ballast's own crates call. They carry no compatibility promise.
//!
//! The operator, local mode and the simulator only gather the observations for them, and carry out the results.
//!
//! | Module | Question |
//! |---|---|
//! | [`lineage`] | Which of the replicas in the pools are the volume, and which one leads? |
//! | [`membership`] | What is the next change to a volume's members? |
//! | [`removal`] | May this replica be deleted? |
//! | [`revert`] | What follows a step of a revert? |
//! | [`salvage`] | May the volume be restarted from one replica? |
//! | [`space`] | Does a replica fit into a pool? |
//! | [`verdict`] | Can an application use the volume or pool, and if not, why? |

pub mod membership;
pub mod removal;
pub mod revert;
pub mod salvage;
pub mod space;
pub mod verdict;

/// The released planner uses these too, so they are defined below it.
pub mod lineage {
    pub use crate::lineage::*;
}
