//! The crate's top-level error type.

use crate::config::ConfigError;
use crate::sparse::SparseError;
use crate::tree::TreeError;

/// An error of the node disk manager.
#[derive(Debug, thiserror::Error)]
pub enum NdmError {
    /// The configuration cannot be loaded.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The node's `/sys` or `/proc` cannot be read.
    #[error(transparent)]
    Tree(#[from] TreeError),
    /// An operation on a sparse file, or a wipe, failed.
    #[error(transparent)]
    Sparse(#[from] SparseError),
    /// An API request failed.
    #[error(
        "{what}: {source}. Check that the API server is reachable and that the node disk manager's role allows the request"
    )]
    Api {
        /// The operation.
        what: String,
        /// The client's error.
        source: Box<kube::Error>,
    },
    /// An API request timed out.
    #[error("{what}: timed out after {seconds} s. Check that the API server is reachable")]
    Timeout {
        /// The operation.
        what: String,
        /// The timeout.
        seconds: u64,
    },
    /// A blocking task panicked or was cancelled.
    #[error("a device scan thread failed: {0}. This is a bug in the node disk manager")]
    Thread(#[from] tokio::task::JoinError),
}
