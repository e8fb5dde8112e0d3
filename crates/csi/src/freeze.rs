//! How the controller asks a node to freeze a file system, through the volume's CStorVolume.
//!
//! ```text
//! request   Prepare          Freeze           (snapshot)  removed
//! reply              Ready           Frozen                        Thawed
//! ```
//!
//! Nothing is frozen until every node of a group is ready. A node replies `Thawed` only if the file system
//! stayed frozen until it saw the request removed, so the proof does not depend on any clock.

use std::time::Duration;

use ballast_api::k8s::records::Record;
use data_encoding::HEXLOWER;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

/// A node thaws after this time, whatever else happens.
pub(crate) const LIMIT: Duration = Duration::from_secs(30);
/// How long the nodes may take to write back their caches.
pub(crate) const PREPARE_LIMIT: Duration = Duration::from_secs(60);
pub(crate) const POLL: Duration = Duration::from_millis(100);

/// Label beside a request, so that each node watches only its own requests.
pub(crate) const NODE_LABEL: &str = "openebs.io/freeze-node";

/// A node's name can be too long for a label.
pub(crate) fn node_label(node: &str) -> String {
    HEXLOWER.encode(&Sha256::digest(node)[..16])
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Request {
    /// New for each attempt.
    pub(crate) token: String,
    pub(crate) step: Step,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Step {
    Prepare,
    Freeze,
}

impl Record for Request {
    const KEY: &'static str = "openebs.io/freeze";
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Reply {
    pub(crate) token: String,
    pub(crate) progress: Progress,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Progress {
    Ready,
    Frozen,
    Thawed,
    Failed(String),
}

impl Record for Reply {
    const KEY: &'static str = "openebs.io/frozen";
}
