//! `standby`: changes the spec of VolumeStandbys, and waits for their status. It needs rights only in their namespace.

mod args;
mod goal;
mod promote;
mod switchover;
mod view;

use std::collections::BTreeMap;
use std::slice;

use ballast_api::k8s::revert::{COMPLETED, PENDING};
use ballast_api::k8s::standby::VolumeStandby;
use ballast_input::time;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::{Api, Client, ResourceExt as _};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

pub use self::args::Standby;
use self::args::{Action, Wait};
use self::goal::{Goal, Verdict};
use crate::args::{Format, Options};
use crate::error::Error;
use crate::mover::cluster::{Cluster, POLL};
use crate::output::Output;
use crate::text::units::or_dash;
use crate::text::{escape, json, wrap};

impl Standby {
    /// Connects with the kubeconfig, and runs the command. `report` gets each line of progress. `confirm` gets the
    /// question before a promotion, and returns whether to go on.
    pub async fn run(
        &self,
        options: &Options,
        report: &dyn Fn(&str),
        confirm: &dyn Fn(&str) -> bool,
    ) -> Result<Output, Error> {
        self.run_with(crate::connect::connect(options).await?.0, options, report, confirm).await
    }

    /// Like [`Self::run`], through an existing client.
    pub async fn run_with(
        &self,
        client: Client,
        options: &Options,
        report: &dyn Fn(&str),
        confirm: &dyn Fn(&str) -> bool,
    ) -> Result<Output, Error> {
        let namespace = options.namespace.clone().unwrap_or_else(|| client.default_namespace().to_owned());
        let mut run = Run { cluster: Cluster::new(client, options), namespace, options, report, failures: Vec::new() };
        let standbys = match &self.action {
            Action::List => run.list().await?,
            Action::Drill { name, suffix, wait } => {
                let selected = run.named(slice::from_ref(name)).await?;
                return Box::pin(run.drill(selected, suffix.clone(), *wait)).await;
            }
            Action::Rewind { name, to, resume, wait } => {
                let time = to.map(time::format).unwrap_or_default();
                let goal = if *resume { Goal::Resume } else { Goal::Rewind { time: &time, typed: None } };
                let selected = run.named(slice::from_ref(name)).await?;
                run.pursue(selected, goal, *wait).await?
            }
            Action::Switchover { schedule, wait } => return Box::pin(switchover::run(&run, schedule, *wait)).await,
            Action::Promote(args) => Box::pin(promote::run(&mut run, args, confirm)).await?,
        };
        let mut output = run.output(&view::list(&standbys), &view::table(&standbys))?;
        if standbys.is_empty() && output.failure.is_none() {
            output.remarks = wrap(0, "No standbys were found.");
        }
        Ok(output)
    }
}

struct Run<'a> {
    cluster: Cluster,
    namespace: String,
    options: &'a Options,
    report: &'a dyn Fn(&str),
    /// One standby's failure does not stop the others.
    failures: Vec<String>,
}

