//! The kubectl plugin. It only reads, and returns its output as text that is safe for a terminal.

mod args;
mod bundle;
pub mod complete;
mod connect;
mod describe;
mod disks;
mod doctor;
mod error;
mod lists;
mod scope;
mod session;
mod status;
pub mod text;
mod top;

pub use args::{Command, Format, Options, Subject};
pub use error::Error;
pub use session::{Output, Session};
