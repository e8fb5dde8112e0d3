//! Runs one task in a pod until it has an outcome.
//!
//! A pod that is found running with the same task is adopted if [`is_adoptable`] allows. One that has ended
//! unobserved is run again, because its result may be out of date. The Secret with the repository's keys belongs
//! to the pod, and is deleted as soon as the container has started. The container cannot start without it, so a
//! restore gets it only once its volume is known to be new.

use std::collections::BTreeMap;
use std::time::Duration;

use ballast_backup::Settings;
use ballast_kubeutil::decode::from_value;
use ballast_mover::export::{Access, Task, access_variables};
use ballast_mover::report::Cause;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod, Secret};
use kube::ResourceExt as _;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::args::Pods;
use super::record::Claim;
use crate::error::Error;
use crate::mover::cluster::{Cluster, POLL};
use crate::mover::handover::reused_volume;
use crate::mover::pod::{Mount, Mover, READ, WRITE};
use crate::mover::state::{State, progress, progress_line, state, warning};
use crate::text::escape;

/// On the pods, Secrets, PVCs and PVs that are in the middle of an export or restore: the claim's hash.
pub(super) const LABEL: &str = "openebs.io/export";
/// On a pod: all that decides what it does.
const TASK: &str = "openebs.io/export-task";
const VOLUME: &str = "/volume";
const VARIABLE_BYTES: usize = 100 << 10;
const ATTEMPTS: u32 = 6;
const REPORT_INTERVAL: Duration = Duration::from_secs(10);
const BLOCKED_LIMIT: Duration = Duration::from_secs(600);
const STALL_LIMIT: Duration = Duration::from_secs(3600);

pub(super) struct Runner<'a> {
    cluster: &'a Cluster,
    pods: &'a Pods,
    image: String,
    location: String,
    /// The Secret's data, by the name of its variable.
    access: BTreeMap<String, ByteString>,
    notify: &'a dyn Fn(&str),
}

/// Refuses a repository that the pods could not use.
pub(super) fn check_repository(settings: &Settings) -> Result<(), Error> {
    if settings.role.is_some() {
        let problem = "pods cannot use this machine's cloud role; omit --cloud-role, and set AWS_ACCESS_KEY_ID and \
                       AWS_SECRET_ACCESS_KEY";
        return Err(Error::Export(problem.to_owned()));
    }
    match settings.location.is_directory() {
        true => {
            Err(Error::Export(String::from("pods cannot reach a directory of this machine; use s3://BUCKET/PREFIX")))
        }
        false => Ok(()),
    }
}

impl<'a> Runner<'a> {
    pub(super) fn new(
        cluster: &'a Cluster,
        pods: &'a Pods,
        image: String,
        mut settings: Settings,
        notify: &'a dyn Fn(&str),
    ) -> Result<Self, Error> {
        settings.endpoint = pods.pod_endpoint.clone().or(settings.endpoint);
        settings.proxy.clone_from(&pods.pod_proxy);
        let (location, access) = (settings.location.to_string(), serde_json::to_string(&Access::from(settings))?);
        let mut rest = access.as_str();
        let mut next = |name| {
            let part;
            (part, rest) = rest.split_at(rest.floor_char_boundary(VARIABLE_BYTES));
            (!part.is_empty()).then(|| (name, ByteString(part.into())))
        };
        let access = access_variables().map_while(&mut next).collect();
        if !rest.is_empty() {
            return Err(Error::Export(String::from("the CA file does not fit in a Secret; give only the server's CA")));
        }
        Ok(Self { cluster, pods, image, location, access, notify })
    }

    pub(super) fn say(&self, claim: &Claim, text: &str) {
        (self.notify)(&escape(&format!("{}: {text}", claim.title())));
    }

