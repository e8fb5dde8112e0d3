//! Runs one command: collects what it needs, and formats it.

use std::time::Duration;

use ballast_api::rewind::Timeline;
use ballast_overview::Overview;
use ballast_overview::command::Flags;
use ballast_overview::kubernetes::{Collector, Detail, Fetcher, locate};
use ballast_overview::model::{Gap, Health};
use kube::Client;
use serde::Serialize;

use crate::args::{Command, Format, Options, Subject};
use crate::error::Error;
use crate::history::Requests;
use crate::mover::cluster::Cluster;
use crate::output::Output;
use crate::scope::Scope;
use crate::text::{json, wrap};
use crate::{bundle, describe, disks, doctor, lists, status, top};

const REPLICAS: Detail = Detail { replicas: true, snapshots: false, events: false };

/// One installation of Ballast, and the user's choice of namespace and format.
pub struct Session {
    cluster: Cluster,
    collector: Collector,
    scope: Scope,
    format: Format,
    flags: Flags,
}

/// The JSON of every list.
#[derive(Serialize)]
struct List<'a, T> {
    items: &'a [T],
    gaps: &'a [Gap],
}

impl Session {
    /// Connects with the kubeconfig, and finds Ballast.
    pub async fn connect(options: &Options) -> Result<Self, Error> {
        let (client, context) = crate::connect::connect(options).await?;
        Self::new(client, &context, options).await
    }

    /// Finds Ballast through an existing client. `context` is only displayed.
    pub async fn new(client: Client, context: &str, options: &Options) -> Result<Self, Error> {
        let chosen = options.namespace.clone().unwrap_or_else(|| client.default_namespace().to_owned());
        let cluster = Cluster::new(client.clone(), options);
        let fetcher = Fetcher::new(client, Duration::from_secs(options.request_timeout));
        let namespace = match &options.ballast_namespace {
            Some(namespace) => namespace.clone(),
            None => locate(&fetcher).await?,
        };
        let scope = Scope((!options.all_namespaces).then_some(chosen));
        let kubeconfig = options.kubeconfig.as_ref().map(|path| path.to_string_lossy());
        let flags = Flags::new(kubeconfig.as_deref(), options.context.as_deref(), options.ballast_namespace.as_deref());
        let collector = Collector::new(fetcher, context, &namespace).with_flags(flags.clone());
        Ok(Self { cluster, collector, scope, format: options.output, flags })
    }

    /// For the dashboard.
    pub fn collector(&self) -> &Collector {
        &self.collector
    }

    /// What a suggested command needs to reach the same cluster.
    pub fn flags(&self) -> &Flags {
        &self.flags
    }

    /// A volume's history, for the dashboard. This creates and deletes a VolumeHistory beside its PVC.
    pub async fn rewind_timeline(&self, volume: &str) -> Result<Timeline, Error> {
        let overview = self.collector.collect(Detail { replicas: true, ..Detail::default() }).await;
        let found = overview.volumes.iter().find(|one| one.name == volume);
        let unbound = || Error::NoMatch(format!("volume {volume} has no PVC"));
        let (namespace, claim) =
            found.and_then(|found| found.namespace.as_deref().zip(found.pvc.as_deref())).ok_or_else(unbound)?;
        let reading = Requests { cluster: &self.cluster, namespace, claim }.read().await?;
        if reading.status.volume == volume { reading.timeline() } else { Err(unbound()) }
    }

    /// Runs the command once.
    pub async fn run(&self, command: &Command) -> Result<Output, Error> {
        match Box::pin(self.dispatch(command)).await {
            Ok(Output { text, remarks, failure }) => {
                let text = match self.format {
                    Format::Json => self.flags.in_json().apply(&text),
                    Format::Table => self.flags.apply(&text),
                };
                Ok(Output { text, remarks: self.flags.apply(&remarks), failure })
            }
            Err(Error::NoMatch(message)) => Err(Error::NoMatch(self.flags.apply(&message))),
            Err(error) => Err(error),
        }
    }

