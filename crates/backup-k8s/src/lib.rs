//! Backups, restores, reverts and schedules on Kubernetes. See `docs/operate/kubernetes-backups.md`
//! and `docs/operate/revert.md`.
//!
//! Each layer imports only from those before it:
//!
//! * `model`: names, permissions, retention and other decisions, without I/O;
//! * [`services`]: calls to pools and buckets;
//! * [`job`]: the Jobs and workers that move data, and the program that runs in them;
//! * `controllers`: one per kind, and a sweeper for Jobs, workers and snapshots that nothing needs.
//!
//! The controllers may be killed between any two requests. Their only finalizer is that of an unfinished
//! VolumeRevert, which waits for its undo. They never block the deletion of a PVC.

mod controllers;
pub mod job;
mod model;
pub mod services;

pub use controllers::run;
pub use model::Options;
