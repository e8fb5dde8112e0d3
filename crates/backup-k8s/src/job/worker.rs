//! The Deployment of a worker: a pod that ships, follows or promotes until it is stopped. Pure functions.

use std::hash::{DefaultHasher, Hasher as _};

use ballast_api::VolumeId;
use ballast_api::k8s::CStorVolume;
use ballast_kubeutil::decode::from_value;
use k8s_openapi::api::apps::v1::Deployment;
use kube::{Resource as _, ResourceExt as _};
use serde_json::{Value, json};

use super::Action;
use super::object::{NewJob, VOLUME};
use crate::model::Options;

/// Label of a worker and its pods: its name.
pub(crate) const WORKER: &str = "openebs.io/worker";
/// Annotation on a worker and its pods. It changes whenever the pod must be replaced.
pub(crate) const DIGEST: &str = "openebs.io/worker-digest";
/// Annotation on a shipper: its stream.
pub(crate) const STREAM: &str = "openebs.io/worker-stream";
/// Annotation: the volumes' ids, separated by commas. The operator issues the Secret `NAME-tls` for them.
const VOLUMES: &str = "openebs.io/worker-volumes";

/// Linux's limit for one argument, with its terminator.
const MAX_ARGUMENT: usize = 128 << 10;
/// A worker has nothing to save.
const GRACE_SECONDS: i64 = 5;
/// How long a pod stays on a node that has failed.
const EVICTION_SECONDS: i64 = 30;

#[derive(Debug, thiserror::Error)]
pub(crate) enum Invalid {
    #[error("invalid worker: {0}")]
    Json(#[from] serde_json::Error),
    #[error("the names and labels of the group's PVCs exceed 128 KiB; use smaller groups or fewer labels")]
    TooLarge,
}

pub(crate) struct NewWorker<'a> {
    pub(crate) name: &'a str,
    /// The Job whose pod it runs.
    pub(crate) job: NewJob<'a>,
    /// They own the Deployment, so it goes with the last of them even without an operator.
    pub(crate) volumes: &'a [CStorVolume],
    /// Of the location's Secret, which the process reads only once. A hash of its data could reveal a passphrase.
    pub(crate) secret_version: Option<String>,
}

impl NewWorker<'_> {
    pub(crate) fn build(&self, options: &Options) -> Result<Deployment, Invalid> {
        let mut template = json!(self.job.build(options)?)["spec"]["template"].take();
        self.adapt(&mut template["spec"])?;
        if let Some(labels) = template["metadata"]["labels"].as_object_mut() {
            labels.remove(VOLUME);
            labels.insert(WORKER.to_owned(), json!(self.name));
        }
        let digest = digest(&json!([template, self.secret_version]).to_string());
        template["metadata"]["annotations"][DIGEST] = json!(digest);

        let ids: Vec<String> = volume_ids(&self.job.action).iter().map(ToString::to_string).collect();
        let mut annotations = json!({DIGEST: digest, VOLUMES: ids.join(",")});
        if let Action::Ship { stream, .. } = &self.job.action {
            annotations[STREAM] = json!(stream);
        }
        let owners: Vec<_> = self.volumes.iter().filter_map(|volume| volume.owner_ref(&())).collect();
        Ok(from_value(json!({
            "metadata": {
                "name": self.name,
                "namespace": options.namespace,
                "labels": template["metadata"]["labels"],
                "annotations": annotations,
                "ownerReferences": owners,
            },
            "spec": {
                "replicas": 1,
                "revisionHistoryLimit": 0,
                "selector": {"matchLabels": {WORKER: self.name}},
                // Recreate would wait for ever for a pod on a dead node. Two pods may overlap safely.
                "strategy": {"type": "RollingUpdate", "rollingUpdate": {"maxSurge": 0, "maxUnavailable": 1}},
                "template": template,
            },
        }))?)
    }

    fn adapt(&self, pod: &mut Value) -> Result<(), Invalid> {
        let is_too_large = |argument: &Value| argument.as_str().is_some_and(|text| text.len() >= MAX_ARGUMENT);
        if pod["containers"][0]["args"].as_array().into_iter().flatten().any(is_too_large) {
            return Err(Invalid::TooLarge);
        }
        pod["restartPolicy"] = json!("Always");
        pod["terminationGracePeriodSeconds"] = json!(GRACE_SECONDS);
        if self.job.location.and_then(|location| location.job.as_ref()?.resources.as_ref()).is_none() {
            pod["containers"][0]["resources"]["requests"] = json!({"cpu": "10m", "memory": "64Mi"});
        }
        // The first toleration that matches a taint decides.
        let mut tolerations = Vec::from(["node.kubernetes.io/not-ready", "node.kubernetes.io/unreachable"].map(
            |key| json!({"key": key, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": EVICTION_SECONDS}),
        ));
        tolerations.extend(pod["tolerations"].as_array().into_iter().flatten().cloned());
        pod["tolerations"] = Value::Array(tolerations);
        for volume in pod["volumes"].as_array_mut().into_iter().flatten() {
            if volume["name"] == "tls" {
                volume["secret"]["secretName"] = json!(format!("{}-tls", self.name));
            }
        }
        Ok(())
    }
}

fn volume_ids(action: &Action) -> Vec<VolumeId> {
    match action {
        Action::Ship { members, .. } => members.iter().map(|member| member.volume.id).collect(),
        Action::Follow { members, seeds, .. } => {
            members.iter().map(|(volume, _)| volume.id).chain(seeds.iter().map(|(_, seed)| seed.id)).collect()
        }
        Action::Promote { volumes, .. } => volumes.iter().map(|volume| volume.id).collect(),
        _ => Vec::new(),
    }
}

/// It may differ between releases, whose images replace the pod anyway.
fn digest(text: &str) -> String {
    let mut hasher = DefaultHasher::new();
    hasher.write(text.as_bytes());
    format!("{:016x}", hasher.finish())
}

/// The stream in which this worker ships the volume, if it does.
pub(crate) fn stream_of(worker: &Deployment, volume: VolumeId) -> Option<&str> {
    let (stream, volume) = (worker.annotations().get(STREAM)?, volume.to_string());
    worker.annotations().get(VOLUMES)?.split(',').any(|id| id == volume).then_some(stream.as_str())
}
