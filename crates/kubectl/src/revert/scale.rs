//! Stops and restarts the workloads that use a PVC.
//!
//! One write scales a workload to zero and records its replica count on it, so a later command can
//! always restart it.

use kube::api::{ApiResource, DynamicObject, GroupVersionKind, ListParams, Patch, PatchParams};
use kube::{Api, Client, ResourceExt as _};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

const STOPPED: &str = "openebs.io/stopped-for-revert";

/// The value of the annotation [`STOPPED`].
#[derive(Serialize, Deserialize)]
struct Stopped {
    replicas: u64,
    /// The name of the VolumeRevert.
    revert: String,
    /// The highest generation that the workload has if nobody changes it after the stop. Release 0.2.0 omits it.
    generation: Option<i64>,
}

/// A Deployment or StatefulSet. Its writes fail with a conflict if it has changed since it was read.
pub(super) struct Workload {
    kind: &'static str,
    api: Api<DynamicObject>,
    object: DynamicObject,
}

pub(super) async fn users(client: &Client, namespace: &str, claim: &str) -> kube::Result<Vec<Workload>> {
    let mut found = Vec::new();
    for kind in ["Deployment", "StatefulSet"] {
        let resource = ApiResource::from_gvk(&GroupVersionKind::gvk("apps", "v1", kind));
        let api = Api::<DynamicObject>::namespaced_with(client.clone(), namespace, &resource);
        let all = api.list(&ListParams::default()).await?.into_iter();
        let workloads = all.map(|object| Workload { kind, api: api.clone(), object });
        found.extend(workloads.filter(|workload| workload.uses(claim)));
    }
    Ok(found)
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

impl Workload {
    pub(super) fn uses(&self, claim: &str) -> bool {
        let spec = &self.object.data["spec"];
        let first = spec["ordinals"]["start"].as_u64().unwrap_or(0);
        let count = self.stopped().map_or(0, |stopped| stopped.replicas).max(self.replicas());
        // A StatefulSet's claims are named TEMPLATE-SET-ORDINAL.
        let is_from = |template: &Value| {
            let prefix = format!("{}-{}-", template["metadata"]["name"].as_str()?, self.object.name_any());
            Some(claim.strip_prefix(&prefix)?.parse::<u64>().ok()?.checked_sub(first)? < count)
        };
        items(&spec["template"]["spec"]["volumes"]).any(|volume| volume["persistentVolumeClaim"]["claimName"] == claim)
            || items(&spec["volumeClaimTemplates"]).any(|template| is_from(template) == Some(true))
    }

    fn replicas(&self) -> u64 {
        self.object.data["spec"]["replicas"].as_u64().unwrap_or(1)
    }

    pub(super) fn title(&self) -> String {
        format!("{} {}", self.kind, self.object.name_any())
    }

    fn stopped(&self) -> Option<Stopped> {
        serde_json::from_str(self.object.annotations().get(STOPPED)?).ok()
    }

    /// The revert that stopped it, unless it may have run since.
    pub(super) fn waits_for(&self) -> Option<String> {
        let is_unchanged =
            |stopped: &Stopped| stopped.generation.is_none() || self.object.metadata.generation <= stopped.generation;
        self.stopped().filter(|stopped| self.replicas() == 0 && is_unchanged(stopped)).map(|stopped| stopped.revert)
    }

    /// Whether someone else has started it after a revert had stopped it.
    pub(super) fn was_restarted(&self) -> bool {
        self.stopped().is_some() && self.waits_for().is_none()
    }

    /// Whether scaling it down makes Kubernetes delete its PVCs.
    pub(super) fn deletes_claims(&self) -> bool {
        self.object.data["spec"]["persistentVolumeClaimRetentionPolicy"]["whenScaled"] == "Delete"
    }

    /// Returns the count that it had, unless it was stopped already.
    pub(super) async fn stop(&self, revert: &str) -> kube::Result<Option<u64>> {
        let running = Some(self.replicas()).filter(|replicas| *replicas > 0);
        if let Some(replicas) = running.or(self.stopped().map(|stopped| stopped.replicas)) {
            let generation = self.object.metadata.generation.map(|generation| generation + 1);
            self.write(0, Some(json!(Stopped { replicas, revert: revert.to_owned(), generation }).to_string())).await?;
        }
        Ok(running)
    }

    /// Returns the new count, if a revert had stopped it. A count that someone has set since is kept.
    pub(super) async fn restart(&self) -> kube::Result<Option<u64>> {
        let Some(stopped) = self.stopped() else { return Ok(None) };
        let replicas = if self.replicas() == 0 { stopped.replicas } else { self.replicas() };
        self.write(replicas, None).await.map(|()| Some(replicas))
    }

    async fn write(&self, replicas: u64, record: Option<String>) -> kube::Result<()> {
        let metadata = json!({"resourceVersion": self.object.resource_version(), "annotations": {STOPPED: record}});
        let patch = Patch::Merge(json!({"metadata": metadata, "spec": {"replicas": replicas}}));
        self.api.patch(&self.object.name_any(), &PatchParams::default(), &patch).await.map(drop)
    }
}
