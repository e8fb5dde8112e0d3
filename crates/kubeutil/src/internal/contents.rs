//! The VolumeSnapshotContents that need a volume. A CStorVolume lists its snapshots too, but it may be an older copy.

use kube::api::{ApiResource, DynamicObject, GroupVersionKind, ListParams};
use kube::{Api, Client, ResourceExt as _};

use crate::write::is_status;

const PAGE: u32 = 500;

/// A VolumeSnapshotContent that is not being deleted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Content {
    /// The name of the object.
    pub name: String,
    /// The name of the snapshot in its volume.
    pub snapshot: String,
    /// An administrator has created it for an existing snapshot.
    pub is_imported: bool,
    /// It belongs to a group snapshot, whose deletion may come before its own.
    pub is_member: bool,
}

/// Lists those of a volume. There are none if the cluster lacks the CRD, or if this account may not list them.
pub async fn of_volume(client: &Client, volume: &str) -> kube::Result<Vec<Content>> {
    let kind = ApiResource::from_gvk(&GroupVersionKind::gvk("snapshot.storage.k8s.io", "v1", "VolumeSnapshotContent"));
    let api: Api<DynamicObject> = Api::all_with(client.clone(), &kind);
    let (mut params, mut found) = (ListParams::default().limit(PAGE), Vec::new());
    loop {
        let page = api.list(&params).await;
        if is_status(&page, 404) || is_status(&page, 403) {
            return Ok(found);
        }
        let page = page?;
        found.extend(page.items.iter().filter_map(|object| content_of(object, volume)));
        params.continue_token = page.metadata.continue_.filter(|token| !token.is_empty());
        if params.continue_token.is_none() {
            return Ok(found);
        }
    }
}

fn content_of(object: &DynamicObject, volume: &str) -> Option<Content> {
    let (source, snapshot) = object.data["status"]["snapshotHandle"].as_str()?.split_once('@')?;
    (source == volume && object.metadata.deletion_timestamp.is_none()).then(|| Content {
        name: object.name_any(),
        snapshot: snapshot.to_owned(),
        is_imported: object.data["spec"]["source"]["snapshotHandle"].is_string(),
        is_member: object.data["status"]["volumeGroupSnapshotHandle"].is_string(),
    })
}
