//! The event loop of the I/O path.
//!
//! A [`Shard`] runs tasks in turns. Tasks queue their socket and disk requests with [`defer`], and the end of
//! the turn submits them, so that the volumes of a shard share system calls without waiting for each other.

mod batch;
mod future_set;
mod shard;
#[cfg(test)]
mod tests;

pub use batch::{Flush, batch, defer};
pub use future_set::FutureSet;
pub use shard::{Shard, Shards};
