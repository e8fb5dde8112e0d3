//! Operator settings.

use std::time::Duration;

/// Settings of the whole operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// Where pools, targets and the objects of volumes live.
    pub namespace: String,
    /// Image of the pods that the operator makes.
    pub image: String,
    /// When that image is pulled: "IfNotPresent", "Always" or "Never".
    pub image_pull_policy: String,
    /// ServiceAccount of pool and target pods, which need no access to the API.
    pub service_account: Option<String>,
    /// PriorityClass of pool and target pods.
    pub priority_class: Option<String>,
    /// Directory of sparse files on the nodes.
    pub sparse_dir: String,
    /// A replica whose pool has not answered for so long is made anew elsewhere.
    pub replica_grace_period: Duration,
    /// Name of this process, for leases and events.
    pub identity: String,
}

/// Optional behaviour; everything is off by default.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Features {
    /// Manages certificates for mutual TLS. Needs access to Secrets in the operator's namespace.
    pub tls: Option<TlsOptions>,
    /// Sparse pools stop growing when less than this percentage of their file system is free.
    pub sparse_keep_free_percent: u8,
}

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
