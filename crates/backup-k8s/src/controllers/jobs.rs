//! Starting and observing Jobs.

use std::collections::BTreeMap;
use std::time::Duration;

use ballast_api::k8s::backup::extended::{VolumeBackup, VolumeBackupStatus};
use ballast_rpc::tls::Mode;
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{Pod, Secret};
use kube::ResourceExt as _;
use kube::api::{DeleteParams, ListParams, LogParams, PostParams};

use super::context::Context;
use super::error::Error;
use crate::job::object::{KIND, Kind, NewJob, OWNER, SELECTOR};
use crate::job::state::{self, State};
use crate::job::{Action, Report};
use crate::model::access;

/// The operator records the cluster's TLS mode in its own certificate's Secret.
const CONTROL_SECRET: &str = "ballast-tls-control";
const LOG_TIMEOUT: Duration = Duration::from_secs(3);
const LOG_LINES: i64 = 20;

pub(super) struct Observed {
    pub(super) job: Job,
    pub(super) state: State,
    pub(super) percent: Option<i64>,
    pub(super) report: Option<Report>,
}

pub(super) async fn all(context: &Context) -> Result<Vec<Job>, Error> {
    Ok(context.own::<Job>().list(&ListParams::default().labels(SELECTOR)).await?.items)
}

pub(super) async fn observe(context: &Context, kind: Kind, owner: &str) -> Result<Option<Observed>, Error> {
    let Some(job) = context.own::<Job>().get_opt(&kind.job_name(owner)).await? else { return Ok(None) };
    let api = context.own::<Pod>();
    let pods =
        api.list(&ListParams::default().labels(&format!("{OWNER}={owner},{KIND}={}", kind.as_str()))).await?.items;
    let percent = log_tail(context, &pods).await.and_then(|log| state::percent(&log));
    Ok(Some(Observed {
        state: state::state(&job, &pods, context.services.now()),
        job,
        percent,
        report: state::report(&pods),
    }))
}

/// The end of the running pod's log. Progress is optional: the kubelet may be unreachable.
pub(super) async fn log_tail(context: &Context, pods: &[Pod]) -> Option<String> {
    let name = pods.iter().find(|pod| state::phase(pod) == "Running")?.name_any();
    let tail = LogParams { tail_lines: Some(LOG_LINES), ..LogParams::default() };
    tokio::time::timeout(LOG_TIMEOUT, context.own::<Pod>().logs(&name, &tail)).await.ok()?.ok()
}

/// `Waiting` unless a Job of this kind could start now.
pub(super) async fn check_queue(context: &Context, kind: Kind, namespace: &str, volume: &str) -> Result<(), Error> {
    let jobs = all(context).await?;
    state::queued(kind, (namespace, volume), &jobs, context.services.now())
        .map_or(Ok(()), |reason| Err(Error::Waiting(reason)))
}

/// In the foreground, a Job holds its place in the queue until its pods are gone.
pub(super) async fn delete(context: &Context, job: &Job) -> Result<(), Error> {
    if job.metadata.deletion_timestamp.is_none() {
        context.own::<Job>().delete(&job.name_any(), &DeleteParams::foreground()).await?;
    }
    Ok(())
}

pub(super) async fn uses_tls(context: &Context) -> Result<bool, Error> {
    let secret = context.own::<Secret>().get_opt(CONTROL_SECRET).await?;
    let mode = secret.and_then(|secret| String::from_utf8(secret.data?.remove("mode")?.0).ok());
    Ok(mode.is_some_and(|mode| mode != Mode::Off.to_string()))
}

pub(super) async fn start(
    context: &Context,
    new: NewJob<'_>,
    annotations: BTreeMap<String, String>,
) -> Result<(), Error> {
    let mut job = new.build(&context.options).map_err(|error| Error::Blocked(format!("invalid Job: {error}")))?;
    job.annotations_mut().extend(annotations);
    let _admission = context.admission.lock().await;
    check_queue(context, Kind::of(&new.action), new.namespace, new.volume).await?;
    context.own::<Job>().create(&PostParams::default(), &job).await?;
    Ok(())
}

/// Starts a Job on the stored backup that the status names, if that belongs to the same namespace.
pub(super) async fn start_on_stored(
    context: &Context,
    backup: &VolumeBackup,
    status: &VolumeBackupStatus,
    action: Action,
    annotations: BTreeMap<String, String>,
) -> Result<(), Error> {
    let (namespace, name) = (&backup.namespace().unwrap_or_default(), &status.stored_name);
    let location = context.location(&backup.spec.location, backup).await?;
    if !access::may_purge(&location.spec, namespace, name) {
        return Err(Error::Blocked(format!("backup {name} belongs to another namespace")));
    }
    context.bucket(&location).await?;
    let (owner, volume) = (&backup.uid().unwrap_or_default(), &status.volume);
    let job =
        NewJob { location: Some(&location.spec), target: None, name, action, owner, namespace, volume, tls: false };
    start(context, job, annotations).await
}
