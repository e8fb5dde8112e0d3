//! Connections to other pool processes, and read repair over them.
//!
//! Two streams for each pair of pools and each direction carry the Raft messages of all groups.

pub(crate) mod audit;
pub(crate) mod clock;
pub mod directory;
mod lane;
pub(crate) mod leaf_repair;
pub mod link;
pub(crate) mod outgoing;
pub(crate) mod probe;
pub(crate) mod repair;
pub mod response;
mod storage_network;
pub(crate) mod throttle;
