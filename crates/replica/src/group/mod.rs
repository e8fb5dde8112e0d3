//! The members of Raft groups: their lifecycle, log compaction and disaster recovery.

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
pub(crate) mod recovery;
pub mod salvage;
mod steward;
mod verifier;
pub(crate) mod verify;
