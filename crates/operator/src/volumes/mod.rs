//! From a CStorVolume to its replicas and its target.
//!
//! `volume` is the controller; `form`, `repair`, `target` and `locality` act for it; [`view`], [`plan`], [`status`], [`place`] and
//! [`objects`] are pure.

mod adopt;
pub(crate) mod evacuate;
pub(crate) mod form;
mod locality;
pub mod objects;
mod origin;
pub mod place;
pub mod plan;
pub(crate) mod repair;
mod salvage;
pub mod status;
pub(crate) mod target;
pub mod view;
pub(crate) mod volume;
pub mod witness;
