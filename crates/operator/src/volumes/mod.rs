//! The CStorVolume controller, which manages a volume's replicas and its target.
//!
//! `volume` is the controller. `form`, `repair`, `target` and `locality` carry out its steps, which
//! [`ballast_planner`] decides. [`view`], [`status`] and [`objects`] do no I/O.

mod adopt;
mod capacity;
pub(crate) mod evacuate;
pub(crate) mod form;
mod locality;
pub mod objects;
mod origin;
mod pool_calls;
mod removal;
pub(crate) mod repair;
mod salvage;
pub mod status;
pub(crate) mod target;
pub mod view;
pub(crate) mod volume;

pub use crate::compat::volumes::*;
