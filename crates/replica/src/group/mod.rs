//! The members of Raft groups: their lifecycle, log compaction and disaster recovery.

mod compaction;
pub mod export;
pub(crate) mod member;
pub mod members;
pub(crate) mod metrics;
pub mod owner;
pub(crate) mod quiet;
pub mod salvage;