    async fn dispatch(&self, command: &Command) -> Result<Output, Error> {
        let (collector, scope) = (&self.collector, &self.scope);
        match command {
            Command::Status => {
                let mut overview = collector.collect(Detail::default()).await;
                let mut failovers = None;
                if overview.health != Health::Healthy && readable(&overview, "volumes").is_ok() {
                    failovers = collector.failovers(&overview).await.map_err(|gap| overview.gaps.push(gap)).ok();
                }
                // The essential ones are among the problems.
                let gaps: Vec<Gap> = overview.gaps.iter().filter(|gap| !gap.essential).cloned().collect();
                let mut output = self.show(&status::Summary::of(&overview, failovers), &gaps, status::text)?;
                output.failure = readable(&overview, "volumes").err().map(|error| error.to_string());
                Ok(output)
            }
            Command::Volumes { name } => {
                let (overview, mut gaps) = self.read(REPLICAS, "volumes", &["replicas", "persistent volumes"]).await?;
                let volumes = scope.select(&overview.volumes, name.as_deref())?;
                let volumes = lists::with_pods(collector, &volumes, &mut gaps).await;
                self.list(&volumes, &gaps, &scope.nothing("volumes"), |volumes| lists::volumes(volumes, scope))
            }
            Command::Pools => {
                let (overview, gaps) = self.read(Detail::default(), "pools", &["nodes"]).await?;
                self.list(&overview.pools, &gaps, "No pools found. See `kubectl ballast disks`.", lists::pools)
            }
            Command::Disks { node } => {
                let mut found = disks::collect(collector).await?;
                found.retain(|disk| node.as_ref().is_none_or(|node| *node == disk.node));
                self.list(&found, &[], "No disks found. See `kubectl ballast doctor`.", disks::text)
            }
            Command::Snapshots { name } => {
                let detail = Detail { snapshots: true, ..REPLICAS };
                let (overview, gaps) = self.read(detail, "volumes", &["persistent volumes"]).await?;
                readable(&overview, "snapshots")?;
                let found = lists::snapshots_of(&scope.select(&overview.volumes, name.as_deref())?);
                let text = |found: &[_]| lists::snapshots(found, scope, overview.collected_ms);
                self.list(&found, &gaps, &scope.nothing("snapshots"), text)
            }
            Command::Backups { name } => {
                let (mut overview, gaps) = self.read(Detail::default(), "backups", &[]).await?;
                overview.backups.retain(|backup| {
                    scope.contains(backup.namespace.as_ref()) && name.as_ref().is_none_or(|name| *name == backup.source)
                });
                let text = |found: &[_]| lists::backups(found, scope, overview.collected_ms);
                self.list(&overview.backups, &gaps, &scope.nothing("backups"), text)
            }
            Command::Describe(Subject::Volume { name }) => {
                let related = ["replicas", "persistent volumes", "pools", "snapshots", "backups"];
                let (overview, ids) = collector.collect_with_ids(Detail { snapshots: true, ..REPLICAS }).await;
                let mut gaps = gaps_of(&overview, "volumes", &related)?;
                let found = describe::volume(collector, &overview, &ids, scope, name, &mut gaps).await?;
                self.show(&found, &gaps, describe::volume_text)
            }
            Command::Describe(Subject::Pool { name }) => {
                let (overview, ids) = collector.collect_with_ids(REPLICAS).await;
                let mut gaps = gaps_of(&overview, "pools", &["volumes", "replicas", "nodes"])?;
                let found = describe::pool(collector, &overview, &ids, name, &mut gaps).await?;
                self.show(&found, &gaps, describe::pool_text)
            }
            Command::Top { interval, .. } => {
                let (overview, mut gaps) = self.read(REPLICAS, "volumes", &["persistent volumes"]).await?;
                let volumes = scope.select(&overview.volumes, None)?;
                let loads = top::measure(collector, &volumes, Duration::from_secs(*interval), &mut gaps).await?;
                self.list(&loads, &gaps, &scope.nothing("volumes"), |loads| top::text(loads, scope))
            }
            Command::Doctor => {
                let checks = doctor::run(collector).await;
                let output = self.list(&checks, &[], "", doctor::text)?;
                Ok(Output { failure: doctor::failure(&checks), ..output })
            }
            Command::SupportBundle { file } => {
                let written = bundle::write(collector, file.as_deref()).await?;
                self.show(&written, &written.gaps, bundle::text)
            }
        }
    }

    /// An overview in which `needed` was readable, and its gaps that concern the command.
    async fn read(&self, detail: Detail, needed: &str, related: &[&str]) -> Result<(Overview, Vec<Gap>), Error> {
        let overview = self.collector.collect(detail).await;
        let gaps = gaps_of(&overview, needed, related)?;
        Ok((overview, gaps))
    }

    fn list<T: Serialize>(
        &self,
        items: &[T],
        gaps: &[Gap],
        nothing: &str,
        table: impl FnOnce(&[T]) -> String,
    ) -> Result<Output, Error> {
        let mut output = self.show(&List { items, gaps }, gaps, |_| table(items))?;
        if items.is_empty() && self.format == Format::Table {
            output.text.clear();
            output.remarks += &wrap(0, nothing);
        }
        Ok(output)
    }

    fn show<T: Serialize>(&self, value: &T, gaps: &[Gap], table: impl FnOnce(&T) -> String) -> Result<Output, Error> {
        let text = match self.format {
            Format::Json => json(value)?,
            Format::Table => table(value),
        };
        let remark = |gap: &Gap| wrap(0, &format!("Warning: cannot read {}: {}", gap.what, gap.why));
        Ok(Output { text, remarks: gaps.iter().map(remark).collect(), failure: None })
    }
}

/// The gaps that concern a command. Fails if `needed` is one of them.
fn gaps_of(overview: &Overview, needed: &str, related: &[&str]) -> Result<Vec<Gap>, Error> {
    readable(overview, needed)?;
    let concerns = |gap: &&Gap| gap.what == Gap::CURRENT_STATES || related.contains(&gap.what.as_str());
    Ok(overview.gaps.iter().filter(concerns).cloned().collect())
}

fn readable(overview: &Overview, what: &str) -> Result<(), Error> {
    match overview.gaps.iter().find(|gap| gap.what == what) {
        Some(gap) => Err(Error::Unreadable { what: gap.what.clone(), why: gap.why.clone() }),
        None => Ok(()),
    }
}
