//! The CStorVolume controller, which manages a volume's replicas and its target.
//!
//! `volume` is the controller, and `members` its part for a volume that has a Raft group. `form`,
//! `repair`, `moves`, `target` and `locality` carry out the steps that [`ballast_planner`] decides.
//! [`view`], [`status`], [`objects`] and `placement` do no I/O. `queue` and `triggers` decide when it runs.
//! `deletion` decides whether the data goes with a CStorVolume. `description`, `orphans` and `adopt` bring one back.

mod adopt;
mod binding;
mod capacity;
mod deletion;
pub(crate) mod description;
pub(crate) mod evacuate;
mod follow;
pub(crate) mod form;
pub(crate) mod history;
mod hold;
mod idle;
pub(crate) mod kept;
mod locality;
mod members;
mod moves;
mod nvme;
pub mod objects;
mod origin;
pub(crate) mod orphans;
mod placement;
mod pool_calls;
pub(crate) mod queue;
mod removal;
pub(crate) mod repair;
mod rewind;
mod salvage;
mod share;
pub mod status;
pub(crate) mod target;
pub(crate) mod triggers;
mod usage;
pub mod view;
pub(crate) mod volume;

pub use crate::compat::volumes::*;
