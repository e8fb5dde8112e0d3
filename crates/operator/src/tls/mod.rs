//! Issues and rotates the certificates of pools, targets and the control plane.
//!
//! All state is in Secrets, so the operator may be killed between any two writes.

pub mod authority;
mod keeper;
mod plan;
mod secrets;

pub(crate) use keeper::Keeper;

pub use crate::compat::tls::*;
