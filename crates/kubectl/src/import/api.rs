//! The reads and writes of an import.

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use k8s_openapi::api::storage::v1::VolumeAttachment;
use kube::{Api, ResourceExt as _};
use serde_json::{Value, json};

use super::objects::volume_of;
use super::plan::World;
use super::problem::Problem;
use super::record::{KEY, Phase, Record};
use crate::error::Error;
use crate::mover::cluster::{Cluster, Object, unless};
use crate::mover::users::names_claim;

impl From<Problem> for Error {
    fn from(problem: Problem) -> Self {
        Self::Import(problem.to_string())
    }
}

/// The cluster, and the PVC that is imported.
pub(super) struct Target {
    pub(super) cluster: Cluster,
    pub(super) namespace: String,
    pub(super) name: String,
}

impl Target {
    pub(super) fn claims(&self) -> Api<PersistentVolumeClaim> {
        self.cluster.within(&self.namespace)
    }

    pub(super) fn pods(&self) -> Api<Pod> {
        self.cluster.within(&self.namespace)
    }

    pub(super) async fn claim(&self, name: &str) -> Result<Option<PersistentVolumeClaim>, Error> {
        self.cluster.get(&self.claims(), name).await
    }

    pub(super) async fn volume(&self, name: &str) -> Result<Option<PersistentVolume>, Error> {
        self.cluster.get(&self.cluster.all(), name).await
    }

    /// The unfinished import of this name, or the finished one that gave the claim its volume.
    pub(super) async fn find(&self) -> Result<Option<(PersistentVolume, Record)>, Error> {
        let here = |volume: &PersistentVolume| {
            let reference = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref());
            reference.is_none_or(|reference| reference.namespace.as_ref() == Some(&self.namespace))
        };
        let volumes = self.cluster.list(&self.cluster.all(), KEY, here).await?;
        let (claim, mut finished) = (self.claim(&self.name).await?, None);
        for volume in volumes {
            let is_ours = |record: &Record| record.name() == self.name && record.namespace() == self.namespace;
            let Some(record) = Record::of(&volume)?.filter(is_ours) else { continue };
            if record.phase != Phase::Done {
                return Ok(Some((volume, record)));
            }
            if claim.as_ref().and_then(volume_of) == record.new_volume.as_deref() {
                finished = Some((volume, record));
            }
        }
        Ok(finished)
    }

    /// `None` if the volume has no record any more. The record is read first, so the rest is at least as new.
    pub(super) async fn observe(&self, old: &str) -> Result<Option<World>, Error> {
        let missing = || Problem::Missing { kind: "PersistentVolume", name: old.to_owned() };
        let old = self.volume(old).await?.ok_or_else(missing)?;
        let Some(record) = Record::of(&old)? else { return Ok(None) };
        let (staging, source) = (self.claim(&record.staging_name()).await?, self.claim(&record.source_name()).await?);
        let new = match record.new_volume.as_deref().or(staging.as_ref().and_then(volume_of)) {
            Some(name) => self.volume(name).await?,
            None => None,
        };
        let is_mover = |pod: &Pod| pod.labels().get(KEY) == Some(&record.id);
        let pods = self.cluster.list(&self.pods(), "", |pod| is_mover(pod) || names_claim(pod, &self.name)).await?;
        let (movers, users) = pods.into_iter().partition(is_mover);
        let claim = self.claim(&self.name).await?;
        let mut world = World { old, record, new, claim, staging, source, movers, users, attached_to: None };
        if matches!(world.record.phase, Phase::Copying | Phase::Verifying) && world.mover().is_none() {
            let names: Vec<String> = world.new.iter().chain([&world.old]).map(|volume| volume.name_any()).collect();
            let ours = |each: &VolumeAttachment| {
                each.spec.source.persistent_volume_name.as_ref().is_some_and(|name| names.contains(name))
            };
            world.attached_to =
                self.cluster.list(&self.cluster.all(), "", ours).await?.pop().map(|each| each.spec.node_name);
        }
        Ok(Some(world))
    }

    /// A merge patch that applies only to the version that was read. Returns whether it is known to have applied.
    pub(super) async fn patch(&self, volume: &PersistentVolume, mut patch: Value) -> Result<bool, Error> {
        patch["metadata"]["resourceVersion"] = json!(volume.resource_version());
        match self.cluster.merge(&self.cluster.all::<PersistentVolume>(), &volume.name_any(), &patch).await {
            Err(Error::Request { code: Some(409), .. }) => Ok(false),
            other => other.map(|()| true),
        }
    }

    /// Replaces or removes the record, together with a patch of the spec.
    pub(super) async fn save(
        &self,
        old: &PersistentVolume,
        record: Option<&Record>,
        spec: Value,
    ) -> Result<bool, Error> {
        let (id, text) = (record.map(|record| &record.id), record.map(serde_json::to_string).transpose()?);
        self.patch(old, json!({"metadata": {"labels": {KEY: id}, "annotations": {KEY: text}}, "spec": spec})).await
    }

    /// Kubernetes binds an existing volume in preference to a new one, and the copy erases its destination.
    pub(super) async fn check_no_unclaimed_volume(&self, class: &str) -> Result<(), Error> {
        let is_unclaimed = |volume: &PersistentVolume| {
            let spec = volume.spec.as_ref();
            spec.is_some_and(|spec| spec.claim_ref.is_none() && spec.storage_class_name.as_deref() == Some(class))
        };
        match self.cluster.list(&self.cluster.all::<PersistentVolume>(), "", is_unclaimed).await?.pop() {
            Some(volume) => Err(Problem::UnclaimedVolume(volume.name_any()).into()),
            None => Ok(()),
        }
    }

    /// Asks whether a quota, Pod Security or a webhook would refuse the object.
    pub(super) async fn admit<K: Object>(&self, api: &Api<K>, object: &K) -> Result<(), Error> {
        // A webhook with side effects refuses every dry run with 400.
        unless(&[400], self.cluster.create(api, object, true).await)
    }
}
