//! Local mode: runs a whole Ballast cluster on one machine, as `ballast up`.
//!
//! Each module imports only from the rows below its own.
//!
//! ```text
//! up                        startup and shutdown of the whole cluster
//! protocol                  requests from the CLI to a running `ballast up`
//! cluster                   the control plane: placement, membership, snapshots, status
//! supervisor                starts, restarts and stops the pool and target processes
//! intents                   the records of unfinished reverts and group snapshots, and of protocols
//! backups                   the backup history, and the markers of incomplete restores
//! datadir, rpc, parent      the data directory, gRPC clients, the parent-death signal
//! standby                   the records of standby volumes, as plain data
//! delay                     the doubling delay between retries
//! report, names, size       plain data
//! ```
//!
//! This crate parses no arguments and prints nothing. The `ballast` binary does both.

pub mod backups;
pub mod cluster;
pub mod datadir;
mod delay;
mod intents;
pub mod names;
pub mod parent;
pub mod protocol;
pub mod report;
pub mod rpc;
pub mod size;
pub mod standby;
pub mod supervisor;
pub mod up;

/// What the binary needs besides the released interface. It carries no compatibility promise.
#[doc(hidden)]
pub mod internal {
    pub use crate::cluster::standalone::status::standalone_status;
    pub use crate::protocol::hosts::readmit;
    pub use crate::protocol::undo::finish_unchanged;
    pub use crate::report::hosts::{HostReport, HostState};
    pub use crate::up::ownership::check_user;
    pub use crate::up::pools::prepare_pools_on;
}
