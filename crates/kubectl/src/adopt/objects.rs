//! Creates the objects of a record. Only the kinds listed here are created, whatever the record holds.

use kube::Api;
use kube::api::{ApiResource, DynamicObject, GroupVersionKind, Patch, PatchParams, PostParams};
use serde::Serialize;
use serde_json::{Value, json};

use super::Run;
use crate::error::Error;

/// Group, version and kind, in the order of creation. Pools precede their claim, which would otherwise make new ones.
const KINDS: [(&str, &str, &str); 11] = [
    ("openebs.io", "v1alpha1", "CStorPool"),
    ("openebs.io", "v1alpha1", "StoragePoolClaim"),
    ("cstor.openebs.io", "v1", "CStorPoolCluster"),
    ("", "v1", "Namespace"),
    ("", "v1", "PersistentVolumeClaim"),
    ("", "v1", "PersistentVolume"),
    ("snapshot.storage.k8s.io", "v1", "VolumeSnapshotContent"),
    ("snapshot.storage.k8s.io", "v1", "VolumeSnapshot"),
    ("openebs.io", "v1alpha1", "VolumeHistory"),
    ("openebs.io", "v1alpha1", "CStorVolume"),
    ("openebs.io", "v1alpha1", "VolumeStandby"),
];

/// An object that was missing.
#[derive(Debug, PartialEq, Serialize)]
pub(super) struct Created {
    pub(super) kind: String,
    /// With its namespace, if it has one.
    pub(super) name: String,
}

/// The position of an object in the order of creation.
pub(super) fn rank(object: &Value) -> Option<usize> {
    KINDS.iter().position(|(_, _, kind)| object["kind"] == *kind)
}

pub(super) fn name(object: &Value) -> &str {
    object["metadata"]["name"].as_str().unwrap_or_default()
}

impl Run<'_> {
    fn api_for(&self, object: &Value) -> Option<Api<DynamicObject>> {
        let (group, version, kind) = KINDS[rank(object)?];
        let (client, resource) =
            (self.cluster.client.clone(), ApiResource::from_gvk(&GroupVersionKind::gvk(group, version, kind)));
        Some(match object["metadata"]["namespace"].as_str() {
            Some(namespace) => Api::namespaced_with(client, namespace, &resource),
            None => Api::all_with(client, &resource),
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
