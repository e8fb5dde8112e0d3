//! Records what is needed to bind a deleted PVC's volume again. The operator ends the keeping.

use std::collections::BTreeMap;
use std::time::{SystemTime, UNIX_EPOCH};

use ballast_api::k8s::backup::RESTORING;
use ballast_api::k8s::config::{Config, KEEP_DELETED};
use ballast_api::k8s::history::TEMPORARY_CLONE;
use ballast_api::k8s::records::Record;
use ballast_api::k8s::standby::{DRILL, STANDBY};
use ballast_api::k8s::undelete::Kept;
use ballast_api::k8s::{CStorVolume, labels};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kube::api::{ListParams, ObjectMeta};
use kube::{Api, ResourceExt as _};
use serde::{Deserialize, Serialize};
use tonic::Status;

use super::capacity::size_for;
use super::cluster::{Cluster, api_error, get};
use super::records::bytes;
use crate::identity::DRIVER;
use crate::proto::CapacityRange;

/// Keeps the records well below Kubernetes' 256 KiB limit for annotations.
const MAX_LABELS: usize = 64;
/// Annotations of a PersistentVolume that would be false for its successor.
const STALE: [&str; 2] = ["pv.kubernetes.io/bound-by-controller", "kubectl.kubernetes.io/last-applied-configuration"];

/// The PVC is gone by the time of DeleteVolume, so its labels are recorded in advance.
#[derive(Serialize, Deserialize)]
struct ClaimLabels {
    claim: String,
    labels: BTreeMap<String, String>,
    /// The size that it requests, which the volume's is rounded up from.
    request: Option<Quantity>,
    is_temporary: bool,
}

impl Record for ClaimLabels {
    const KEY: &'static str = "openebs.io/claim-labels";
}

/// An unreadable time is an error, because taking it for 0 would destroy the volume.
fn keep_s(volume: &CStorVolume) -> Result<u64, Status> {
    let Some(text) = volume.annotations().get(labels::CONFIG).filter(|text| text.contains(KEEP_DELETED)) else {
        return Ok(0);
    };
    let seconds = Config::parse(text).and_then(|config| config.keep_deleted());
    seconds.map_err(|error| Status::failed_precondition(format!("CStorVolume {}: {error}", volume.name_any())))
}

fn will_be_kept(volume: &CStorVolume) -> bool {
    keep_s(volume).is_ok_and(|seconds| seconds > 0)
}

pub(super) fn note_labels(volume: &mut CStorVolume, claim: &PersistentVolumeClaim) {
    if will_be_kept(volume) {
        let own = claim.labels().clone().into_iter().filter(|(key, _)| ![STANDBY, DRILL].contains(&key.as_str()));
        let request = claim.spec.as_ref().and_then(|spec| spec.resources.as_ref()?.requests.as_ref()?.get("storage"));
        let noted = ClaimLabels {
            claim: claim.name_any(),
            labels: own.take(MAX_LABELS).collect(),
            request: request.cloned(),
            is_temporary: is_temporary(claim),
        };
        noted.write(volume);
    }
}

/// Whether a drill or a search has created the clone. One that a user has requested has no owner.
fn is_temporary(claim: &PersistentVolumeClaim) -> bool {
    let has = |label: &str| claim.labels().contains_key(label);
    has(DRILL) || (has(TEMPORARY_CLONE) && !claim.owner_references().is_empty())
}

/// False if the volume was expanded after the request was recorded.
fn is_current(request: &Quantity, persistent: &PersistentVolume) -> bool {
    let capacity = persistent.spec.as_ref().and_then(|spec| spec.capacity.as_ref()?.get("storage"));
    let range = CapacityRange { required_bytes: bytes(&request.0), limit_bytes: 0 };
    capacity.is_some_and(|capacity| size_for(range, 0).is_ok_and(|size| size == bytes(&capacity.0)))
}

/// Records the labels that the volume's PVC has now.
pub(super) async fn refresh_labels(cluster: &Cluster, volume: &CStorVolume) -> Result<(), Status> {
    if !will_be_kept(volume) {
        return Ok(());
    }
    let name = volume.name_any();
    let bound = persistent_volume(cluster, &name).await?.and_then(|found| found.spec?.claim_ref);
    let Some((namespace, claim)) = bound.and_then(|bound| bound.namespace.zip(bound.name)) else { return Ok(()) };
    let claims = Api::<PersistentVolumeClaim>::namespaced(cluster.client.clone(), &namespace);
    let Some(claim) = get(&claims, &claim).await? else { return Ok(()) };
    let note = |volume: &mut CStorVolume| {
        note_labels(volume, &claim);
        Ok(())
    };
    cluster.update(&name, note).await
}

/// `None` if the volume is not to be kept.
pub(super) async fn record(cluster: &Cluster, volume: &CStorVolume) -> Result<Option<Kept>, Status> {
    let (name, keep_s) = (volume.name_any(), keep_s(volume)?);
    if keep_s == 0 || volume.annotations().contains_key(RESTORING) {
        return Ok(None);
    }
    let Some(mut old) = persistent_volume(cluster, &name).await? else { return Ok(None) };
    // A delayed repeat of the call that an undelete has undone. The new PersistentVolume may not be bound yet.
    let is_released = old.status.as_ref().is_some_and(|status| status.phase.as_deref() == Some("Released"));
    let Some(bound) = old.spec.as_mut().and_then(|spec| spec.claim_ref.take()).filter(|_| is_released) else {
        return Err(Status::failed_precondition(format!("the PersistentVolume of volume {name} is not released")));
    };
    old.annotations_mut().retain(|key, _| !STALE.contains(&key.as_str()));
    // An import fills the volume under a temporary PVC, whose labels must not return.
    let noted = ClaimLabels::read(volume).ok().flatten().filter(|noted| Some(&noted.claim) == bound.name.as_ref());
    if noted.as_ref().is_some_and(|noted| noted.is_temporary) {
        return Ok(None);
    }
    let request = noted.as_ref().and_then(|noted| noted.request.clone()).filter(|request| is_current(request, &old));

    let mut kept = Kept::default();
    kept.claim.spec.get_or_insert_default().resources.get_or_insert_default().requests =
        request.map(|request| BTreeMap::from([(String::from("storage"), request)]));
    kept.deleted_s = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    kept.keep_s = keep_s;
    kept.claim.metadata.name = bound.name;
    kept.claim.metadata.namespace = bound.namespace;
    kept.claim.metadata.uid = bound.uid;
    kept.claim.metadata.labels = noted.map(|noted| noted.labels);
    let ObjectMeta { name, labels, annotations, .. } = old.metadata;
    kept.persistent_volume.metadata = ObjectMeta { name, labels, annotations, ..ObjectMeta::default() };
    kept.persistent_volume.spec = old.spec;
    Ok(Some(kept))
}

async fn persistent_volume(cluster: &Cluster, handle: &str) -> Result<Option<PersistentVolume>, Status> {
    let api = Api::<PersistentVolume>::all(cluster.client.clone());
    let refers = |found: &PersistentVolume| {
        let source = found.spec.as_ref().and_then(|spec| spec.csi.as_ref());
        source.is_some_and(|source| source.driver == DRIVER && source.volume_handle == handle)
    };
    let named = get(&api, handle).await?;
    if named.as_ref().is_some_and(refers) {
        return Ok(named);
    }
    // One that was written by hand can have any name.
    Ok(api.list(&ListParams::default()).await.map_err(api_error)?.into_iter().find(refers))
}