    /// `mounted` is the PVC that stands for `claim`. The pod is stopped as soon as `guard` fails.
    pub(super) async fn run<T: DeserializeOwned>(
        &self,
        claim: &Claim,
        mounted: &str,
        task: &Task,
        guard: &dyn Fn() -> Result<(), Error>,
    ) -> Result<T, Error> {
        let wanted = self.manifest(claim, mounted, task)?;
        let overwritten = matches!(task, Task::Restore { .. }).then_some(mounted);
        let result = self.follow(claim, &wanted, overwritten, is_adoptable(claim, task), guard).await;
        // The pod goes on while the API server is unreachable, and the next run may adopt it.
        if !matches!(result, Err(Error::Request { code: None, .. })) {
            let removed = self.remove(claim).await;
            if result.is_ok() {
                removed?;
            }
        }
        Ok(from_value(result?)?)
    }

    /// Deletes the claim's pod and Secret, if there are any.
    pub(super) async fn remove(&self, claim: &Claim) -> Result<(), Error> {
        self.remove_secret(claim).await?;
        let pods = self.cluster.within::<Pod>(&claim.namespace);
        match self.cluster.get(&pods, &name(claim)).await? {
            Some(pod) => self.cluster.delete(&pods, &pod).await,
            None => Ok(()),
        }
    }

    async fn follow(
        &self,
        claim: &Claim,
        wanted: &Pod,
        overwritten: Option<&str>,
        may_adopt: bool,
        guard: &dyn Fn() -> Result<(), Error>,
    ) -> Result<Value, Error> {
        let (cluster, name) = (self.cluster, name(claim));
        let pods = cluster.within::<Pod>(&claim.namespace);
        let (mut attempts, mut observed, mut started) = (0, None, None);
        let (mut last, mut advanced, mut reported) = (None, Instant::now(), Instant::now());
        loop {
            guard()?;
            let Some(pod) = cluster.get(&pods, &name).await? else {
                attempts += 1;
                if attempts > ATTEMPTS {
                    return Err(Error::Export(format!("pod {name} was interrupted {ATTEMPTS} times")));
                }
                cluster.create(&pods, wanted, false).await?;
                advanced = Instant::now();
                continue;
            };
            let mut state = state(&pod);
            let has_ended = matches!(state, State::Succeeded(_) | State::Failed(_));
            let is_stale = pod.annotations().get(TASK) != wanted.annotations().get(TASK)
                || (has_ended && observed != pod.uid())
                || (attempts == 0 && !may_adopt);
            if is_stale || pod.metadata.deletion_timestamp.is_some() {
                cluster.delete(&pods, &pod).await?;
                state = State::Blocked(String::from("an earlier pod is being deleted"));
            } else if matches!(state, State::Blocked(_)) && started != pod.uid() {
                observed = pod.uid();
                if self.may_start(claim, overwritten).await? {
                    self.ensure_secret(claim, &pod).await?;
                }
            }
            let is_due = reported.elapsed() >= REPORT_INTERVAL;
            if is_due {
                reported = Instant::now();
            }
            match state {
                State::Succeeded(result) => return Ok(result),
                State::Failed(failure) if failure.cause == Cause::Interrupted && attempts < ATTEMPTS => {
                    self.say(claim, &format!("the pod was interrupted, and starts again: {failure}"));
                    cluster.delete(&pods, &pod).await?;
                }
                State::Failed(failure) if failure.cause == Cause::Full => {
                    return Err(Error::Export(format!("{failure}; run the command again with a larger --min-size")));
                }
                State::Failed(failure) => return Err(Error::Export(failure.message)),
                State::Running if started != pod.uid() => {
                    (observed, started, advanced) = (pod.uid(), pod.uid(), Instant::now());
                    self.remove_secret(claim).await?;
                }
                State::Running if is_due => {
                    let now = progress(cluster, &pod).await;
                    now.iter().for_each(|now| self.say(claim, &progress_line(now)));
                    if now.is_none() || now != last {
                        (last, advanced) = (now, Instant::now());
                    } else if advanced.elapsed() > STALL_LIMIT {
                        return Err(Error::Export(format!("pod {name} has made no progress for an hour")));
                    }
                }
                State::Blocked(why) if is_due => {
                    let why =
                        warning(cluster, &pod).await.map_or_else(|| why.clone(), |event| format!("{why}; {event}"));
                    if advanced.elapsed() > BLOCKED_LIMIT {
                        return Err(Error::Export(format!("pod {name} has not run for 10 minutes: {why}")));
                    }
                    self.say(claim, &format!("waiting for pod {name}: {why}"));
                }
                State::Running | State::Blocked(_) => {}
            }
            sleep(POLL).await;
        }
    }

