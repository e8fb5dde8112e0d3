//! The record of the nodes that a CSI volume is attached to.
//!
//! The record states the intent, and the list of CHAP users in the volume's log enforces it. To
//! update that list, read its version from the target first and the record afterwards. A request
//! built from an outdated record then carries an outdated version, and cannot readmit a node.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::records::Record;

/// The name of the CSI driver.
pub const DRIVER: &str = "cstor.csi.openebs.io";

/// Annotation "true": a node was detached while the volume had no target. The operator updates the
/// list in the log once a target serves.
pub const REVOKING: &str = "openebs.io/revoking";

/// Annotation "true": the volume is detached and needs no target. The list in its log is empty, so this
/// must be removed before a node is admitted.
pub const TARGET_STOPPED: &str = "openebs.io/target-stopped";

/// The attachments by node name. Their secrets are in the volume's log, not here.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Published {
    /// The attachment of each node.
    #[serde(flatten)]
    pub nodes: BTreeMap<String, Publication>,
}

impl Record for Published {
    const KEY: &'static str = "openebs.io/attachments";
}

impl Published {
    /// The CHAP users that may log in.
    pub fn users(&self) -> Vec<String> {
        self.nodes.values().filter(|node| node.fence.is_none()).map(|node| node.chap_user.clone()).collect()
    }
}

/// The attachment of a volume to one node.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct Publication {
    /// Unique to this attachment.
    pub chap_user: String,
    /// Whether other nodes may be attached too.
    pub multi_node: bool,
    /// Whether the node mounts the volume read-only.
    pub read_only: bool,
    /// Present once the node has lost its access. Only a detach removes it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fence: Option<Fence>,
}

impl Publication {
    /// An attachment that is not fenced.
    pub fn new(chap_user: String, multi_node: bool, read_only: bool) -> Self {
        Self { chap_user, multi_node, read_only, fence: None }
    }
}

/// A pod failover. Each of its volumes has the whole record, so that a new operator can finish it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Fence {
    /// The CHAP user to revoke, by volume.
    pub volumes: BTreeMap<String, String>,
    /// The id of the NFS client to revoke, by shared volume.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub shares: BTreeMap<String, String>,
    /// The uid of each pod to delete, by `NAMESPACE/NAME`.
    pub pods: BTreeMap<String, String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_released_record_is_read_and_written_unchanged() {
        let text = r#"{"a":{"chapUser":"csi-1","multiNode":false,"readOnly":true}}"#;
        let mut published: Published = serde_json::from_str(text).unwrap();
        assert_eq!(serde_json::to_string(&published).unwrap(), text);
        assert_eq!(published.users(), ["csi-1"]);
        published.nodes.get_mut("a").unwrap().fence = Some(Fence::default());
        assert_eq!(published.users(), [""; 0]);
    }
}
