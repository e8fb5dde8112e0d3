//! Connections to other pool processes, and read repair over them.
//!
//! One gRPC stream for each pair of pools and each direction carries the Raft messages of all groups.

pub mod directory;
pub mod link;
pub(crate) mod repair;
pub mod response;
pub(crate) mod throttle;
