//! `revert` and `rewind`: create a VolumeRevert and follow it. They need rights only in the PVC's namespace.
//!
//! The same command, repeated after an interruption, follows the same VolumeRevert. That matters for a
//! relative time, which would otherwise name a later second.

mod args;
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
use crate::session::Output;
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
            return Err(Error::Revert(String::from("a revert needs one namespace; use -n instead of -A")));
        }
        let (how, wanted) = self.request()?;
        let namespace = options.namespace.clone().unwrap_or_else(|| client.default_namespace().to_owned());
        let kubeconfig = options.kubeconfig.as_ref().map(|path| path.to_string_lossy());
        let flags = Flags::new(kubeconfig.as_deref(), options.context.as_deref(), None);
        let api = Api::namespaced(client.clone(), &namespace);
        Run { client, api, namespace, how, options, flags, report }.all(wanted).await
    }

    fn request(&self) -> Result<(&How, VolumeRevert), Error> {
        let mut spec = VolumeRevertSpec::default();
        let (how, to) = match self {
            Self::Rewind { to, how } => (how, Some(to)),
            Self::Revert { snapshot, backup, to, how } => {
                (spec.snapshot_name, spec.backup_name) = (snapshot.clone(), backup.clone());
                (how, to.as_ref())
            }
        };
        let now = u64::try_from(jiff::Timestamp::now().as_second()).unwrap_or_default();
        let second = to.map(|to| time::past(to, now)).transpose();
        spec.time = second.map_err(|error| Error::Revert(format!("--to: {error}")))?.map(time::format);
        spec.claim_name.clone_from(&how.claim);
        spec.keep_before = Some(!how.no_keep);
        spec.volume_snapshot_class_name.clone_from(&how.snapshot_class);
        let mut revert = VolumeRevert::new("", spec);
        let request = to.cloned().unwrap_or_else(|| source(&revert));
        revert.annotations_mut().insert(REQUEST.to_owned(), request);
        let prefix = how.claim[..how.claim.floor_char_boundary(40)].trim_end_matches(['-', '.']);
        (revert.metadata.name, revert.metadata.generate_name) = (None, Some(format!("{prefix}-revert-")));
        Ok((how, revert))
    }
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
        let revert = self.follow(revert).await?;
        let status = revert.status.clone().unwrap_or_default();
        // The pods could not start on a partly reverted volume.
        let is_usable = status.phase == COMPLETED || status.start_time.is_none();
        if self.how.scale && is_usable {
            self.restart(&revert).await?;
        }
        let (claim, namespace, scale) =
            (&self.how.claim, &self.namespace, if self.how.scale { " --scale" } else { "" });
        let back = status
            .before_snapshot_name
            .map(|name| format!("`kubectl ballast revert {claim} -n {namespace} --snapshot {name}{scale}`"));
        let mut output = Output::default();
        if status.phase == COMPLETED {
            output.text = wrap(0, &format!("PVC {claim} was reverted to {}.", source(&revert)));
            output.text.extend(back.map(|back| wrap(0, &format!("To undo this, run {back}"))));
        } else {
            output.failure = Some(format!("VolumeRevert {} failed: {}", revert.name_any(), status.message));
            let advice = back.filter(|_| !is_usable).map(|back| format!("To return to the earlier state, run {back}"));
            output.remarks = self.flags.apply(&advice.map(|advice| wrap(0, &advice)).unwrap_or_default());
        }
        output.text = if self.options.output == Format::Json { json(&revert)? } else { self.flags.apply(&output.text) };
        Ok(output)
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
        let (claim, namespace) = (&self.how.claim, &self.namespace);
        let mut all = self
            .call("list VolumeReverts", ATTEMPTS, async || self.api.list(&ListParams::default()).await)
            .await?
            .items;
        all.retain(|revert| revert.spec.claim_name == *claim);
        let stopped: Vec<String> = workloads.iter().filter_map(Workload::waits_for).collect();
        let is_interrupted = |revert: &&VolumeRevert| {
            let awaits_restart = revert.phase() == COMPLETED && stopped.contains(&revert.name_any());
            (!revert.is_finished() || awaits_restart)
                && revert.annotations().get(REQUEST) == wanted.annotations().get(REQUEST)
                && revert.spec.keep_before == wanted.spec.keep_before
        };
        let revert = match (all.iter().find(is_interrupted), all.iter().find(|revert| !revert.is_finished())) {
            (Some(revert), _) => revert.clone(),
            (None, Some(other)) => {
                let (name, source) = (other.name_any(), source(other));
                return Err(Error::Revert(self.flags.apply(&format!(
                    "VolumeRevert {name} is reverting PVC {claim} to {source}; wait for it, or cancel it with \
                     `kubectl delete volumerevert {name} -n {namespace}`"
                ))));
            }
            (None, None) => {
                self.call("create a VolumeRevert", 1, async || self.api.create(&PostParams::default(), &wanted).await)
                    .await?
            }
        };
        self.say(&format!("VolumeRevert {} returns PVC {claim} to {}.", revert.name_any(), source(&revert)));
        self.say("It continues if this command is interrupted. Repeat the command to follow it again.");
        Ok(revert)
    }

    async fn follow(&self, mut revert: VolumeRevert) -> Result<VolumeRevert, Error> {
        let (name, began, mut shown, mut has_scaled) = (revert.name_any(), Instant::now(), String::new(), false);
        while !revert.is_finished() {
            let line = progress(&revert);
            if line != shown {
                self.say(&line);
                shown = line;
            }
            // In this phase the source has been checked, so a mistyped request stops no application.
            if self.how.scale && !has_scaled && revert.phase() == WAITING_FOR_DETACH {
                self.stop(&name).await?;
                has_scaled = true;
            }
            if began.elapsed().as_secs() >= self.how.timeout {
                return Err(Error::Revert(format!("VolumeRevert {name} has not finished yet, and continues: {shown}")));
            }
            sleep(POLL).await;
            let read = async || self.api.get_opt(&name).await;
            revert = match self.call(&format!("read VolumeRevert {name}"), ATTEMPTS, read).await? {
                Some(revert) => revert,
                None => return Err(self.deleted(&revert).await?),
            };
        }
        Ok(revert)
    }

    async fn deleted(&self, last: &VolumeRevert) -> Result<Error, Error> {
        if self.how.scale && last.phase() != RUNNING {
            self.restart(last).await?;
        }
        Ok(Error::Revert(format!(
            "VolumeRevert {} was deleted. If it had begun to write, PVC {} cannot be used until another revert has \
             completed",
            last.name_any(),
            self.how.claim
        )))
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
