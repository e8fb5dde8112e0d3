//! The kubectl plugin. It returns its output as text that is safe for a terminal. A [`Session`] only reads.

mod args;
mod bundle;
pub mod complete;
mod connect;
mod describe;
mod disks;
mod doctor;
mod error;
mod export;
mod import;
mod lists;
mod mover;
mod revert;
mod scope;
mod session;
mod status;
pub mod text;
mod top;

pub use args::{Command, Format, Options, Subject};
pub use error::Error;
pub use export::{Export, Restore};
pub use import::Import;
pub use revert::{Change, How};
pub use session::{Output, Session};
