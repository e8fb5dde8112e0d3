//! Rebuilds a replica that cannot catch up from the log.
//!
//! A [`delta`] rebuild sends the changed blocks, and a [`full`] rebuild sends the whole volume.
//! openraft sees either as the transfer of a Raft snapshot. [`transfers`] tracks both kinds.

pub(crate) mod delta;
pub(crate) mod full;
pub(crate) mod rounds;
pub(crate) mod transfers;
