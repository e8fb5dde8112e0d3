//! The operations on a repository.

mod changes;
mod compact;
mod create;
mod delete;
pub(crate) mod plan;
mod restore;
mod verify;

pub use create::CreateRequest;

fn now_ms() -> u64 {
    std::time::UNIX_EPOCH.elapsed().map_or(0, |elapsed| elapsed.as_millis() as u64)
}
