//! `restore-namespace`: restores or follows the latest backups of whole namespaces.
//!
//! ```text
//! list the backups -> plan -> check the classes -> create namespaces and requests -> wait
//! ```
//! All state is in the requests, so a repeated command continues. It never changes or deletes a PVC.

mod args;
mod backups;
mod names;
mod plan;
mod report;
mod requests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ballast_overview::kubernetes::DRIVER;
use futures_util::{StreamExt as _, stream};
use k8s_openapi::api::core::v1::{Namespace, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use kube::api::ObjectMeta;
use kube::{Client, ResourceExt as _};
use tokio::time::{Instant, sleep, sleep_until};

pub use self::args::RestoreNamespace;
use self::backups::Backups;
use self::plan::{Existing, Item, Plan};
use self::report::Report;
use self::requests::{Requests, State};
use crate::args::{Format, Options};
use crate::doctor::IN_TREE;
use crate::error::Error;
use crate::mover::cluster::Cluster;
use crate::output::Output;
use crate::text::{escape, json};

const CONCURRENT_LISTINGS: usize = 8;
/// Each poll makes one request per unfinished namespace.
const POLL: Duration = Duration::from_secs(3);
/// A download is reported in steps of this many percent.
const PROGRESS_STEP: i64 = 10;
/// The operator renews a location's status every minute.
const LOCATION_REFRESH: Duration = Duration::from_secs(70);

impl RestoreNamespace {
    /// Connects with the kubeconfig, and restores the namespaces. `progress` gets the plan and each line of progress.
    pub async fn run(&self, options: &Options, progress: &dyn Fn(&str)) -> Result<Output, Error> {
        self.run_with(crate::connect::connect(options).await?.0, options, progress).await
    }

    /// Like [`Self::run`], through an existing client.
    pub async fn run_with(&self, client: Client, options: &Options, progress: &dyn Fn(&str)) -> Result<Output, Error> {
        if options
            .namespace
            .as_ref()
            .is_some_and(|chosen| self.all || self.namespaces.iter().any(|name| name != chosen))
        {
            return Err(Error::Restore(String::from(
                "-n does not apply: name the namespaces as arguments; each is restored under its own name",
            )));
        }
        let run = Run { cluster: Cluster::new(client, options), args: self, progress };
        let backups = Backups::new(&run.cluster, self, options.ballast_namespace.as_deref(), progress);
        let mut report = Box::pin(run.plan(&backups)).await?;
        let listed = Instant::now();
        let mut failure = run.check_classes(&mut report).await?;
        if failure.is_none() && !self.dry_run && report.count(State::Planned) + report.count(State::Restoring) > 0 {
            failure = Box::pin(run.execute(&mut report)).await?;
        }
        if self.all && failure.is_none() && report.failure().is_none() {
            Box::pin(run.check_namespaces(&backups, listed, &mut report)).await;
        }
        let text = if options.output == Format::Json { json(&report.json())? } else { report.table() };
        Ok(Output { text, remarks: report.remarks(), failure: failure.or_else(|| report.failure()) })
    }
}

struct Run<'a> {
    cluster: Cluster,
    args: &'a RestoreNamespace,
    progress: &'a dyn Fn(&str),
}

