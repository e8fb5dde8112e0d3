//! The pool process and its gRPC services.

mod admission;
pub mod change;
pub mod control;
mod copies;
pub mod data;
pub mod departure;
mod detour;
mod failure;
mod fork;
mod group_snapshot;
mod grow;
mod history;
mod integrity;
mod open;
pub mod peer;
pub mod process;
mod proposal;
mod rebuild;
mod retire;
mod rewind;
mod scrub;
mod session;
mod snapshot_reader;
mod snapshots;
mod standby;
mod status;
mod succession;
