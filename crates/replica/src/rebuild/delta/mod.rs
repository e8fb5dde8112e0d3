//! Delta rebuilds ([`ballast_pool::rebuild`]) between pools, run as openraft's Raft snapshot transfer.
//!
//! A half-rebuilt replica keeps voting with the log that it had, and takes no new entries. That log
//! lacks a committed entry, so the replica cannot be elected, and only a leader serves reads.

pub(crate) mod receive;
pub(crate) mod send;
pub(crate) mod watch;
mod wire;