impl Run<'_> {
    fn say(&self, line: &str) {
        (self.report)(&escape(line));
    }

    fn fail(&mut self, standby: &VolumeStandby, why: &str) {
        self.failures.push(format!("standby {}: {why}", view::title(standby)));
    }

    fn output(&self, value: &Value, text: &str) -> Result<Output, Error> {
        let text =
            if self.options.output == Format::Json { json(value)? } else { self.options.cluster_flags().apply(text) };
        if self.failures.len() <= 1 {
            return Ok(Output { text, remarks: String::new(), failure: self.failures.first().cloned() });
        }
        let remarks = self.failures.iter().map(|failure| wrap(0, failure)).collect();
        Ok(Output { text, remarks, failure: Some(format!("the command failed for {} standbys", self.failures.len())) })
    }

    async fn list(&self) -> Result<Vec<VolumeStandby>, Error> {
        let api: Api<VolumeStandby> =
            if self.options.all_namespaces { self.cluster.all() } else { self.cluster.within(&self.namespace) };
        self.cluster.list(&api, "", |_| true).await
    }

    /// Fails unless all of them exist.
    async fn named(&self, names: &[String]) -> Result<Vec<VolumeStandby>, Error> {
        if self.options.all_namespaces {
            return Err(Error::Standby(String::from("a name needs one namespace; use -n instead of -A")));
        }
        let mut found = self.list().await?;
        found.retain(|standby| names.contains(&standby.name_any()));
        match names.iter().find(|name| !found.iter().any(|standby| standby.name_any() == **name)) {
            Some(name) => Err(Error::NoMatch(format!("namespace {} has no VolumeStandby {name}", self.namespace))),
            None => Ok(found),
        }
    }

    /// Requests `goal`, and returns the standbys that have reached it. The others are recorded as failures.
    async fn pursue(
        &mut self,
        standbys: Vec<VolumeStandby>,
        goal: Goal<'_>,
        wait: Wait,
    ) -> Result<Vec<VolumeStandby>, Error> {
        let mut waiting = Vec::new();
        for standby in standbys {
            match self.request(&standby, goal).await {
                Ok(()) => waiting.push((standby, String::new())),
                Err(error @ Error::Request { code: Some(_), .. }) => self.fail(&standby, &error.to_string()),
                Err(error) => return Err(error),
            }
        }
        let (began, mut reached) = (Instant::now(), Vec::new());
        while !waiting.is_empty() {
            sleep(POLL).await;
            let mut listed: BTreeMap<Option<String>, VolumeStandby> =
                self.list().await?.into_iter().map(|standby| (standby.uid(), standby)).collect();
            for (old, shown) in std::mem::take(&mut waiting) {
                let Some(standby) = listed.remove(&old.uid()) else {
                    self.fail(&old, "it was deleted");
                    continue;
                };
                match goal.verdict(&standby) {
                    Verdict::Reached => reached.push(standby),
                    Verdict::Failed(why) => self.fail(&standby, &why),
                    Verdict::Waiting(line) if began.elapsed().as_secs() >= wait.timeout => {
                        let rest = if matches!(goal, Goal::Final) {
                            "and it was not promoted"
                        } else {
                            "but the request stays in effect"
                        };
                        self.fail(&standby, &format!("timed out, {rest} ({line})"));
                    }
                    Verdict::Waiting(line) => {
                        if line != shown {
                            self.say(&format!("{}: {line}", view::title(&standby)));
                        }
                        waiting.push((standby, line));
                    }
                }
            }
        }
        reached.sort_by_key(view::title);
        Ok(reached)
    }

    async fn request(&self, standby: &VolumeStandby, goal: Goal<'_>) -> Result<(), Error> {
        if matches!(goal, Goal::Final) || goal.final_verdict(standby).is_some() {
            return Ok(());
        }
        let api = self.cluster.within::<VolumeStandby>(&standby.namespace().unwrap_or_default());
        self.cluster.merge(&api, &standby.name_any(), &goal.patch(standby)).await
    }

    async fn drill(
        &mut self,
        selected: Vec<VolumeStandby>,
        suffix: Option<String>,
        wait: Wait,
    ) -> Result<Output, Error> {
        let suffix = suffix
            .or_else(|| selected.first().and_then(unfinished_drill))
            .unwrap_or_else(|| Timestamp::now().strftime("drill-%Y%m%d-%H%M%S").to_string());
        let latest = selected.first().and_then(|standby| standby.status.as_ref()?.drill.as_ref());
        if latest.is_some_and(|drill| drill.name == suffix && drill.phase == COMPLETED) {
            self.say(&format!("Warning: drill {suffix} ran earlier; for new clones, choose another --suffix"));
        }
        let wanted = selected.first().map_or(0, |standby| standby.spec.claims.len());
        let mut reached = self.pursue(selected, Goal::Drill(&suffix), wait).await?;
        let Some(drill) = reached.pop().and_then(|standby| standby.status?.drill) else {
            return Err(Error::Standby(self.failures.concat()));
        };
        // The operator does not repeat the latest drill, so its status may describe clones that are gone.
        let is_clone = |claim: &PersistentVolumeClaim| {
            drill.claims.contains(&claim.name_any()) && claim.metadata.deletion_timestamp.is_none()
        };
        let api = self.cluster.within::<PersistentVolumeClaim>(&self.namespace);
        if self.cluster.list(&api, "", is_clone).await?.len() < drill.claims.len() {
            return Err(Error::Standby(format!("the PVCs of drill {suffix} were deleted; choose another --suffix")));
        }
        if drill.claims.len() < wanted {
            let cloned = drill.claims.len();
            self.failures.push(format!("only {cloned} of {wanted} PVCs were cloned; the standby has lost the others"));
        }
        let (instant, namespace) = (or_dash(drill.instant.as_deref()), &self.namespace);
        let text = [
            wrap(0, &format!("These PVCs are clones at {instant}: {}", drill.claims.join(", "))),
            wrap(0, &format!("To delete them, run `kubectl delete pvc {} -n {namespace}`", drill.claims.join(" "))),
        ];
        self.output(&json!({"pvcs": drill.claims, "instant": drill.instant}), &text.concat())
    }
}

fn unfinished_drill(standby: &VolumeStandby) -> Option<String> {
    let latest = standby.status.as_ref().and_then(|status| status.drill.as_ref());
    standby
        .spec
        .drill
        .clone()
        .filter(|suffix| latest.is_none_or(|drill| drill.name != *suffix || drill.phase == PENDING))
}
