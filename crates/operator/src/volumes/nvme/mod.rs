//! What a volume needs to be served over NVMe/TCP, and the change from one protocol to the other.

mod objects;
mod routes;

use ballast_api::k8s::{CStorVolume, frontend};
use kube::api::{Patch, PatchParams};
use kube::{Api, ResourceExt as _};
use serde_json::json;

pub(super) use self::objects::{changes_protocol, extend_deployment, extend_service};
pub(super) use self::routes::ensure_routes;
use crate::api;
use crate::error::Error;

/// Records the volume's IQN or NQN, which puts its protocol into effect.
pub(super) async fn record_name(volumes: &Api<CStorVolume>, volume: &mut CStorVolume) -> Result<(), Error> {
    let name = frontend::next_name(volume);
    if volume.spec.iqn.as_ref() == Some(&name) {
        return Ok(());
    }
    let patch = json!({ "metadata": { "resourceVersion": volume.resource_version() }, "spec": { "iqn": name } });
    match volumes.patch(&volume.name_any(), &PatchParams::default(), &Patch::Merge(patch)).await {
        Ok(updated) => *volume = updated,
        // It may have been attached. The watch will deliver the newer object.
        Err(error) if api::is_code(&error, 409) => {}
        Err(error) => return Err(error.into()),
    }
    Ok(())
}

/// A note for the volume's status while its settings name another protocol than it has.
pub(super) fn note(volume: &CStorVolume) -> Option<String> {
    frontend::next(volume).err().map(|obstacle| obstacle.to_string())
}