impl Run<'_> {
    fn requests<'a>(&'a self, namespace: &'a str) -> Requests<'a> {
        Requests { cluster: &self.cluster, args: self.args, namespace }
    }

    fn say(&self, line: &str) {
        (self.progress)(&escape(line));
    }

    async fn plan(&self, backups: &Backups<'_>) -> Result<Report, Error> {
        self.say(&format!("Listing the backups in location {}", self.args.location));
        let namespaces = if self.args.all { backups.namespaces().await? } else { self.args.namespaces.clone() };
        let namespaces = BTreeSet::from_iter(namespaces);
        let plans = namespaces.iter().map(|namespace| self.plan_namespace(backups, namespace));
        let plans: Vec<Result<Plan, Error>> = stream::iter(plans).buffered(CONCURRENT_LISTINGS).collect().await;
        let mut report = Report::default();
        for (namespace, plan) in namespaces.iter().zip(plans) {
            match plan {
                Ok(plan) => {
                    report.warnings.extend(plan.warnings(self.args));
                    report.plans.push(plan);
                }
                Err(error) => report.problems.push(format!("namespace {namespace}: {error}")),
            }
        }
        for (old, _) in &self.args.storage_class {
            if !report.items().any(|(_, item)| item.backup.storage_class_name == *old) {
                report.warnings.push(format!("--storage-class: no backup has the class {old}"));
            }
        }
        Ok(report)
    }

    async fn plan_namespace(&self, backups: &Backups<'_>, namespace: &str) -> Result<Plan, Error> {
        let listing = backups.list(namespace).await?;
        let mut existing = Existing::default();
        if listing.namespace_exists {
            existing.requests = self.requests(namespace).list().await?;
            // The operator waits until a PVC that is being deleted is gone.
            let stays = |claim: &PersistentVolumeClaim| claim.metadata.deletion_timestamp.is_none();
            let claims = self.cluster.within::<PersistentVolumeClaim>(namespace);
            existing.claims = self.cluster.list(&claims, "", stays).await?;
        }
        Ok(Plan::new(self.args, namespace, listing, &existing))
    }

    /// Reports the namespaces that `--all` has missed because the location's status was old. The listings, which
    /// ended at `listed`, have also renewed the operator's cache of a location on a PVC.
    async fn check_namespaces(&self, backups: &Backups<'_>, listed: Instant, report: &mut Report) {
        if !self.args.dry_run && !self.args.no_wait && listed.elapsed() < LOCATION_REFRESH {
            self.say("Waiting for the location's next status, to check that no namespace was missed");
            sleep_until(listed + LOCATION_REFRESH).await;
        }
        match backups.namespaces().await {
            Ok(mut missed) => {
                missed.retain(|name| !report.plans.iter().any(|plan| plan.namespace == *name));
                for name in missed {
                    report
                        .problems
                        .push(format!("namespace {name}: its backups were listed late; repeat this command"));
                }
            }
            Err(error) => report.warnings.push(format!("a namespace may have been missed: {error}")),
        }
    }

    /// Returns a failure if a planned PVC has no usable class.
    async fn check_classes(&self, report: &mut Report) -> Result<Option<String>, Error> {
        let is_ours = |class: &StorageClass| class.provisioner == DRIVER || class.provisioner == IN_TREE;
        let classes = match self.cluster.list(&self.cluster.all::<StorageClass>(), "", is_ours).await {
            Err(Error::Request { code: Some(403), .. }) => {
                report
                    .warnings
                    .push(String::from("the StorageClasses were not checked, because you may not list them"));
                return Ok(None);
            }
            classes => classes?,
        };
        let planned = report.items().filter(|(_, item)| item.state == State::Planned);
        let mut missing: BTreeSet<&str> = planned.map(|(_, item)| item.class.as_str()).collect();
        missing.retain(|name| !classes.iter().any(|class| class.name_any() == *name));
        if missing.is_empty() {
            return Ok(None);
        }
        Ok(Some(format!(
            "nothing was created: Ballast has no StorageClass {}; create it, or pass --storage-class OLD=NEW",
            Vec::from_iter(missing).join(", ")
        )))
    }

    /// Returns a failure if the wait has timed out.
    async fn execute(&self, report: &mut Report) -> Result<Option<String>, Error> {
        for line in (report.table() + &report.remarks()).lines() {
            (self.progress)(line);
        }
        self.say("If this command is interrupted, repeat it to continue.");
        for plan in &mut report.plans {
            self.start(plan).await?;
        }
        let began = Instant::now();
        while !self.args.no_wait && report.count(State::Restoring) > 0 {
            let unfinished = report.count(State::Restoring);
            if began.elapsed().as_secs() >= self.args.timeout {
                return Ok(Some(format!("timed out with {unfinished} still restoring; repeat this command to wait")));
            }
            sleep(POLL).await;
            for plan in report.plans.iter_mut().filter(|plan| plan.count(State::Restoring) > 0) {
                self.refresh(plan).await?;
            }
            let (left, all) = (report.count(State::Restoring), report.items().count());
            if left != unfinished {
                self.say(&format!("{left} of {all} PVCs left"));
            }
        }
        Ok(None)
    }

    async fn start(&self, plan: &mut Plan) -> Result<(), Error> {
        let mut refusals = BTreeMap::<String, Option<String>>::new();
        let mut namespace_refusal = None;
        if !plan.namespace_exists && plan.count(State::Planned) > 0 {
            let metadata = ObjectMeta { name: Some(plan.namespace.clone()), ..ObjectMeta::default() };
            let namespace = Namespace { metadata, ..Namespace::default() };
            namespace_refusal = refusal(self.cluster.create(&self.cluster.all(), &namespace, false).await)?;
        }
        for item in plan.items.iter().filter(|item| item.state == State::Planned) {
            if namespace_refusal.is_some() || refusals.contains_key(&item.request) {
                continue;
            }
            refusals.insert(item.request.clone(), refusal(self.request(plan, item).await)?);
        }
        for item in plan.items.iter_mut().filter(|item| item.state == State::Planned) {
            match refusals.get(&item.request).unwrap_or(&namespace_refusal) {
                Some(why) => item.fail(why.as_str()),
                None => item.state = State::Restoring,
            }
        }
        Ok(())
    }

    async fn request(&self, plan: &Plan, item: &Item) -> Result<(), Error> {
        let (requests, replaces) = (self.requests(&plan.namespace), item.replaces.as_deref());
        let group = plan.items.iter().filter(|other| other.group() == item.group());
        if self.args.follow {
            let members = group.filter(|other| other.state == State::Planned).map(|other| &other.backup);
            return requests.follow(&item.request, replaces, &Vec::from_iter(members)).await;
        }
        // A skipped PVC may be lost months later, and must then get its latest backup.
        let requested = group.filter(|other| !other.request.is_empty());
        let members =
            requested.map(|other| &other.backup).filter(|other| other.snapshot_time == item.backup.snapshot_time);
        requests.restore(&item.request, replaces, &item.backup, &Vec::from_iter(members)).await
    }

    async fn refresh(&self, plan: &mut Plan) -> Result<(), Error> {
        let mut requests = self.requests(&plan.namespace).list().await?;
        requests.retain(|request| request.has_same_source);
        for item in plan.items.iter_mut().filter(|item| item.state == State::Restoring) {
            let before = progress_line(item);
            match requests.iter().find(|request| request.name == item.request && request.claim == item.backup.name) {
                // Its result is that of an earlier PVC.
                Some(request) if item.replaces.as_ref() == Some(&request.uid) => {
                    item.fail(format!("an earlier {} {} is still being deleted", self.args.kind(), request.name));
                }
                Some(request) => item.update(request),
                None => item.fail(format!("its {} was deleted", self.args.kind())),
            }
            let line = progress_line(item);
            if line != before {
                self.say(&format!("{}/{}: {line}", plan.namespace, item.backup.name));
            }
        }
        Ok(())
    }
}

/// A refusal fails only the PVCs that it concerns. An unreachable API server ends the command.
fn refusal(result: Result<(), Error>) -> Result<Option<String>, Error> {
    match result {
        Err(error @ Error::Request { code: Some(_), .. }) => Ok(Some(error.to_string())),
        other => other.map(|()| None),
    }
}

fn progress_line(item: &Item) -> String {
    let state = match item.state {
        State::Restoring => format!("{}%", item.percent / PROGRESS_STEP * PROGRESS_STEP),
        state => format!("{state:?}"),
    };
    if item.message.is_empty() { state } else { format!("{state}: {}", item.message) }
}
