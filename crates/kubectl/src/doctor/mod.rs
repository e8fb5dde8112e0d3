//! `kubectl ballast doctor`: checks what the API server knows. Nothing runs on the nodes.

mod cluster;
mod nodes;

use std::collections::HashSet;

use ballast_api::Frontend;
use ballast_overview::Overview;
use ballast_overview::kubernetes::{COMPONENT, Collector, Detail, FetchError, ORPHANS, PART_OF, Query, SNAPSHOT_API};
use ballast_overview::model::{Event, Gap};
use futures_util::future::try_join_all;
use kube::ResourceExt as _;
use serde::Serialize;
use serde_json::Value;

pub(crate) use self::cluster::IN_TREE;
use crate::text::Table;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
enum Verdict {
    Ok,
    /// Volumes work, but a feature or a node may not.
    Warning,
    /// The facts could not be read.
    Unknown,
    Failed,
}

#[derive(Debug, Serialize)]
pub(crate) struct Check {
    name: String,
    result: Verdict,
    /// What was found, and the next step if it is wrong.
    detail: String,
}

type Finding = (Verdict, String);
type Listed<T = Value> = Result<Vec<T>, FetchError>;

/// Everything that the checks read.
struct Facts {
    overview: Overview,
    namespace: String,
    version: Result<String, FetchError>,
    /// The names of the CRDs that are not established.
    missing_crds: Listed<String>,
    drivers: Listed,
    classes: Listed,
    pools: Listed,
    snapshot_classes: Listed,
    /// The Deployments of all namespaces that are not Ballast's pools or targets.
    deployments: Listed,
    nodes: Listed,
    csi_nodes: Listed,
    plugins: Listed,
    iscsi_events: Listed<Event>,
    nvme_events: Listed<Event>,
    /// Those of the classes and volumes; iSCSI if there are none.
    protocols: HashSet<Frontend>,
}

impl Facts {
    /// Whether the chart was installed without CSI. If that is unknown, the CSI checks run.
    fn without_csi(&self) -> bool {
        let overview = &self.overview;
        overview.gaps.iter().all(|gap| gap.what != Gap::COMPONENTS)
            && !overview.components.iter().any(|component| component.name.starts_with("csi-"))
    }
}

pub(crate) async fn run(collector: &Collector) -> Vec<Check> {
    let fetcher = collector.fetcher();
    let storage = |plural| fetcher.list(Query::new("storage.k8s.io/v1", plural));
    let plugins = Query::new("v1", "pods").within(collector.namespace());
    let others = Query::new("apps/v1", "deployments").labels("app.kubernetes.io/managed-by!=ballast-operator");
    let (overview, version, missing_crds, drivers, classes, pools) = tokio::join!(
        collector.collect(Detail::default()),
        fetcher.text("/version"),
        missing_crds(collector),
        storage("csidrivers"),
        storage("storageclasses"),
        fetcher.list(Query::ballast("cstorpools")),
    );
    let (snapshot_classes, deployments, nodes, csi_nodes, plugins, iscsi_events, nvme_events) = tokio::join!(
        fetcher.list(Query::new(SNAPSHOT_API, "volumesnapshotclasses")),
        fetcher.list(others),
        fetcher.list(Query::new("v1", "nodes")),
        storage("csinodes"),
        fetcher.list(plugins.labels(&format!("{PART_OF},{COMPONENT}=csi-node"))),
        collector.events(None, "reason=ISCSIUnavailable"),
        collector.events(None, "reason=NVMeUnavailable"),
    );
    let mut protocols: HashSet<Frontend> = overview.volumes.iter().map(|one| collector.protocol(&one.name)).collect();
    protocols.extend(cluster::protocols(&classes));
    if protocols.is_empty() {
        protocols.insert(Frontend::Iscsi);
    }
    let facts = Facts {
        overview,
        namespace: collector.namespace().to_owned(),
        version,
        missing_crds,
        drivers,
        classes,
        pools,
        snapshot_classes,
        deployments,
        nodes,
        csi_nodes,
        plugins,
        iscsi_events,
        nvme_events,
        protocols,
    };
    let mut checks = cluster::checks(&facts);
    checks.extend(nodes::checks(&facts));
    for problem in facts.overview.problems.iter().filter(|problem| problem.subject == ORPHANS) {
        let detail = format!("{}. {}", problem.message, problem.next_step.as_deref().unwrap_or_default());
        checks.push(check(ORPHANS, Ok((Verdict::Failed, detail))));
    }
    checks
}

async fn missing_crds(collector: &Collector) -> Listed<String> {
    let look = async |name: String| {
        let query = Query::new("apiextensions.k8s.io/v1", "customresourcedefinitions");
        let found: Vec<Value> = collector.fetcher().list(query.fields(&format!("metadata.name={name}"))).await?;
        Ok::<_, FetchError>((!found.iter().any(|crd| has_condition(crd, "Established"))).then_some(name))
    };
    let missing = try_join_all(ballast_api::k8s::crds().iter().map(|crd| look(crd.name_any()))).await?;
    Ok(missing.into_iter().flatten().collect())
}

fn check(name: impl Into<String>, finding: Result<Finding, &FetchError>) -> Check {
    let (result, detail) = finding.unwrap_or_else(|error| (Verdict::Unknown, error.to_string()));
    Check { name: name.into(), result, detail }
}

fn string(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

fn name(object: &Value) -> &str {
    string(&object["metadata"]["name"])
}

fn has_condition(object: &Value, condition: &str) -> bool {
    items(&object["status"]["conditions"]).iter().any(|one| one["type"] == condition && one["status"] == "True")
}

pub(crate) fn text(checks: &[Check]) -> String {
    let mut table = Table::new(&["RESULT", "CHECK", "DETAIL"], &[]);
    for check in checks {
        let result = match check.result {
            Verdict::Ok => "ok",
            Verdict::Warning => "WARNING",
            Verdict::Unknown => "UNKNOWN",
            Verdict::Failed => "FAILED",
        };
        table.row([result, &check.name, &check.detail]);
    }
    format!(
        "{table}\nNot visible from the API server: the iscsi_tcp and nvme-tcp modules, and multipathd's blacklist.\n"
    )
}

/// A check that could not be made is not a success.
pub(crate) fn failure(checks: &[Check]) -> Option<String> {
    let count = |verdict| checks.iter().filter(|check| check.result == verdict).count();
    let (failed, unknown) = (count(Verdict::Failed), count(Verdict::Unknown));
    (failed + unknown > 0).then(|| format!("of {} checks, {failed} failed and {unknown} are unknown", checks.len()))
}
