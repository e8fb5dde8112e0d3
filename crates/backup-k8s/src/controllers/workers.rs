//! Starting, observing and stopping workers: the long-running pods of continuous backups and standbys.
//!
//! A worker is a Deployment in Ballast's namespace, and takes no place in the Jobs' queues. The sweeper stops it
//! once its owner is gone.

use ballast_api::k8s::backup::extended::{Traffic, VolumeBackupLocation};
use ballast_api::k8s::config::{Config, VolumeSettings};
use ballast_api::k8s::{CStorVolume, labels};
use ballast_kubeutil::write::is_status;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{Pod, Secret};
use kube::ResourceExt as _;
use kube::api::{DeleteParams, ListParams, PostParams};

use super::context::{Context, Object};
use super::error::Error;
use super::jobs;
use crate::job::object::{NewJob, OWNER};
use crate::job::worker::{DIGEST, NewWorker, WORKER};
use crate::job::{Action, state};

pub(super) struct Worker<'a> {
    /// At most 63 characters that include the owner's uid, such as `standby-UID`.
    pub(super) name: &'a str,
    /// A promotion has none.
    pub(super) location: Option<&'a VolumeBackupLocation>,
    /// Those of the action. The pod is placed like the first one's target, unless the location says otherwise.
    pub(super) volumes: &'a [CStorVolume],
    /// `Ship` for a VolumeSchedule; `Follow` or `Promote` for a VolumeStandby.
    pub(super) action: Action,
}

/// Creates the worker, or replaces its pod if the action, the location or its Secret has changed. Otherwise it
/// writes nothing. The old pod may outlive the new one's start.
pub(super) async fn ensure(context: &Context, owner: &impl Object, worker: Worker<'_>) -> Result<(), Error> {
    let Worker { name, location, volumes, action } = worker;
    let secret_version = match location {
        Some(location) => secret_version(context, location).await?,
        None => None,
    };
    let tls = jobs::uses_tls(context).await?;
    let config = volumes.first().and_then(|volume| volume.annotations().get(labels::CONFIG));
    let target = Config::parse(config.map_or("", String::as_str)).and_then(|it| VolumeSettings::from_config(&it)).ok();
    let job = NewJob {
        location: location.map(|location| &location.spec),
        target: target.as_ref(),
        name: "",
        action,
        owner: &owner.uid().unwrap_or_default(),
        namespace: &owner.namespace().unwrap_or_default(),
        volume: "",
        tls,
    };
    let wanted = NewWorker { name, job, volumes, secret_version }.build(&context.options);
    let mut wanted = wanted.map_err(|error| Error::Blocked(error.to_string()))?;
    let api = context.own::<Deployment>();
    match api.get_opt(name).await? {
        Some(current) if current.annotations().get(DIGEST) == wanted.annotations().get(DIGEST) => {}
        Some(current) => {
            wanted.metadata.resource_version = current.resource_version();
            api.replace(name, &PostParams::default(), &wanted).await?;
        }
        None => {
            api.create(&PostParams::default(), &wanted).await?;
            // A deleted owner of the same name may still have a worker.
            context.sweep.notify_one();
        }
    }
    Ok(())
}

async fn secret_version(context: &Context, location: &VolumeBackupLocation) -> Result<Option<String>, Error> {
    let (name, namespace) = (&location.spec.secret_name, &context.options.namespace);
    if name.is_empty() {
        return Ok(None);
    }
    let missing = || Error::Blocked(format!("Secret {name} does not exist in namespace {namespace}"));
    Ok(context.own::<Secret>().get_opt(name).await?.ok_or_else(missing)?.resource_version())
}

/// Deletes the worker if it exists, and returns whether its pods are gone. A pod on a dead node counts as gone
/// shortly after its grace period.
pub(super) async fn stop(context: &Context, name: &str) -> Result<bool, Error> {
    let api = context.own::<Deployment>();
    if api.get_opt(name).await?.is_some_and(|worker| worker.metadata.deletion_timestamp.is_none()) {
        let result = api.delete(name, &DeleteParams::background()).await;
        if !is_status(&result, 404) {
            result?;
        }
    }
    Ok(pods(context, name).await?.iter().all(|pod| state::has_stopped(pod, context.services.now())))
}

/// Why the worker is not running, such as the error with which it has exited. `None` if nothing is known to be wrong.
pub(super) async fn explain(context: &Context, name: &str) -> Result<Option<String>, Error> {
    let Some(worker) = context.own::<Deployment>().get_opt(name).await? else { return Ok(None) };
    Ok(state::worker_problem(&worker, &pods(context, name).await?))
}

/// The last report of the shipper with the current order, if its log can be read.
pub(super) async fn shipped(context: &Context, name: &str) -> Result<Option<ballast_standby::Report>, Error> {
    let Some(worker) = context.own::<Deployment>().get_opt(name).await? else { return Ok(None) };
    let mut pods = pods(context, name).await?;
    pods.retain(|pod| {
        pod.metadata.deletion_timestamp.is_none() && pod.annotations().get(DIGEST) == worker.annotations().get(DIGEST)
    });
    Ok(jobs::log_tail(context, &pods).await.and_then(|log| state::shipped(&log)))
}

/// A worker's counters, as a status has them.
pub(super) fn traffic(counted: ballast_backup::Traffic) -> Traffic {
    let mut traffic = Traffic::default();
    traffic.puts = counted.puts.cast_signed();
    traffic.gets = counted.gets.cast_signed();
    traffic.lists = counted.lists.cast_signed();
    traffic.deletes = counted.deletes.cast_signed();
    traffic.uploaded_bytes = counted.uploaded_bytes.cast_signed();
    traffic.downloaded_bytes = counted.downloaded_bytes.cast_signed();
    traffic
}

pub(super) async fn all(context: &Context) -> Result<Vec<Deployment>, Error> {
    Ok(context.own::<Deployment>().list(&ListParams::default().labels(WORKER)).await?.items)
}

/// The names of the workers of the object with this uid.
pub(super) async fn owned_by(context: &Context, uid: &str) -> Result<Vec<String>, Error> {
    let selector = ListParams::default().labels(&format!("{WORKER},{OWNER}={uid}"));
    Ok(context.own::<Deployment>().list(&selector).await?.iter().map(|worker| worker.name_any()).collect())
}

async fn pods(context: &Context, name: &str) -> Result<Vec<Pod>, Error> {
    Ok(context.own::<Pod>().list(&ListParams::default().labels(&format!("{WORKER}={name}"))).await?.items)
}
