//! Why a command failed.

use std::path::PathBuf;

use ballast_overview::kubernetes::LocateError;

/// A failure of the plugin. Its text may hold names from the cluster, so escape it for a terminal.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The kubeconfig is missing or wrong.
    #[error("cannot use the kubeconfig: {0}")]
    Kubeconfig(Box<dyn std::error::Error + Send + Sync>),
    /// Ballast's namespace is not known.
    #[error(transparent)]
    Locate(#[from] LocateError),
    /// What the command shows cannot be read.
    #[error("cannot list {what}: {why}")]
    Unreadable {
        /// The kind of object.
        what: String,
        /// The reason.
        why: String,
    },
    /// No object has the name, or several have.
    #[error("{0}")]
    NoMatch(String),
    /// A revert was not requested, or its end was not seen.
    #[error("{0}")]
    Revert(String),
    /// The support bundle was not written.
    #[error("cannot write {}: {source}", .path.display())]
    Write {
        /// The file.
        path: PathBuf,
        /// The reason.
        source: std::io::Error,
    },
    /// The output cannot be encoded.
    #[error("cannot encode JSON: {0}")]
    Json(#[from] serde_json::Error),
}
