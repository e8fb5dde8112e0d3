//! The gRPC services of a pool process.

mod admission;
pub mod change;
pub mod control;
pub mod data;
mod grow;
mod open;
pub mod owner;
pub(crate) mod rebuild;
mod scrub;
mod session;
mod snapshots;
