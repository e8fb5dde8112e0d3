//! The kubectl plugin. It returns its output as text that is safe for a terminal. [`Session::run`] only reads.

#[cfg(feature = "kubernetes")]
mod adopt;
#[cfg(feature = "kubernetes")]
mod args;
#[cfg(feature = "kubernetes")]
mod bundle;
#[cfg(feature = "kubernetes")]
pub mod complete;
#[cfg(feature = "kubernetes")]
mod connect;
#[cfg(feature = "kubernetes")]
mod describe;
#[cfg(feature = "kubernetes")]
mod disks;
#[cfg(feature = "kubernetes")]
mod doctor;
#[cfg(feature = "kubernetes")]
mod error;
#[cfg(feature = "kubernetes")]
mod export;
#[cfg(feature = "kubernetes")]
mod history;
#[cfg(feature = "kubernetes")]
mod import;
#[cfg(feature = "kubernetes")]
mod lists;
#[cfg(feature = "kubernetes")]
mod mover;
#[cfg(feature = "kubernetes")]
mod namespaces;
mod output;
#[cfg(feature = "kubernetes")]
mod revert;
#[cfg(feature = "kubernetes")]
mod salvage;
#[cfg(feature = "kubernetes")]
mod scope;
#[cfg(feature = "kubernetes")]
mod self_test;
#[cfg(feature = "kubernetes")]
mod session;
#[cfg(feature = "kubernetes")]
mod standby;
#[cfg(feature = "kubernetes")]
mod status;
pub mod text;
#[cfg(feature = "kubernetes")]
mod top;
#[cfg(feature = "kubernetes")]
mod undelete;
#[cfg(feature = "kubernetes")]
mod values;
#[cfg(feature = "kubernetes")]
mod version;

#[cfg(feature = "kubernetes")]
#[doc(hidden)]
pub use adopt::Adopt;
#[cfg(feature = "kubernetes")]
pub use args::{Command, Format, Options, Subject};
#[cfg(feature = "kubernetes")]
pub use error::Error;
#[cfg(feature = "kubernetes")]
pub use export::{Export, Restore};
#[cfg(feature = "kubernetes")]
pub use history::Explore;
#[cfg(feature = "kubernetes")]
pub use import::Import;
#[cfg(feature = "kubernetes")]
pub use namespaces::RestoreNamespace;
pub use output::Output;
#[cfg(feature = "kubernetes")]
pub use revert::{Change, How};
#[cfg(feature = "kubernetes")]
#[doc(hidden)]
pub use salvage::Salvage;
#[cfg(feature = "kubernetes")]
#[doc(hidden)]
pub use self_test::SelfTest;
#[cfg(feature = "kubernetes")]
pub use session::Session;
#[cfg(feature = "kubernetes")]
pub use standby::Standby;
#[cfg(feature = "kubernetes")]
pub use undelete::Undelete;
