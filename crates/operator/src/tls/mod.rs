//! Issues and rotates the certificates of pools, targets, backup workers and the control plane.
//!
//! All state is in Secrets, so the operator may be killed between any two writes.

pub mod authority;
mod manager;
mod plan;
mod secrets;

pub(crate) use manager::CertificateManager;

pub use crate::compat::tls::*;
