//! Snapshot options, from the class's parameters and the snapshot object's annotations.

use std::collections::HashMap;

use ballast_api::k8s::class::csi::{RESERVED, is_object_name};
use ballast_api::k8s::labels::SNAPSHOT_TIME;
use ballast_input::{Keys, Warnings, quoted, text};
use k8s_openapi::jiff::Timestamp;
use kube::api::{ApiResource, DynamicObject, GroupVersionKind, ListParams};
use kube::{Api, ResourceExt as _};
use tonic::Status;
use uuid::Uuid;

use super::cluster::{Cluster, api_error, get};

const FREEZE: &str = "fsFreeze";
/// A misspelt name must not give snapshots without a freeze.
const KEYS: Keys = Keys::new("parameter", &[FREEZE]).safety(&[FREEZE, "freeze"]);

/// The parameters of a VolumeSnapshotClass or VolumeGroupSnapshotClass.
#[derive(Debug, Default)]
pub(super) struct Class {
    pub(super) freeze: bool,
    ignored: Vec<String>,
}

impl Class {
    pub(super) fn parse(parameters: &HashMap<String, String>) -> Result<Self, Status> {
        let (mut freeze, mut warnings) = (None, Warnings::default());
        for (name, value) in parameters.iter().filter(|(name, _)| !name.starts_with(RESERVED)) {
            let known = KEYS.resolve(name, &value.as_str().into(), &mut warnings);
            if known.map_err(|error| Status::invalid_argument(error.to_string()))?.is_none() {
                continue;
            }
            let invalid = |problem: &str| Status::invalid_argument(format!("parameter {FREEZE} {problem}"));
            let flag = text::flag(text::trim(value)).ok_or_else(|| invalid("must be true or false"))?;
            if freeze.replace(flag).is_some() {
                return Err(invalid("is set twice"));
            }
        }
        Ok(Self { freeze: freeze.unwrap_or(false), ignored: warnings.into_vec() })
    }

    /// A past second was not frozen, and the default class must still work for it.
    pub(super) fn for_the_past(mut self) -> Self {
        if std::mem::take(&mut self.freeze) {
            self.ignored.push(format!("parameter {FREEZE} has no effect with {SNAPSHOT_TIME}"));
        }
        self
    }

    /// Reports the parameters that have no effect.
    pub(super) async fn warn(&self, cluster: &Cluster, volume: &str) -> Result<(), Status> {
        if !self.ignored.is_empty()
            && let Some(volume) = cluster.find(volume).await?
        {
            let note = format!("Snapshot class: {}", self.ignored.join("; "));
            cluster.events.warning(&volume, "IgnoredField", &note).await;
        }
        Ok(())
    }
}

/// An API group and a kind.
pub(super) struct Kind(&'static str, &'static str);

pub(super) const SNAPSHOT: Kind = Kind("snapshot.storage.k8s.io", "VolumeSnapshot");
pub(super) const GROUP_SNAPSHOT: Kind = Kind("groupsnapshot.storage.k8s.io", "VolumeGroupSnapshot");

/// The past second that the object behind a request asks for. Fails if that object cannot be read.
pub(super) async fn time(
    cluster: &Cluster,
    kind: &Kind,
    name: &str,
    parameters: &HashMap<String, String>,
) -> Result<Option<u64>, Status> {
    let object = requester(cluster, kind, name, parameters).await?;
    let Some(written) = object.as_ref().and_then(|object| object.annotations().get(SNAPSHOT_TIME)) else {
        return Ok(None);
    };
    // A relative time would mean another second at each retry.
    let second = text::trim(written).parse::<Timestamp>().ok().and_then(|time| time.as_second().try_into().ok());
    second.map(Some).ok_or_else(|| {
        let expected = "an RFC 3339 time with its zone, such as 2026-03-01T14:05:09Z";
        Status::invalid_argument(format!("annotation {SNAPSHOT_TIME} is {}; expected {expected}", quoted(written)))
    })
}

/// `None` if the request does not come from the snapshotter.
async fn requester(
    cluster: &Cluster,
    &Kind(group, kind): &Kind,
    name: &str,
    parameters: &HashMap<String, String>,
) -> Result<Option<DynamicObject>, Status> {
    let resource = ApiResource::from_gvk(&GroupVersionKind::gvk(group, "v1", kind));
    let parameter = |key: &str| parameters.get(&format!("{RESERVED}{}/{key}", kind.to_ascii_lowercase()));
    // By default the snapshotter's names are a prefix and the object's uid.
    let uid = name.split_once('-').map(|(_, uid)| uid).filter(|uid| Uuid::try_parse(uid).is_ok());
    let candidates = match parameter("namespace").zip(parameter("name")) {
        Some((namespace, name)) if is_object_name(namespace) => {
            let api = Api::<DynamicObject>::namespaced_with(cluster.client.clone(), namespace, &resource);
            Vec::from_iter(get(&api, name).await?)
        }
        Some(_) => Vec::new(),
        // A snapshotter without --extra-create-metadata.
        None if uid.is_some() => {
            let api = Api::<DynamicObject>::all_with(cluster.client.clone(), &resource);
            api.list(&ListParams::default()).await.map_err(api_error)?.items
        }
        None => return Ok(None),
    };
    let object = candidates.into_iter().find(|object| uid.is_none() || object.metadata.uid.as_deref() == uid);
    object.map(Some).ok_or_else(|| Status::failed_precondition(format!("the {kind} of {name:?} does not exist")))
}
