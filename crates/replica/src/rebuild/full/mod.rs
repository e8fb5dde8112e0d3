//! Full rebuilds, for groups with a member whose release is too old for a delta rebuild.
//!
//! The leader sends the volume and its snapshots as they were when the transfer began
//! (`ballast_pool::Exporter`). That is somewhat newer than the Raft snapshot's index. It is still
//! correct: every later entry reaches the receiver through the log and has the same effect again,
//! and the receiver serves no read until it has applied everything committed. Two conditions apply:
//! * The leader must not purge those entries meanwhile. `Transfers` delays the purge, or arranges
//!   another round (`rebuild/rounds.rs`).
//! * No snapshot operation may lie between the index and the copy. If one does, the leader first
//!   builds a newer Raft snapshot.

pub(crate) mod receive;
pub(crate) mod send;
