//! A read-only summary of a cluster, for the kubectl plugin and the dashboard.

mod judge;
pub mod kubernetes;
pub mod model;
pub mod progress;

pub use model::{IoSample, Overview};
