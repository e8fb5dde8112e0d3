//! Issues and rotates the certificates of pools, targets and the control plane.
//!
//! All state is in Secrets, so the operator may be killed between any two writes.

pub mod authority;
mod keeper;
mod plan;
mod secrets;

use std::time::Duration;

pub(crate) use keeper::Keeper;

/// Whether the cluster should use mutual TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wanted {
    /// On in a new install; unchanged in an existing one.
    Auto,
    /// On, after a rolling restart if need be.
    On,
    /// Off, after a rolling restart if need be.
    Off,
}

/// Settings for mutual TLS.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TlsOptions {
    /// Whether to use it.
    pub wanted: Wanted,
    /// A Secret with a CA's `tls.crt` and `tls.key`. Without one the operator creates a CA.
    pub ca_secret: Option<String>,
    /// How long a certificate is valid. Must be at least four times `propagation`.
    pub lifetime: Duration,
    /// The longest that a kubelet takes to update a mounted Secret.
    pub propagation: Duration,
}

impl Default for TlsOptions {
    fn default() -> Self {
        Self {
            wanted: Wanted::Auto,
            ca_secret: None,
            lifetime: Duration::from_secs(90 * 86_400),
            propagation: Duration::from_secs(180),
        }
    }
}
