//! Operations on one volume. The caller holds the volume's lock.
//!
//! Each operation starts from what the kernel and the API server report, and remembers nothing.
//! It can therefore be repeated after an interruption at any step.

pub(super) mod expand;
mod format;
pub(super) mod freeze;
pub(super) mod multipath;
pub(super) mod nfs;
pub(super) mod publish;
mod session;
pub(super) mod stage;
mod state;
pub(super) mod stats;
pub(super) mod sweep;
pub(super) mod trim;
mod unlock;
