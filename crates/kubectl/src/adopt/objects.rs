//! Creates the objects of a record. Only the kinds listed here are created, whatever the record holds.

use std::sync::LazyLock;

use ballast_api::k8s::{CStorPool, CStorPoolCluster, CStorVolume, StoragePoolClaim, VolumeHistory, VolumeStandby};
use k8s_openapi::api::core::v1::{Namespace, PersistentVolume, PersistentVolumeClaim};
use kube::Api;
use kube::api::{ApiResource, DynamicObject, GroupVersionKind, Patch, PatchParams, PostParams};
use serde::Serialize;
use serde_json::{Value, json};

use super::Run;
use crate::error::Error;

/// In the order of creation. Pools precede their claim, which would otherwise make new ones.
static KINDS: LazyLock<[ApiResource; 11]> = LazyLock::new(|| {
    let snapshot = |kind| ApiResource::from_gvk(&GroupVersionKind::gvk("snapshot.storage.k8s.io", "v1", kind));
    [
        ApiResource::erase::<CStorPool>(&()),
        ApiResource::erase::<StoragePoolClaim>(&()),
        ApiResource::erase::<CStorPoolCluster>(&()),
        ApiResource::erase::<Namespace>(&()),
        ApiResource::erase::<PersistentVolumeClaim>(&()),
        ApiResource::erase::<PersistentVolume>(&()),
        snapshot("VolumeSnapshotContent"),
        snapshot("VolumeSnapshot"),
        ApiResource::erase::<VolumeHistory>(&()),
        ApiResource::erase::<CStorVolume>(&()),
        ApiResource::erase::<VolumeStandby>(&()),
    ]
});

/// An object that was missing.
#[derive(Debug, PartialEq, Serialize)]
pub(super) struct Created {
    pub(super) kind: String,
    /// With its namespace, if it has one.
    pub(super) name: String,
}

/// The position of an object in the order of creation.
pub(super) fn rank(object: &Value) -> Option<usize> {
    KINDS.iter().position(|resource| object["kind"] == resource.kind)
}

pub(super) fn name(object: &Value) -> &str {
    object["metadata"]["name"].as_str().unwrap_or_default()
}

impl Run<'_> {
    fn api_for(&self, object: &Value) -> Option<Api<DynamicObject>> {
        let (client, resource) = (self.cluster.client.clone(), &KINDS[rank(object)?]);
        Some(match object["metadata"]["namespace"].as_str() {
            Some(namespace) => Api::namespaced_with(client, namespace, resource),
            None => Api::all_with(client, resource),
        })
    }

    /// The object of that kind and name.
    pub(super) async fn existing(&self, wanted: &Value) -> Result<Option<Value>, Error> {
        let Some(api) = self.api_for(wanted) else { return Ok(None) };
        match self.cluster.call(&format!("read {}", name(wanted)), async || api.get(name(wanted)).await).await {
            Err(Error::Request { code: Some(404), .. }) => Ok(None),
            found => Ok(Some(serde_json::to_value(found?)?)),
        }
    }

    /// Makes a VolumeHistory hold this volume. The operator would look for the volume of its PVC, which does not exist yet.
    pub(super) async fn attach_freeze(&self, hold: &Value, volume: &str) -> Result<(), Error> {
        let Some(api) = self.api_for(hold).filter(|_| !self.args.dry_run) else { return Ok(()) };
        let status = json!({"status": {"phase": "Ready", "message": "", "volume": volume, "frozen": true}});
        let patch = async || api.patch_status(name(hold), &PatchParams::default(), &Patch::Merge(&status)).await;
        self.cluster.call(&format!("update VolumeHistory {}", name(hold)), patch).await.map(drop)
    }

    /// Creates the object, unless one of its name exists or this is a dry run.
    pub(super) async fn create(&mut self, object: &Value) -> Result<(), Error> {
        let (Some(api), None) = (self.api_for(object), self.existing(object).await?) else { return Ok(()) };
        let prefix =
            object["metadata"]["namespace"].as_str().map(|namespace| format!("{namespace}/")).unwrap_or_default();
        let created = Created {
            kind: object["kind"].as_str().unwrap_or_default().to_owned(),
            name: format!("{prefix}{}", name(object)),
        };
        if !self.args.dry_run {
            let wanted: DynamicObject = serde_json::from_value(object.clone())?;
            let request = async || api.create(&PostParams::default(), &wanted).await;
            match self.cluster.call(&format!("create {} {}", created.kind, created.name), request).await {
                Ok(_) | Err(Error::Request { code: Some(409), .. }) => {}
                Err(Error::Request { code: Some(404 | 405), doing, .. }) => {
                    let why =
                        "its CRD is missing or still being deleted; install the CRDs again, and repeat the command";
                    return Err(Error::Recovery(format!("cannot {doing}: {why}")));
                }
                Err(error) => return Err(error),
            }
        }
        if !self.created.contains(&created) {
            self.created.push(created);
        }
        Ok(())
    }
}
