//! Stores each volume's Kubernetes objects beside its replicas, so that they can be created again after their loss.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::time::Duration;

use ballast_api::VolumeId;
use ballast_api::control::{Description, SetDescriptionRequest, VolumeRef};
use ballast_api::k8s::attachments::{DRIVER, TARGET_STOPPED};
use ballast_api::k8s::internal::orphan::{Orphan, portable};
use ballast_api::k8s::records::{SALVAGE_CONFIRM, SALVAGE_FROM, SALVAGE_REPORTED};
use ballast_api::k8s::standby::STANDBY;
use ballast_api::k8s::{CStorVolume, VolumeStandby};
use ballast_api::rewind::{STATUS_ANNOTATION, Window};
use ballast_kubeutil::internal::reclaim::{BOUND_CLAIM, BOUND_TO};
use futures_util::{StreamExt as _, future, stream};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::api::{ApiResource, DynamicObject, GroupVersionKind, ListParams};
use kube::{Api, ResourceExt as _};
use serde_json::{Value, json};
use tokio::time::Instant;
use tonic::Code;

use super::pool_calls::endpoint_of;
use super::usage;
use crate::api;
use crate::context::Context;
use crate::error::Error;
use crate::ids::volume_id;

const INTERVAL: Duration = Duration::from_secs(5);
/// A change is described again after this long, because a snapshot's objects are completed after its record.
const FOLLOW_UP: Duration = Duration::from_secs(20);
/// No watch shows a change to a PVC, a VolumeSnapshot or a VolumeStandby alone.
const REFRESH: Duration = Duration::from_secs(1800);
const CONCURRENCY: usize = 4;
const STEP_TIMEOUT: Duration = Duration::from_secs(60);
/// Snapshots are left out beyond this size, which is below the pools' limit.
const MAX_BYTES: usize = 250 << 10;
const SNAPSHOT_GROUP: &str = "snapshot.storage.k8s.io";

/// The annotations of a CStorVolume that change often, or that are requests which must not return.
const TRANSIENT: [&str; 11] = [
    BOUND_CLAIM,
    BOUND_TO,
    STATUS_ANNOTATION,
    TARGET_STOPPED,
    SALVAGE_FROM,
    SALVAGE_CONFIRM,
    SALVAGE_REPORTED,
    "openebs.io/freeze",
    "openebs.io/frozen",
    "openebs.io/trimmed",
    "openebs.io/followed-attachment",
];

/// Never returns.
pub(crate) async fn run(context: &Context) {
    // By uid: the digest of what was described, and when to describe it again.
    let mut described: HashMap<Option<String>, (u64, Instant)> = HashMap::new();
    loop {
        tokio::time::sleep(INTERVAL).await;
        let (before, mut due) = (std::mem::take(&mut described), Vec::new());
        for volume in context.volumes.state() {
            if volume.metadata.deletion_timestamp.is_some() || !volume.status.as_ref().is_some_and(|s| s.formed) {
                continue;
            }
            let digest = digest(&volume, context);
            match before.get(&volume.uid()).filter(|(old, _)| *old == digest) {
                Some(&(_, next)) if Instant::now() < next => _ = described.insert(volume.uid(), (digest, next)),
                unchanged => due.push(refresh(volume, digest, unchanged.is_some(), context)),
            }
        }
        described.extend(stream::iter(due).buffer_unordered(CONCURRENCY).collect::<Vec<_>>().await);
    }
}

async fn refresh(
    volume: std::sync::Arc<CStorVolume>,
    digest: u64,
    is_unchanged: bool,
    context: &Context,
) -> (Option<String>, (u64, Instant)) {
    let timed_out = |_| Err(Error::NotYet(String::from("it timed out")));
    let result = tokio::time::timeout(STEP_TIMEOUT, store(&volume, context)).await.unwrap_or_else(timed_out);
    if let Err(error) = &result {
        tracing::info!(volume = volume.name_any(), %error, "cannot store a volume's description; will retry");
    }
    (volume.uid(), (digest, Instant::now() + if result.is_ok() && is_unchanged { REFRESH } else { FOLLOW_UP }))
}

/// Changes with everything in the watch caches that the description, or the set of its holders, depends on.
fn digest(volume: &CStorVolume, context: &Context) -> u64 {
    let (name, mut hasher) = (volume.name_any(), DefaultHasher::new());
    (volume.metadata.generation, volume.labels()).hash(&mut hasher);
    volume
        .annotations()
        .iter()
        .filter(|(key, _)| !TRANSIENT.contains(&key.as_str()))
        .for_each(|one| one.hash(&mut hasher));
    context.persistent_volumes_for(&name).iter().for_each(|one| one.metadata.resource_version.hash(&mut hasher));
    freeze(volume, context).is_some().hash(&mut hasher);
    let mut holders = context.replicas_of(&name);
    holders.sort_by_key(|replica| replica.summary.id);
    holders.iter().for_each(|replica| (replica.summary.id, replica.summary.is_healthy).hash(&mut hasher));
    hasher.finish()
}

