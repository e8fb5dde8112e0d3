//! Backup repositories in object storage or a directory.
//!
//! A backup is a manifest that lists *runs*: immutable sequences of packs, in which later runs
//! override earlier ones. An incremental backup lists the runs of its base and adds its own, so no
//! manifest depends on another. `docs/internals/backup-format.md` describes the format.
//!
//! Each layer imports only from those before it: the public types, `format` (no I/O), `store`,
//! `run`, `repository`, `inventory`, and `ops`, which holds the operations of [`Repository`].

mod access;
mod digest;
mod error;
mod format;
mod inventory;
mod name;
mod ops;
mod report;
mod repository;
mod role;
mod run;
mod settings;
mod store;
#[cfg(test)]
mod tests;
mod traffic;
pub mod volume;

pub use digest::Digest;
pub use error::{Error, Result};
pub use format::FORMAT_VERSION;
pub use format::journal::{Increment, JOURNAL_LABEL, Position, Segment, Track};
pub use name::{BackupName, InvalidName};
pub use ops::{CreateRequest, Erase, Gaps, Lineage, Reader, RestoreOptions, Runs};
pub use report::{
    BackupInfo, Created, Damage, Deleted, Incomplete, KnownBackup, Listing, OnProgress, Phase, Progress, RestoreReport,
    Restored, Verification,
};
pub use repository::Repository;
pub use role::CloudRole;
pub use settings::{Addressing, Credentials, Location, Settings};
pub use traffic::Traffic;

/// For Ballast's other crates.
#[doc(hidden)]
pub mod internal {
    pub use crate::access::{AZURE_ACCOUNT, AZURE_KEY, GOOGLE_KEY};
    pub use crate::ops::Hold;
}
