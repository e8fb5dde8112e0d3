//! The attachment that a volume's data follows. For a shared volume, that is its NFS server's.

use std::sync::Arc;
use std::time::Duration;

use ballast_api::k8s::CStorVolume;
use ballast_api::k8s::attachments::Published;
use ballast_api::k8s::records::Record as _;
use ballast_api::placement::DataLocality;
use k8s_openapi::api::core::v1::Node;
use kube::runtime::reflector::ObjectRef;
use serde_json::json;

use crate::api;
use crate::context::Context;
use crate::layout::config_of;
use crate::nodes::host_of;

pub(super) struct Attachment {
    /// Differs for each attachment, also on the same node, and is the same for every operator.
    pub(super) id: u64,
    pub(super) node: Arc<Node>,
    pub(super) host: String,
    pub(super) is_strict: bool,
    pub(super) delay: Duration,
}

/// Why there is no attachment to follow.
pub(super) enum Unfollowed {
    /// The volume is detached, or its locality is off.
    NotWanted,
    SeveralNodes,
    InvalidSetting(String),
}

impl Attachment {
    pub(super) fn of(volume: &CStorVolume, context: &Context) -> Result<Self, Unfollowed> {
        let published = Published::read(volume).ok().flatten().unwrap_or_default();
        let mut admitted = published.nodes.iter().filter(|(_, publication)| publication.fence.is_none());
        let (name, publication) = admitted.next().ok_or(Unfollowed::NotWanted)?;
        // The volume's message reports an annotation that cannot be read at all.
        let config = config_of(volume).unwrap_or_default();
        let mode = config.data_locality();
        if mode == Ok(DataLocality::Off) {
            return Err(Unfollowed::NotWanted);
        }
        let delay = config.data_locality_delay().map_err(|error| Unfollowed::InvalidSetting(error.to_string()))?;
        if admitted.next().is_some() {
            return Err(Unfollowed::SeveralNodes);
        }
        let node = context.nodes.get(&ObjectRef::new(name)).ok_or(Unfollowed::NotWanted)?;
        let id = api::hash(&json!([name, publication.chap_user]));
        Ok(Self { id, host: host_of(&node), node, is_strict: mode == Ok(DataLocality::Strict), delay })
    }
}
