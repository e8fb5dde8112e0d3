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
    /// An import did not start or finish.
    #[error("{0}")]
    Import(String),
    /// A PVC was not exported or restored.
    #[error("{0}")]
    Export(String),
    /// A PVC cannot be exported while a pod may write to it.
    #[error("pod {pod} uses it, or did so during this run; scale its workload to zero")]
    InUse {
        /// The first such pod.
        pod: String,
    },
    /// The backup repository cannot be used.
    #[error(transparent)]
    Repository(#[from] ballast_backup::Error),
    /// A request to the API server failed.
    #[error("cannot {doing}: {why}")]
    Request {
        /// What was requested.
        doing: String,
        /// The HTTP status of a refusal. `None` after server errors and timeouts.
        code: Option<u16>,
        /// The reason.
        why: String,
    },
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
    /// A PVC's history was not read, frozen, released, opened or searched.
    #[error("{0}")]
    History(String),
    /// A kept volume was not bound again or purged.
    #[error("{0}")]
    Undelete(String),
    /// A namespace cannot be restored.
    #[error("{0}")]
    Restore(String),
    /// A standby was not cloned, rewound or promoted.
    #[error("{0}")]
    Standby(String),
    /// A volume was not adopted, purged or salvaged.
    #[doc(hidden)]
    #[error("{0}")]
    Recovery(String),
    /// A step of the self-test has failed.
    #[doc(hidden)]
    #[error("{0}")]
    SelfTest(String),
}
