//! `revert` and `rewind`: create a VolumeRevert and follow it. They need rights only in the PVC's namespace.
//!
//! The same command, repeated after an interruption, follows the same VolumeRevert. That matters for a
//! relative time, which would otherwise name a later second.

mod args;
mod cancel;
mod scale;

use std::time::Duration;

use ballast_api::k8s::VolumeRevert;
use ballast_api::k8s::revert::{COMPLETED, RUNNING, VolumeRevertSpec, WAITING_FOR_DETACH};
use ballast_input::time;
use ballast_overview::command::Flags;
use kube::api::{ListParams, PostParams};
use kube::{Api, Client, ResourceExt as _};
use tokio::time::{Instant, sleep, timeout};

pub use self::args::{Change, How};
use self::scale::Workload;
use crate::args::{Format, Options};
use crate::error::Error;
use crate::history::{History, past, prefix};
use crate::mover::cluster::Cluster;
use crate::output::Output;
use crate::text::{escape, json, wrap};

/// Annotation on a VolumeRevert: its source as the user wrote it.
const REQUEST: &str = "openebs.io/revert-request";
const POLL: Duration = Duration::from_secs(1);
/// Of a request that fails with a conflict, a server error or no response.
const ATTEMPTS: u32 = 10;

impl Change {
    /// Connects with the kubeconfig, and makes the change. `report` gets each line of progress.
    pub async fn run(&self, options: &Options, report: &dyn Fn(&str)) -> Result<Output, Error> {
        self.run_with(crate::connect::connect(options).await?.0, options, report).await
    }

    /// Like [`Self::run`], through an existing client.
    pub async fn run_with(&self, client: Client, options: &Options, report: &dyn Fn(&str)) -> Result<Output, Error> {
        if options.all_namespaces {
            return Err(Error::Revert(String::from("this command needs one namespace; use -n instead of -A")));
        }
        let namespace = options.namespace.clone().unwrap_or_else(|| client.default_namespace().to_owned());
        let cluster = Cluster::new(client.clone(), options);
        let history = |claim| History::new(&cluster, &namespace, claim, options, report);
        let mut spec = VolumeRevertSpec::default();
        let (how, to) = match self {
            Self::History { claim, from, to } => return history(claim.as_str()).show(*from, *to).await,
            Self::Rewind { explore, how, .. } if explore.is_requested() => {
                return Box::pin(history(how.claim.as_str()).explore(explore, how.snapshot_class.as_deref())).await;
            }
            Self::Rewind { to, how, .. } => (how, Some(to.as_str())),
            Self::Revert { snapshot, backup, to, how, .. } => {
                (spec.snapshot_name, spec.backup_name) = (snapshot.clone(), backup.clone());
                (how, to.as_deref())
            }
        };
        let api = cluster.within(&namespace);
        let run = Run { client, api, namespace, how, options, flags: options.cluster_flags(), report };
        match self {
            Self::Revert { cancel: true, .. } => Box::pin(run.cancel()).await,
            _ => Box::pin(run.all(request(spec, how, to)?)).await,
        }
    }
}

fn request(mut spec: VolumeRevertSpec, how: &How, to: Option<&str>) -> Result<VolumeRevert, Error> {
    spec.time = to.map(past).transpose().map_err(|error| Error::Revert(format!("--to: {error}")))?.map(time::format);
    spec.claim_name.clone_from(&how.claim);
    spec.keep_before = Some(!how.no_keep);
    spec.volume_snapshot_class_name.clone_from(&how.snapshot_class);
    let mut revert = VolumeRevert::new("", spec);
    let request = to.map_or_else(|| source(&revert), str::to_owned);
    revert.annotations_mut().insert(REQUEST.to_owned(), request);
    (revert.metadata.name, revert.metadata.generate_name) = (None, Some(format!("{}-revert-", prefix(&how.claim))));
    Ok(revert)
}

/// Whether a revert that has finished or disappeared is known to have left the volume whole.
fn is_usable(ended: &VolumeRevert) -> bool {
    let has_written = ended.status.as_ref().is_some_and(|status| status.start_time.is_some());
    ended.phase() == COMPLETED || (ended.phase() != RUNNING && !has_written)
}

fn source(revert: &VolumeRevert) -> String {
    let spec = &revert.spec;
    let snapshot = spec.snapshot_name.as_ref().map(|name| format!("VolumeSnapshot {name}"));
    let backup = spec.backup_name.as_ref().map(|name| format!("VolumeBackup {name}"));
    snapshot.or(backup).or(spec.time.clone()).unwrap_or_default()
}

