//! A read-only summary of a cluster, for the kubectl plugin and the dashboard.

pub mod command;
mod compat;
mod digest;
mod judge;
#[cfg(feature = "kubernetes")]
pub mod kubernetes;
pub mod model;
pub mod names;
pub mod rewind;
pub mod users;

pub use compat::progress;
pub use model::{IoSample, Overview};