/// One of the VolumeHistory objects that freeze the volume's history.
fn freeze(volume: &CStorVolume, context: &Context) -> Option<Value> {
    let (name, all) = (volume.name_any(), context.histories.state());
    let own = all.iter().filter(|history| history.frozen_volume() == Some(&*name));
    own.min_by_key(|history| history.name_any()).map(|history| portable(&**history))
}

/// What the pools that respond have stored, with their addresses. Pools of older versions are left out.
pub(super) async fn read(id: VolumeId, context: &Context) -> Result<Vec<(String, Description)>, Error> {
    let calls = context.observations.replicas(id).into_iter().map(async |(pool, _)| {
        let endpoint = endpoint_of(context, &pool)?;
        match context
            .processes
            .description(&endpoint, VolumeRef { volume: id.to_bytes(), ..VolumeRef::default() })
            .await
        {
            Ok(description) => Ok(Some((endpoint, description))),
            Err(error) if error.is(Code::Unimplemented) || error.is(Code::NotFound) => Ok(None),
            Err(error) => Err(Error::from(error)),
        }
    });
    Ok(future::try_join_all(calls).await?.into_iter().flatten().collect())
}

/// The most recent of the `stored` descriptions.
pub(super) fn newest(stored: &[(String, Description)]) -> Orphan {
    let decode = |(_, description): &(String, Description)| {
        let objects = serde_json::from_slice(&description.content).ok()?;
        Some(Orphan { volume: None, revision: description.revision, objects })
    };
    stored.iter().filter_map(decode).max_by_key(|orphan| orphan.revision).unwrap_or_default()
}

/// Brings the descriptions in the volume's pools up to date.
pub(super) async fn store(volume: &CStorVolume, context: &Context) -> Result<(), Error> {
    let id = volume_id(volume)?;
    let stored = read(id, context).await?;
    if stored.is_empty() {
        return Ok(());
    }
    let Orphan { revision, objects, .. } = next(volume, newest(&stored), context).await?;
    let mut wanted = Description::default();
    (wanted.revision, wanted.content) = (revision, json!(objects).to_string().into());
    let calls = stored.iter().filter(|(_, old)| *old != wanted).map(|(endpoint, _)| {
        let mut request = SetDescriptionRequest::default();
        (request.volume, request.description) = (id.to_bytes(), Some(wanted.clone()));
        context.processes.set_description(endpoint, request)
    });
    Ok(future::join_all(calls).await.into_iter().collect::<Result<(), _>>()?)
}

/// The description that follows `old`. Objects are lost one by one, so it keeps those that the volume still refers to.
pub(super) async fn next(volume: &CStorVolume, old: Orphan, context: &Context) -> Result<Orphan, Error> {
    let mut own = CStorVolume::clone(volume);
    own.annotations_mut().retain(|key, _| !TRANSIENT.contains(&key.as_str()));
    let mut objects = vec![portable(&own)];
    match context.persistent_volumes_for(&volume.name_any()).first() {
        Some(persistent) => objects.push(portable(&**persistent)),
        None => objects.extend(old.all("PersistentVolume").cloned()),
    }
    if let Some((namespace, name)) = usage::claim_of(volume, context) {
        let claim = api::get::<PersistentVolumeClaim>(&api::namespaced(&context.client, &namespace), &name).await?;
        let bound_to = |claim: &PersistentVolumeClaim| claim.spec.as_ref().and_then(|spec| spec.volume_name.clone());
        let own_name = objects.get(1).and_then(|persistent| persistent["metadata"]["name"].as_str());
        objects.extend(
            claim.filter(|claim| own_name.is_some() && bound_to(claim).as_deref() == own_name).as_ref().map(portable),
        );
        if let Some(standby) = volume.labels().get(STANDBY).filter(|_| usage::is_standby(volume)) {
            match api::get::<VolumeStandby>(&api::namespaced(&context.client, &namespace), standby).await? {
                Some(standby) => objects.push(portable(&standby)),
                None => objects.extend(old.all("VolumeStandby").cloned()),
            }
        }
        let mut bytes = json!(objects).to_string().len();
        for pair in snapshots(volume, (&namespace, &name), &old, context).await? {
            bytes += json!(pair).to_string().len();
            objects.extend((bytes <= MAX_BYTES).then_some(pair).into_iter().flatten());
        }
    }
    let window = volume.annotations().get(STATUS_ANNOTATION).and_then(|text| serde_json::from_str::<Window>(text).ok());
    let lost_freeze = || old.all("VolumeHistory").next().filter(|_| window.is_some_and(|it| it.frozen)).cloned();
    objects.extend(freeze(volume, context).or_else(lost_freeze));
    Ok(Orphan { volume: None, revision: old.revision + u64::from(objects != old.objects), objects })
}

