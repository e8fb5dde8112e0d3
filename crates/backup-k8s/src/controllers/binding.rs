//! Binds PVCs that no pod uses.

use k8s_openapi::api::core::v1::{Node, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use kube::api::ListParams;
use kube::{Api, ResourceExt as _};
use serde_json::json;

use super::context::Context;
use super::error::Error;
use super::volumes::{self, Bound};
use crate::model::claim::SELECTED_NODE;

const MAX_NODES: u32 = 100;

/// Listing keeps a name from the bucket out of the request's path.
pub(super) async fn class(context: &Context, name: &str) -> Result<StorageClass, Error> {
    let classes = Api::<StorageClass>::all(context.client.clone()).list(&ListParams::default()).await?;
    let class = classes.into_iter().find(|class| class.name_any() == name);
    class.ok_or_else(|| Error::Blocked(format!("StorageClass {name} does not exist")))
}

pub(super) fn class_name(claim: &PersistentVolumeClaim) -> &str {
    claim.spec.as_ref().and_then(|spec| spec.storage_class_name.as_deref()).unwrap_or_default()
}

/// `None` while the PVC is not bound.
pub(super) async fn bind(context: &Context, claim: &PersistentVolumeClaim) -> Result<Option<Bound>, Error> {
    match volumes::bound(context, claim).await {
        Err(Error::Waiting(_)) => select_node(context, claim).await.map(|()| None),
        result => result.map(Some),
    }
}

/// Stands in for the scheduler. The node is only a preference for one replica, so any will do.
async fn select_node(context: &Context, claim: &PersistentVolumeClaim) -> Result<(), Error> {
    if claim.annotations().contains_key(SELECTED_NODE)
        || class(context, class_name(claim)).await?.volume_binding_mode.as_deref() != Some("WaitForFirstConsumer")
    {
        return Ok(());
    }
    let nodes = Api::<Node>::all(context.client.clone()).list(&ListParams::default().limit(MAX_NODES)).await?.items;
    // The uid spreads the PVCs over the nodes.
    let seed: usize = claim.uid().unwrap_or_default().bytes().map(usize::from).sum();
    let index = seed.checked_rem(nodes.len()).ok_or_else(|| Error::Blocked(String::from("the cluster has no node")))?;
    context.annotate(claim, json!({SELECTED_NODE: nodes[index].name_any()})).await
}
