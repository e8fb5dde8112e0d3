//! The VolumeSnapshots or VolumeGroupSnapshots of a schedule.

use ballast_api::k8s::backup::SCHEDULE;
use ballast_api::k8s::backup::extended::{SOURCE_VOLUME, VolumeSchedule};
use ballast_kubeutil::write::is_status;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::api::{ApiResource, DynamicObject, GroupVersionKind, ListParams, PostParams};
use kube::{Api, ResourceExt as _};
use serde_json::{Value, json};

use crate::controllers::context::Context;
use crate::controllers::error::Error;
use crate::model::created;
use crate::model::schedule::{Outcome, Run};

fn kind(schedule: &VolumeSchedule) -> ApiResource {
    ApiResource::from_gvk(&match schedule.spec.group {
        Some(_) => GroupVersionKind::gvk("groupsnapshot.storage.k8s.io", "v1", "VolumeGroupSnapshot"),
        None => GroupVersionKind::gvk("snapshot.storage.k8s.io", "v1", "VolumeSnapshot"),
    })
}

pub(super) fn api(context: &Context, schedule: &VolumeSchedule) -> Api<DynamicObject> {
    Api::namespaced_with(context.client.clone(), &schedule.namespace().unwrap_or_default(), &kind(schedule))
}

pub(super) fn created_by(schedule: &VolumeSchedule) -> ListParams {
    ListParams::default().labels(&format!("{SCHEDULE}={}", schedule.name_any()))
}

/// A group is one run, with no claim and the list of its volumes as its volume.
pub(super) async fn runs(context: &Context, schedule: &VolumeSchedule) -> Result<Vec<Run>, Error> {
    let all = api(context, schedule).list(&created_by(schedule)).await;
    if is_status(&all, 404) {
        return Err(Error::Blocked(format!("the cluster has no {} CRDs", kind(schedule).kind)));
    }
    let claims = context.beside::<PersistentVolumeClaim>(schedule).list(&ListParams::default()).await?;
    let claim_of = |snapshot: &DynamicObject| {
        snapshot.data["spec"]["source"]["persistentVolumeClaimName"].as_str().unwrap_or_default().to_owned()
    };
    // Earlier releases set no annotation. A snapshot that is younger than its PVC is of that PVC's volume.
    let current_volume = |snapshot: &DynamicObject| {
        let name = claim_of(snapshot);
        let claim = claims.iter().find(|claim| claim.name_any() == name && created(*claim) <= created(snapshot))?;
        claim.spec.as_ref()?.volume_name.clone()
    };
    let run = |snapshot: &DynamicObject| Run {
        name: snapshot.name_any(),
        uid: snapshot.uid().unwrap_or_default(),
        claim: claim_of(snapshot),
        volume: snapshot
            .annotations()
            .get(SOURCE_VOLUME)
            .cloned()
            .or_else(|| current_volume(snapshot))
            .unwrap_or_default(),
        is_being_verified: false,
        created: created(snapshot),
        outcome: match &snapshot.data["status"] {
            status if status["readyToUse"] == true => Outcome::Succeeded,
            status if status["error"].is_object() => Outcome::Failed,
            _ => Outcome::InProgress,
        },
    };
    // An adopted or restored snapshot has the schedule's label, but neither its volume nor its date.
    let is_own = |snapshot: &&DynamicObject| {
        snapshot.metadata.deletion_timestamp.is_none()
            && snapshot.data["spec"]["source"]["volumeSnapshotContentName"].is_null()
    };
    Ok(all?.iter().filter(is_own).map(run).collect())
}

pub(super) async fn create(
    context: &Context,
    schedule: &VolumeSchedule,
    name: &str,
    (claim, volume): (&str, &str),
) -> Result<(), Error> {
    let mut spec = json!({"source": {"persistentVolumeClaimName": claim}});
    if let Some(class) = schedule.spec.snapshot.as_ref().and_then(|spec| spec.volume_snapshot_class_name.as_ref()) {
        spec["volumeSnapshotClassName"] = json!(class);
    }
    post(context, schedule, name, spec, volume).await
}

/// Only a group of the same `volumes` can displace this one.
pub(super) async fn create_group(
    context: &Context,
    schedule: &VolumeSchedule,
    name: &str,
    mut volumes: Vec<String>,
) -> Result<(), Error> {
    let mut spec = json!({"source": {"selector": schedule.spec.selector.clone().unwrap_or_default()}});
    if let Some(class) = schedule.spec.group.as_ref().and_then(|spec| spec.volume_group_snapshot_class_name.as_ref()) {
        spec["volumeGroupSnapshotClassName"] = json!(class);
    }
    volumes.sort();
    post(context, schedule, name, spec, &volumes.join(",")).await
}

async fn post(
    context: &Context,
    schedule: &VolumeSchedule,
    name: &str,
    spec: Value,
    volume: &str,
) -> Result<(), Error> {
    let mut snapshot = DynamicObject::new(name, &kind(schedule)).data(json!({"spec": spec}));
    snapshot.labels_mut().insert(SCHEDULE.to_owned(), schedule.name_any());
    snapshot.annotations_mut().insert(SOURCE_VOLUME.to_owned(), volume.to_owned());
    let result = api(context, schedule).create(&PostParams::default(), &snapshot).await.map(drop);
    // An interrupted run has created it already.
    if is_status(&result, 409) { Ok(()) } else { Ok(result?) }
}