fn snapshot_kind(kind: &str) -> ApiResource {
    ApiResource::from_gvk(&GroupVersionKind::gvk(SNAPSHOT_GROUP, "v1", kind))
}

/// A VolumeSnapshotContent and its VolumeSnapshot for each snapshot, in the form that binds an existing snapshot.
async fn snapshots(
    volume: &CStorVolume,
    (namespace, claim): (&str, &str),
    old: &Orphan,
    context: &Context,
) -> Result<Vec<[Value; 2]>, Error> {
    let records = usage::snapshots(volume).unwrap_or_default();
    let handles: Vec<String> = records.keys().map(|name| format!("{}@{name}", volume.name_any())).collect();
    let is_own = |handle: &Value| handles.iter().any(|own| handle == own);
    let known = old.all("VolumeSnapshotContent").zip(old.all("VolumeSnapshot"));
    let known = known.filter(|(content, _)| is_own(&content["spec"]["source"]["snapshotHandle"]));
    let mut pairs: Vec<_> = known.map(|(content, snapshot)| [content.clone(), snapshot.clone()]).collect();
    if pairs.len() == handles.len() {
        return Ok(pairs);
    }
    let (client, version) = (&context.client, format!("{SNAPSHOT_GROUP}/v1"));
    let listed: Api<DynamicObject> = Api::namespaced_with(client.clone(), namespace, &snapshot_kind("VolumeSnapshot"));
    let contents: Api<DynamicObject> = Api::all_with(client.clone(), &snapshot_kind("VolumeSnapshotContent"));
    for snapshot in api::list(&listed, &ListParams::default()).await? {
        let source = snapshot.data["spec"]["source"]["persistentVolumeClaimName"].as_str();
        let Some(name) = snapshot.data["status"]["boundVolumeSnapshotContentName"].as_str() else { continue };
        if source.is_some_and(|source| source != claim) || pairs.iter().any(|[one, _]| one["metadata"]["name"] == name)
        {
            continue;
        }
        let Some(DynamicObject { data, .. }) = api::get(&contents, name).await? else { continue };
        let (spec, handle) = (&data["spec"], &data["status"]["snapshotHandle"]);
        if spec["driver"] != DRIVER || !is_own(handle) {
            continue;
        }
        let spec = json!({
            "driver": DRIVER,
            "deletionPolicy": spec["deletionPolicy"],
            "sourceVolumeMode": spec["sourceVolumeMode"],
            "source": { "snapshotHandle": handle },
            "volumeSnapshotRef": { "namespace": namespace, "name": snapshot.name_any() },
        });
        let metadata = json!({ "namespace": namespace, "name": snapshot.name_any(), "labels": snapshot.labels() });
        let source = json!({ "source": { "volumeSnapshotContentName": name } });
        free_name(&mut pairs, &snapshot.name_any());
        pairs.push([
            json!({ "apiVersion": version, "kind": "VolumeSnapshotContent", "metadata": { "name": name }, "spec": spec }),
            json!({ "apiVersion": version, "kind": "VolumeSnapshot", "metadata": metadata, "spec": source }),
        ]);
    }
    Ok(pairs)
}

/// A retained snapshot can outlive its VolumeSnapshot. If another one takes that name, it goes by that of its content.
fn free_name(pairs: &mut [[Value; 2]], name: &str) {
    for [content, snapshot] in pairs.iter_mut().filter(|[_, snapshot]| snapshot["metadata"]["name"] == name) {
        snapshot["metadata"]["name"] = content["metadata"]["name"].clone();
        content["spec"]["volumeSnapshotRef"]["name"] = snapshot["metadata"]["name"].clone();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_retained_snapshot_gives_up_a_name_that_is_used_again() {
        let pair = |content: &str, name: &str| {
            let content = json!({"metadata": {"name": content}, "spec": {"volumeSnapshotRef": {"name": name}}});
            [content, json!({"metadata": {"name": name}})]
        };
        let mut pairs = [pair("one", "nightly"), pair("two", "weekly")];
        free_name(&mut pairs, "nightly");
        assert_eq!(pairs, [pair("one", "one"), pair("two", "weekly")]);
    }
}