    pub(super) fn manifest(&self, claim: &Claim, mounted: &str, task: &Task) -> Result<Pod, Error> {
        let is_restore = matches!(task, Task::Restore { .. });
        let args = ["export", "--volume", VOLUME, "--task", &serde_json::to_string(task)?].map(str::to_owned);
        let mover = Mover {
            name: &name(claim),
            image: &self.image,
            args: &args,
            mounts: &[Mount { claim: mounted, path: VOLUME, block: claim.is_block, read_only: !is_restore }],
            capabilities: if is_restore { WRITE } else { READ },
            options: &self.pods.common,
        };
        let mut pod = json!(mover.manifest()?);
        let identity = json!([self.location, pod["spec"]]).to_string();
        pod["metadata"]["annotations"][TASK] = json!(identity);
        pod["metadata"]["labels"] = json!({LABEL: claim.hash()});
        let container = &mut pod["spec"]["containers"][0];
        let variable = |key| json!({"name": key, "valueFrom": {"secretKeyRef": {"name": name(claim), "key": key}}});
        container["env"] = self.access.keys().map(variable).collect();
        // The upload buffers packs, and the mover keeps the names of directories and hard links in memory.
        container["resources"]["limits"]["memory"] = json!("1Gi");
        Ok(from_value(pod)?)
    }

    /// `overwritten` is the PVC that the pod writes to, if any.
    async fn may_start(&self, claim: &Claim, overwritten: Option<&str>) -> Result<bool, Error> {
        let Some(name) = overwritten else { return Ok(true) };
        let claims = self.cluster.within::<PersistentVolumeClaim>(&claim.namespace);
        let found = self.cluster.get(&claims, name).await?.unwrap_or_default();
        if let Some(volume) = reused_volume(&found) {
            return Err(Error::Export(format!(
                "Kubernetes has bound the existing PersistentVolume {volume}, which the restore would erase. Run the \
                 command again to retain it and get a new one"
            )));
        }
        Ok(found.spec.and_then(|spec| spec.volume_name).is_some_and(|volume| !volume.is_empty()))
    }

    async fn ensure_secret(&self, claim: &Claim, pod: &Pod) -> Result<(), Error> {
        let secrets = self.cluster.within::<Secret>(&claim.namespace);
        if let Some(secret) = self.cluster.get(&secrets, &name(claim)).await? {
            let is_owned = secret.owner_references().iter().any(|owner| Some(&owner.uid) == pod.metadata.uid.as_ref());
            if is_owned && secret.data.as_ref() == Some(&self.access) {
                return Ok(());
            }
            self.cluster.delete(&secrets, &secret).await?;
        }
        let owner = json!({"apiVersion": "v1", "kind": "Pod", "name": pod.name_any(), "uid": pod.uid()});
        let metadata = json!({"name": name(claim), "labels": {LABEL: claim.hash()}, "ownerReferences": [owner]});
        let secret = from_value(json!({"metadata": metadata, "data": self.access}))?;
        self.cluster.create(&secrets, &secret, false).await
    }

    async fn remove_secret(&self, claim: &Claim) -> Result<(), Error> {
        let secrets = self.cluster.within::<Secret>(&claim.namespace);
        match self.cluster.get(&secrets, &name(claim)).await? {
            Some(secret) => self.cluster.delete(&secrets, &secret).await,
            None => Ok(()),
        }
    }
}

/// Between two commands nothing watches the claim, so an application may have changed what a pod had already read.
/// Only the export of a file system ends with a check for that.
fn is_adoptable(claim: &Claim, task: &Task) -> bool {
    matches!(task, Task::Restore { .. }) || (matches!(task, Task::Export { .. }) && !claim.is_block)
}

/// Of the pod and its Secret.
fn name(claim: &Claim) -> String {
    format!("ballast-export-{}", claim.hash())
}
