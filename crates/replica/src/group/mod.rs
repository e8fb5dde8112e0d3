//! The members of Raft groups: their lifecycle, log compaction and disaster recovery.

mod acknowledged;
pub(crate) mod audit;
mod audits;
mod compaction;
mod damage;
pub mod export;
pub(crate) mod handover;
mod handover_state;
pub(crate) mod member;
pub mod members;
pub(crate) mod metrics;
pub mod owner;
pub(crate) mod quiet;
mod recorder;
pub(crate) mod recovery;
pub(crate) mod removal;
pub(crate) mod reversion;
pub(crate) mod rewind;
pub mod salvage;
mod scan;
pub(crate) mod shedding;
mod sizes;
mod steward;
mod succession;
mod verifier;
pub(crate) mod verify;
pub(crate) mod write_pause;
