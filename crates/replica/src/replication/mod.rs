//! openraft's network traits: votes, heartbeats, log replication, and the choice of a rebuild for a
//! follower that is behind the log.

pub(crate) mod acks;
pub(crate) mod closing;
pub(crate) mod idle;
pub mod network;
pub(crate) mod pacer;
pub mod pipeline;
pub(crate) mod witness;
