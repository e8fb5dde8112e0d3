//! The VolumeSnapshots that a revert reads or creates.

use ballast_api::k8s::attachments::DRIVER;
use ballast_api::k8s::{CStorVolume, VolumeRevert, labels};
use ballast_kubeutil::write::is_status;
use jiff::SignedDuration;
use kube::api::{ApiResource, DeleteParams, DynamicObject, GroupVersionKind, ListParams, PostParams};
use kube::{Api, ResourceExt as _};
use serde_json::json;

use crate::controllers::context::Context;
use crate::controllers::error::Error;
use crate::model::revert::{self as record, Taken};
use crate::model::{created, names};

/// The snapshot controller reports errors that pass, and never gives up.
const READY_DEADLINE: SignedDuration = SignedDuration::from_mins(10);
const IS_DEFAULT: &str = "snapshot.storage.kubernetes.io/is-default-class";

/// What a revert creates a snapshot for. These have no owner, so they outlive the VolumeRevert.
#[derive(Clone, Copy)]
pub(super) enum Role {
    Source,
    Before,
}

impl Role {
    pub(super) fn name(self, revert: &VolumeRevert) -> String {
        let role = match self {
            Self::Source => "source",
            Self::Before => "before",
        };
        names::for_revert(&revert.name_any(), role, &revert.uid().unwrap_or_default())
    }
}

fn kind(name: &str, plural: &str) -> ApiResource {
    ApiResource::from_gvk_with_plural(&GroupVersionKind::gvk("snapshot.storage.k8s.io", "v1", name), plural)
}

fn snapshot_kind() -> ApiResource {
    kind("VolumeSnapshot", "volumesnapshots")
}

fn api(context: &Context, revert: &VolumeRevert) -> Api<DynamicObject> {
    Api::namespaced_with(context.client.clone(), &revert.namespace().unwrap_or_default(), &snapshot_kind())
}

/// A VolumeSnapshot in the revert's namespace.
pub(super) async fn get(context: &Context, revert: &VolumeRevert, name: &str) -> Result<Option<DynamicObject>, Error> {
    read(api(context, revert), name).await
}

/// Unlike `get_opt`, this also accepts the plain-text 404 of a cluster without the snapshot CRDs.
async fn read(api: Api<DynamicObject>, name: &str) -> Result<Option<DynamicObject>, Error> {
    let result = api.get(name).await;
    if is_status(&result, 404) { Ok(None) } else { Ok(Some(result?)) }
}

/// The VolumeSnapshotClass for new snapshots.
pub(super) async fn class(context: &Context, revert: &VolumeRevert) -> Result<String, Error> {
    let kind = kind("VolumeSnapshotClass", "volumesnapshotclasses");
    let all = Api::<DynamicObject>::all_with(context.client.clone(), &kind).list(&ListParams::default()).await;
    if is_status(&all, 404) {
        return Err(Error::Failed(String::from("a revert takes a VolumeSnapshot, but the cluster has no such CRD")));
    }
    let wanted = revert.spec.volume_snapshot_class_name.as_ref();
    let fits = |class: &DynamicObject| {
        class.data["driver"] == DRIVER && wanted.is_none_or(|wanted| *wanted == class.name_any())
    };
    let rank =
        |class: DynamicObject| (class.annotations().get(IS_DEFAULT).is_none_or(|is| is != "true"), class.name_any());
    let (_, name) = all?.into_iter().filter(fits).map(rank).min().ok_or_else(|| {
        let named = wanted.map(|name| format!(" {name}")).unwrap_or_default();
        Error::Failed(format!("there is no VolumeSnapshotClass{named} for the driver {DRIVER}"))
    })?;
    Ok(name)
}

/// The snapshot behind a VolumeSnapshot, if that is bound and is one of `volume`.
pub(super) async fn resolve(context: &Context, snapshot: &DynamicObject, volume: &CStorVolume) -> Result<Taken, Error> {
    let (name, status) = (snapshot.name_any(), &snapshot.data["status"]);
    if snapshot.metadata.deletion_timestamp.is_some() {
        return Err(Error::Failed(format!("VolumeSnapshot {name} is being deleted")));
    }
    let unready = || {
        let error = status["error"]["message"].as_str().map(|error| format!(": {error}")).unwrap_or_default();
        Error::Waiting(format!("VolumeSnapshot {name} is not ready yet{error}"))
    };
    let content = status["boundVolumeSnapshotContentName"].as_str().filter(|_| status["readyToUse"] == true);
    let kind = kind("VolumeSnapshotContent", "volumesnapshotcontents");
    let content = read(Api::all_with(context.client.clone(), &kind), content.ok_or_else(unready)?).await?;
    // Anyone can name a content in a VolumeSnapshot; only the reference back proves ownership.
    let content = content.filter(|content| content.data["spec"]["volumeSnapshotRef"]["uid"] == json!(snapshot.uid()));
    let content = content.ok_or_else(|| Error::Failed(format!("VolumeSnapshot {name} is not bound to its content")))?;
    let handle = content.data["status"]["snapshotHandle"].as_str().ok_or_else(unready)?;
    match handle.split_once('@').filter(|_| content.data["spec"]["driver"] == DRIVER) {
        Some((of, own)) if of == volume.name_any() => record::taken(volume, own).ok_or_else(|| {
            Error::Waiting(format!(
                "CStorVolume {of} does not list VolumeSnapshot {name} as ready yet; if an older copy of that object was \
                 applied, restore the snapshot into a new PVC once, which lists it again"
            ))
        }),
        _ => Err(Error::Failed(format!(
            "VolumeSnapshot {name} is not a snapshot of this PVC's volume; restore it into a new PVC instead"
        ))),
    }
}

/// Creates the snapshot if it does not exist, and is `Waiting` until it is ready. `time` is RFC 3339.
pub(super) async fn ensure(
    context: &Context,
    revert: &VolumeRevert,
    role: Role,
    volume: &CStorVolume,
    time: Option<String>,
) -> Result<Taken, Error> {
    let name = role.name(revert);
    let snapshot = match get(context, revert, &name).await? {
        Some(snapshot) => snapshot,
        None => {
            let source = json!({"persistentVolumeClaimName": revert.spec.claim_name});
            let spec = json!({"source": source, "volumeSnapshotClassName": class(context, revert).await?});
            let mut snapshot = DynamicObject::new(&name, &snapshot_kind()).data(json!({"spec": spec}));
            snapshot.annotations_mut().extend(time.map(|time| (labels::SNAPSHOT_TIME.to_owned(), time)));
            api(context, revert).create(&PostParams::default(), &snapshot).await?
        }
    };
    match resolve(context, &snapshot, volume).await {
        Err(Error::Waiting(reason)) if context.services.now().duration_since(created(&snapshot)) > READY_DEADLINE => {
            delete(context, revert, role).await?;
            Err(Error::Failed(format!("gave up after ten minutes: {reason}")))
        }
        result => result,
    }
}

pub(super) async fn delete(context: &Context, revert: &VolumeRevert, role: Role) -> Result<(), Error> {
    let result = api(context, revert).delete(&role.name(revert), &DeleteParams::default()).await;
    if is_status(&result, 404) { Ok(()) } else { Ok(result.map(drop)?) }
}
