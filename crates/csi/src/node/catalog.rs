//! The node plugin's view of CStorVolume objects.

use std::time::Duration;

use ballast_api::k8s::CStorVolume;
use ballast_api::k8s::attachments::Published;
use ballast_api::k8s::records::Record as _;
use kube::ResourceExt as _;
use kube::api::{Api, Patch, PatchParams};
use serde_json::json;
use tokio::runtime::Handle;

use super::error::{Fault, Result};
use super::request::VolumeId;
use crate::content::{ANNOTATION, Content};

const TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Entry {
    pub content: Content,
    /// CHAP users of the current attachments.
    pub users: Vec<String>,
    pub version: String,
}

/// All calls block, and none is served from a cache.
pub(super) trait Catalog: Send + Sync {
    fn get(&self, volume: &VolumeId) -> Result<Option<Entry>>;
    /// Returns `None` if the object has changed since `seen` was read.
    fn set_content(&self, volume: &VolumeId, seen: &Entry, content: Content) -> Result<Option<Entry>>;
}

impl Catalog for Api<CStorVolume> {
    fn get(&self, volume: &VolumeId) -> Result<Option<Entry>> {
        request(Api::get(self, volume.as_str()), 404)
    }

    fn set_content(&self, volume: &VolumeId, seen: &Entry, content: Content) -> Result<Option<Entry>> {
        let patch = json!({"metadata": {"resourceVersion": seen.version, "annotations": {ANNOTATION: content.name()}}});
        request(self.patch(volume.as_str(), &PatchParams::default(), &Patch::Merge(patch)), 409)
    }
}

/// Any request to the API server, with a timeout.
pub(super) async fn call<T>(request: impl Future<Output = kube::Result<T>>) -> Result<T> {
    let response = tokio::time::timeout(TIMEOUT, request).await;
    let response = response.map_err(|_| Fault::Timeout("the Kubernetes API server".into()))?;
    response.map_err(|error| Fault::Api(Box::new(error)))
}

fn request(call: impl Future<Output = kube::Result<CStorVolume>>, none_on: u16) -> Result<Option<Entry>> {
    match Handle::current().block_on(tokio::time::timeout(TIMEOUT, call)) {
        Ok(Ok(volume)) => Ok(Some(Entry {
            content: Content::of(&volume),
            users: Published::read(&volume)?.unwrap_or_default().users(),
            version: volume.resource_version().unwrap_or_default(),
        })),
        Ok(Err(kube::Error::Api(status))) if status.code == none_on => Ok(None),
        Ok(Err(error)) => Err(Fault::Api(Box::new(error))),
        Err(_) => Err(Fault::Timeout("the Kubernetes API server".into())),
    }
}
