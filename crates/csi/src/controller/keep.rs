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
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, PersistentVolumeClaimSpec};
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
const MAX_ANNOTATION_BYTES: usize = 16 << 10;
const PAGE: u32 = 500;
/// The PVC annotations with these prefixes belong to controllers, not to the owner of the PVC.
const CONTROLLED: [&str; 4] =
    ["pv.kubernetes.io/", "volume.kubernetes.io/", "volume.beta.kubernetes.io/storage-provisioner", "openebs.io/"];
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
    /// Helm and `kubectl apply` recognize their objects by these.
    #[serde(default)]
    annotations: BTreeMap<String, String>,
    /// Only the fields that no later `kubectl apply` could add.
    #[serde(default)]
    spec: PersistentVolumeClaimSpec,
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
        let PersistentVolumeClaimSpec { data_source, data_source_ref, selector, .. } =
            claim.spec.clone().unwrap_or_default();
        let noted = ClaimLabels {
            claim: claim.name_any(),
            labels: own.take(MAX_LABELS).collect(),
            request: request.cloned(),
            is_temporary: is_temporary(claim),
            annotations: own_annotations(claim),
            spec: PersistentVolumeClaimSpec { data_source, data_source_ref, selector, ..Default::default() },
        };
        noted.write(volume);
    }
}

/// As many as fit, the shortest first.
fn own_annotations(claim: &PersistentVolumeClaim) -> BTreeMap<String, String> {
    let mut own = Vec::from_iter(claim.annotations().clone());
    own.retain(|(key, _)| !CONTROLLED.iter().any(|prefix| key.starts_with(prefix)));
    own.sort_by_key(|(_, value)| value.len());
    let mut bytes = 0;
    let fits = |(key, value): &(String, String)| {
        bytes += key.len() + value.len();
        bytes <= MAX_ANNOTATION_BYTES
    };
    own.into_iter().take_while(fits).collect()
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
    kept.claim.spec = noted.as_ref().map(|noted| noted.spec.clone());
    kept.claim.metadata.annotations =
        noted.as_ref().map(|noted| noted.annotations.clone()).filter(|all| !all.is_empty());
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

fn refers_to(persistent: &PersistentVolume, handle: &str) -> bool {
    let source = persistent.spec.as_ref().and_then(|spec| spec.csi.as_ref());
    source.is_some_and(|source| source.driver == DRIVER && source.volume_handle == handle)
}

/// All PersistentVolumes with this handle. One that was written by hand can have any name.
pub(super) async fn persistent_volumes(cluster: &Cluster, handle: &str) -> Result<Vec<PersistentVolume>, Status> {
    let api = Api::<PersistentVolume>::all(cluster.client.clone());
    let (mut params, mut found) = (ListParams::default().limit(PAGE), Vec::new());
    loop {
        let page = api.list(&params).await.map_err(api_error)?;
        found.extend(page.items.into_iter().filter(|persistent| refers_to(persistent, handle)));
        params.continue_token = page.metadata.continue_.filter(|token| !token.is_empty());
        if params.continue_token.is_none() {
            return Ok(found);
        }
    }
}

async fn persistent_volume(cluster: &Cluster, handle: &str) -> Result<Option<PersistentVolume>, Status> {
    match get(&Api::<PersistentVolume>::all(cluster.client.clone()), handle).await? {
        Some(named) if refers_to(&named, handle) => Ok(Some(named)),
        _ => Ok(persistent_volumes(cluster, handle).await?.into_iter().next()),
    }
}

/// Warns if an earlier PVC of this name can be undeleted. A StatefulSet replaces a deleted PVC with an empty one.
pub(super) async fn warn_of_predecessor(cluster: &Cluster, volume: &CStorVolume, claim: &PersistentVolumeClaim) {
    let Some(label) = volume.labels().get(labels::PERSISTENT_VOLUME_CLAIM).filter(|_| will_be_kept(volume)) else {
        return;
    };
    let namesakes = ListParams::default().labels(&format!("{}={label}", labels::PERSISTENT_VOLUME_CLAIM));
    let is_predecessor = |other: &CStorVolume| {
        let kept = Kept::of(other).and_then(Result::ok);
        kept.is_some_and(|kept| {
            (kept.claim.namespace(), kept.claim.name_any()) == (claim.namespace(), claim.name_any())
        })
    };
    if let Some(kept) = cluster.volumes.list(&namesakes).await.into_iter().flatten().find(is_predecessor) {
        let note = format!(
            "this PVC gets a new volume, but the volume of a deleted PVC of this name is kept; to use that, stop the \
             workload, delete this PVC, and run `kubectl ballast undelete {} -n {} --volume {}`",
            claim.name_any(),
            claim.namespace().unwrap_or_default(),
            kept.name_any()
        );
        cluster.events.warning(claim, "EarlierVolumeKept", &note).await;
    }
}
