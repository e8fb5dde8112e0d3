//! `export` copies PVCs of any driver into a backup repository, and `restore` recreates them with Ballast.
//!
//! Pods move the data. The commands open the repository too, and only `export` itself writes the record that
//! completes an export. Neither keeps any state: each run reads the cluster and the repository, and continues.

mod args;
mod handover;
mod helm;
mod inventory;
mod nfs;
mod owners;
mod plan;
mod preflight;
mod readiness;
mod record;
mod report;
mod restore;
mod runner;
mod save;
mod selection;
mod space;
#[cfg(test)]
mod tests;
mod usage;

pub use self::args::{Export, Restore};