struct Run<'a> {
    client: Client,
    api: Api<VolumeRevert>,
    namespace: String,
    how: &'a How,
    options: &'a Options,
    flags: Flags,
    report: &'a dyn Fn(&str),
}

impl Run<'_> {
    async fn all(&self, wanted: VolumeRevert) -> Result<Output, Error> {
        let workloads = self.workloads().await?;
        if let Some(workload) = workloads.iter().find(|workload| workload.deletes_claims()) {
            return Err(Error::Revert(format!(
                "scaling {} down would delete its PVCs; set its persistentVolumeClaimRetentionPolicy.whenScaled to \
                 Retain first",
                workload.title()
            )));
        }
        let revert = self.find_or_create(wanted, &workloads).await?;
        self.conclude(&self.follow(revert, self.how.scale).await?).await
    }

    /// Restarts the workloads, and reports how the revert has ended.
    async fn conclude(&self, revert: &VolumeRevert) -> Result<Output, Error> {
        // The pods could not start on a partly reverted volume.
        let is_usable = is_usable(revert);
        if self.how.scale && is_usable {
            self.restart(revert).await?;
        }
        let (claim, name, back) = (&self.how.claim, revert.name_any(), self.way_back(revert));
        let mut output = Output::default();
        if revert.phase() == COMPLETED {
            output.text = wrap(0, &format!("PVC {claim} was reverted to {}.", source(revert)));
            output.text.extend(back.map(|back| wrap(0, &format!("To undo this, run {back}"))));
        } else {
            output.failure = Some(match &revert.status {
                Some(status) if revert.is_finished() => format!("VolumeRevert {name} failed: {}", status.message),
                _ if is_usable => format!("VolumeRevert {name} was deleted, and has changed nothing"),
                _ => self.flags.apply(&format!(
                    "VolumeRevert {name} was deleted, and its result is unknown; see `kubectl get events -n {} \
                     --field-selector involvedObject.name={name}`",
                    self.namespace
                )),
            });
            let advice = back.filter(|_| !is_usable).map(|back| format!("To return to the earlier state, run {back}"));
            output.remarks = self.flags.apply(&advice.map(|advice| wrap(0, &advice)).unwrap_or_default());
        }
        output.text = if self.options.output == Format::Json { json(revert)? } else { self.flags.apply(&output.text) };
        Ok(output)
    }

    fn command(&self, flags: &str) -> String {
        let scale = if self.how.scale { " --scale" } else { "" };
        format!("`kubectl ballast revert {} -n {} {flags}{scale}`", self.how.claim, self.namespace)
    }

    /// The command that returns to the state before `revert`.
    fn way_back(&self, revert: &VolumeRevert) -> Option<String> {
        Some(self.command(&format!("--snapshot {}", revert.status.as_ref()?.before_snapshot_name.as_ref()?)))
    }

    fn say(&self, line: &str) {
        (self.report)(&escape(&self.flags.apply(line)));
    }

    /// Repeats `request` if that is safe and may help.
    async fn call<T>(
        &self,
        doing: &str,
        attempts: u32,
        request: impl AsyncFn() -> kube::Result<T>,
    ) -> Result<T, Error> {
        let (limit, mut why) = (Duration::from_secs(self.options.request_timeout), String::new());
        for _ in 0..attempts {
            why = match timeout(limit, request()).await {
                Ok(Ok(value)) => return Ok(value),
                Ok(Err(kube::Error::Api(status))) if status.code < 500 && !matches!(status.code, 409 | 429) => {
                    return Err(Error::Revert(format!("cannot {doing}: {}", status.message)));
                }
                Ok(Err(error)) => error.to_string(),
                Err(_) => format!("no response in {limit:?}"),
            };
            sleep(POLL).await;
        }
        Err(Error::Revert(format!("cannot {doing}: {why}; repeat this command to continue")))
    }

    async fn workloads(&self) -> Result<Vec<Workload>, Error> {
        if !self.how.scale {
            return Ok(Vec::new());
        }
        let list = async || scale::users(&self.client, &self.namespace, &self.how.claim).await;
        self.call("list Deployments and StatefulSets", ATTEMPTS, list).await
    }

    async fn find_or_create(&self, wanted: VolumeRevert, workloads: &[Workload]) -> Result<VolumeRevert, Error> {
        let (claim, cancel) = (&self.how.claim, self.command("--cancel"));
        let mut all = self
            .call("list VolumeReverts", ATTEMPTS, async || self.api.list(&ListParams::default()).await)
            .await?
            .items;
        all.retain(|revert| revert.spec.claim_name == *claim);
        let mut stopped: Vec<String> = workloads.iter().filter_map(Workload::waits_for).collect();
        if workloads.iter().any(Workload::was_restarted) {
            stopped.clear();
        }
        let is_last = |revert: &VolumeRevert| {
            all.iter()
                .all(|other| other.uid() == revert.uid() || other.creation_timestamp() < revert.creation_timestamp())
        };
        let is_interrupted = |revert: &&VolumeRevert| {
            let awaits_restart = revert.phase() == COMPLETED && stopped.contains(&revert.name_any()) && is_last(revert);
            (!revert.is_finished() || awaits_restart)
                && revert.annotations().get(REQUEST) == wanted.annotations().get(REQUEST)
                && revert.spec.keep_before == wanted.spec.keep_before
        };
        let revert = match (all.iter().find(is_interrupted), all.iter().find(|revert| !revert.is_finished())) {
            (Some(revert), _) => revert.clone(),
            (None, Some(other)) => {
                let (name, source) = (other.name_any(), source(other));
                return Err(Error::Revert(self.flags.apply(&format!(
                    "VolumeRevert {name} is reverting PVC {claim} to {source}; wait for it, or cancel it with {cancel}"
                ))));
            }
            (None, None) => {
                self.call("create a VolumeRevert", 1, async || self.api.create(&PostParams::default(), &wanted).await)
                    .await?
            }
        };
        self.say(&format!("VolumeRevert {} returns PVC {claim} to {}.", revert.name_any(), source(&revert)));
        self.say("It continues if this command is interrupted. Repeat the command to follow it again.");
        self.say(&format!("To cancel it, run {cancel}"));
        Ok(revert)
    }

    /// Returns the revert once it has finished or disappeared.
    async fn follow(&self, mut revert: VolumeRevert, mut must_scale: bool) -> Result<VolumeRevert, Error> {
        let (name, began, mut shown) = (revert.name_any(), Instant::now(), String::new());
        while !revert.is_finished() {
            let line = progress(&revert);
            if line != shown {
                self.say(&line);
                shown = line;
            }
            // In this phase the source has been checked, so a mistyped request stops no application.
            if must_scale && revert.metadata.deletion_timestamp.is_none() && revert.phase() == WAITING_FOR_DETACH {
                self.stop(&name).await?;
                must_scale = false;
            }
            if began.elapsed().as_secs() >= self.how.timeout {
                return Err(Error::Revert(format!("VolumeRevert {name} has not finished yet, and continues: {shown}")));
            }
            sleep(POLL).await;
            let read = async || self.api.get_opt(&name).await;
            revert = match self.call(&format!("read VolumeRevert {name}"), ATTEMPTS, read).await? {
                Some(revert) => revert,
                None => return Ok(self.final_state(&revert).await.unwrap_or(revert)),
            };
        }
        Ok(revert)
    }

    async fn stop(&self, revert: &str) -> Result<(), Error> {
        let change = async || {
            for workload in scale::users(&self.client, &self.namespace, &self.how.claim).await? {
                if let Some(replicas) = workload.stop(revert).await? {
                    self.say(&format!("Scaled {} from {replicas} to 0.", workload.title()));
                }
            }
            Ok(())
        };
        self.call("stop the PVC's workloads", ATTEMPTS, change).await
    }

    async fn restart(&self, ended: &VolumeRevert) -> Result<(), Error> {
        let change = async || {
            let all = self.api.list(&ListParams::default()).await?;
            for workload in scale::users(&self.client, &self.namespace, &self.how.claim).await? {
                let unfinished = all.iter().find(|other| !other.is_finished() && workload.uses(&other.spec.claim_name));
                // An earlier revert may have left the volume unusable, and only a completed one repairs that.
                let earlier =
                    workload.waits_for().filter(|name| ended.phase() != COMPLETED && *name != ended.name_any());
                if let Some(other) = unfinished.map(|other| other.name_any()).or(earlier) {
                    self.say(&format!("{} was not scaled up, because of VolumeRevert {other}.", workload.title()));
                } else if let Some(replicas) = workload.restart().await? {
                    self.say(&format!("Scaled {} to {replicas}.", workload.title()));
                }
            }
            Ok(())
        };
        self.call("restart the PVC's workloads", ATTEMPTS, change).await
    }
}

fn progress(revert: &VolumeRevert) -> String {
    match revert.status.as_ref().filter(|status| !status.phase.is_empty()) {
        None => String::from("Waiting for Ballast's operator"),
        Some(status) if status.message.is_empty() => format!("{}: {}%", status.phase, status.percent),
        Some(status) => format!("{}: {}", status.phase, status.message),
    }
}
