//! The operations on a repository.

mod base;
mod changes;
mod compact;
mod create;
mod damage;
mod delete;
mod delta;
mod gaps;
mod hold;
mod journal;
pub(crate) mod plan;
mod reader;
mod restore;
mod stream;
mod sweep;
mod verify;

pub use create::CreateRequest;
pub use delta::{Erase, Lineage, Runs};
pub use gaps::Gaps;
pub use hold::Hold;
pub use reader::Reader;
pub use restore::RestoreOptions;

/// An operation that has lost its lock in an outage starts again, until this many attempts have achieved nothing.
const ATTEMPTS: u32 = 4;

fn now_ms() -> u64 {
    std::time::UNIX_EPOCH.elapsed().map_or(0, |elapsed| elapsed.as_millis() as u64)
}
