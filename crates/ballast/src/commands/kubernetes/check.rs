//! `ballast check`: checks each component of an installation. The chart runs it for `helm test`.
//!
//! It reads only the Kubernetes API, where each component reports its own health: controllers renew their Leases, and
//! the operator maintains the status of pools and volumes.

use std::fmt::Debug;
use std::time::Duration;

use ballast_api::Cause;
use ballast_api::k8s::conditions::causes;
use ballast_api::k8s::{self, BlockDevice, CStorPool, CStorPoolCluster, CStorVolume, StoragePoolClaim};
use k8s_openapi::api::apps::v1::{DaemonSet, Deployment};
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use k8s_openapi::jiff::Timestamp;
use kube::api::ListParams;
use kube::{Api, Client, Resource, ResourceExt as _};
use serde::de::DeserializeOwned;

use super::causes::with_causes;
use crate::cli::{CheckArgs, Part};
use crate::output::{escape_lines, print};

/// The Lease name and component name of each controller.
const LEASES: [(&str, &str); 2] = [("ballast-operator", "operator"), ("ballast-provisioner", "provisioner")];
/// A Lease is stale after this many lease durations without a renewal.
const STALE_AFTER_DURATIONS: i32 = 2;
const OUR_WORKLOADS: &str = "app.kubernetes.io/part-of=ballast";
const COMPONENT: &str = "app.kubernetes.io/component";
/// cStor 3 has kinds of these names in its own group, and kubectl prefers them to Ballast's.
const SHADOWED: [&str; 2] = ["cstorvolumes", "cstorvolumereplicas"];
const CSTOR_GROUP: &str = "cstor.openebs.io";

#[derive(Debug, thiserror::Error)]
enum CheckError {
    #[error("{failed} of {all} checks failed; see the FAILED lines above")]
    Failed { failed: usize, all: usize },
}

/// The result of one check.
#[derive(Debug, PartialEq, Eq)]
struct Line {
    what: String,
    /// The problem and its remedy; `None` if the check passed.
    problem: Option<String>,
}

fn line(what: impl Into<String>, problem: Option<String>) -> Line {
    Line { what: what.into(), problem }
}

pub(super) async fn run(args: CheckArgs) -> anyhow::Result<()> {
    let lines = run_checks(&ballast_kubeutil::connect().await?, &args, Timestamp::now()).await;
    let failed = lines.iter().filter(|line| line.problem.is_some()).count();
    for line in &lines {
        match &line.problem {
            None => print(&format!("ok      {}\n", line.what))?,
            Some(problem) => print(&format!("FAILED  {}: {}\n", line.what, escape_lines(problem)))?,
        }
    }
    if failed > 0 {
        return Err(CheckError::Failed { failed, all: lines.len() }.into());
    }
    Ok(())
}

async fn run_checks(client: &Client, args: &CheckArgs, now: Timestamp) -> Vec<Line> {
    let namespace = args.namespace.as_str();
    let own = || namespace.to_owned();
    let mut lines = vec![definitions(client).await];
    lines.extend(shadowing_definitions(client).await);
    for (name, part) in LEASES {
        if part == "provisioner" && args.without.contains(&Part::Provisioner) {
            continue;
        }
        let leases: Api<Lease> = Api::namespaced(client.clone(), &own());
        lines.push(match leases.get_opt(name).await {
            Ok(lease) => line(format!("the {part} is running"), lease_problem(lease.as_ref(), part, namespace, now)),
            Err(error) => unknown(&format!("the {part}"), &error),
        });
    }
    if !args.without.contains(&Part::Ndm) {
        let sets: Api<DaemonSet> = Api::namespaced(client.clone(), &own());
        lines.push(match workloads(&sets, "ndm").await {
            Ok(sets) => {
                line("every node has its node disk manager", daemon_set_problem(&sets, "ndm", "ndm.enabled", namespace))
            }
            Err(error) => unknown("the node disk managers", &error),
        });
        let devices: Api<BlockDevice> = Api::namespaced(client.clone(), &own());
        lines.push(match list(&devices, "").await {
            Ok(found) => line(format!("{} block devices discovered", found.len()), device_problem(&found)),
            Err(error) => unknown("block devices", &error),
        });
    }
    if !args.without.contains(&Part::Csi) {
        lines.extend(csi(client, namespace).await);
    }
    let clusters: Api<CStorPoolCluster> = Api::namespaced(client.clone(), &own());
    let of_cluster = |cluster: &CStorPoolCluster| {
        let conditions = cluster.status.clone().unwrap_or_default().conditions;
        conditions.into_iter().find(|c| c.type_ == "Ready").map(|c| (c.reason, c.message)).unwrap_or_default()
    };
    lines.push(phases("pool clusters", &clusters, &["Online"], of_cluster).await);
    let claims: Api<StoragePoolClaim> = Api::all(client.clone());
    lines.push(
        phases("storage pool claims", &claims, &["Online"], |claim| {
            let status = claim.status.clone().unwrap_or_default();
            let message = status.conditions.first().map(|condition| condition.message.clone()).unwrap_or_default();
            (status.phase, message)
        })
        .await,
    );
    let pools: Api<CStorPool> = Api::all(client.clone());
    let of_pool = |pool: &CStorPool| pool.status.clone().map(|s| (s.phase, s.message)).unwrap_or_default();
    lines.push(phases("pools", &pools, &["Healthy"], of_pool).await);
    let volumes: Api<CStorVolume> = Api::namespaced(client.clone(), &own());
    let of_volume = |volume: &CStorVolume| {
        let status = volume.status.clone().unwrap_or_default();
        // A standby is Offline on purpose. Any other problem has a cause of its own.
        let is_standby = causes(&status.conditions).eq([Cause::Standby]);
        (if is_standby { String::from("a standby") } else { status.phase }, status.message)
    };
    lines.push(phases("volumes", &volumes, &["Healthy", "a standby"], of_volume).await);
    lines
}

async fn csi(client: &Client, namespace: &str) -> [Line; 2] {
    let deployments: Api<Deployment> = Api::namespaced(client.clone(), namespace);
    let controller = match workloads(&deployments, "csi-controller").await {
        Ok(found) => {
            let ready: i32 = found.iter().filter_map(|deployment| deployment.status.as_ref()?.ready_replicas).sum();
            let hint =
                format!("no pod is ready: see `kubectl -n {namespace} describe pods -l {COMPONENT}=csi-controller`");
            line("the CSI controller is running", (ready == 0).then_some(hint))
        }
        Err(error) => unknown("the CSI controller", &error),
    };
    let sets: Api<DaemonSet> = Api::namespaced(client.clone(), namespace);
    let nodes = match workloads(&sets, "csi-node").await {
        Ok(sets) => {
            line("every node has its CSI plugin", daemon_set_problem(&sets, "csi-node", "csi.enabled", namespace))
        }
        Err(error) => unknown("the CSI node plugins", &error),
    };
    [controller, nodes]
}

async fn workloads<K>(api: &Api<K>, component: &str) -> kube::Result<Vec<K>>
where
    K: Resource<DynamicType = ()> + Clone + Debug + DeserializeOwned,
{
    let mut found = list(api, OUR_WORKLOADS).await?;
    found.retain(|workload| workload.labels().get(COMPONENT).is_some_and(|label| label == component));
    Ok(found)
}

fn unknown(what: &str, error: &kube::Error) -> Line {
    line(what, Some(format!("unknown, the API request failed: {}", with_causes(error))))
}

async fn list<K>(api: &Api<K>, selector: &str) -> kube::Result<Vec<K>>
where
    K: Resource<DynamicType = ()> + Clone + Debug + DeserializeOwned,
{
    Ok(api.list(&ListParams::default().labels(selector)).await?.items)
}

async fn definitions(client: &Client) -> Line {
    let api: Api<CustomResourceDefinition> = Api::all(client.clone());
    let mut missing = Vec::new();
    let wanted: Vec<String> = k8s::crds().iter().map(|crd| crd.name_any()).collect();
    for name in &wanted {
        match api.get_opt(name).await {
            Ok(Some(crd)) if super::crds::is_served(&crd) => {}
            Ok(_) => missing.push(name.clone()),
            Err(error) => return unknown("CRDs", &error),
        }
    }
    let problem = (!missing.is_empty())
        .then(|| format!("{} are not installed or not established: run `ballast crds --apply`", missing.join(", ")));
    line(format!("{} CRDs are established", wanted.len()), problem)
}

/// Uses discovery, which needs no permissions. [`definitions`] reports a missing group or a failing API server.
async fn shadowing_definitions(client: &Client) -> Option<Line> {
    let served = client.list_api_group_resources(&format!("{CSTOR_GROUP}/v1")).await.ok()?.resources;
    let found = SHADOWED.iter().filter(|plural| served.iter().any(|resource| resource.name == **plural));
    let names = found.map(|plural| format!("{plural}.{CSTOR_GROUP}")).collect::<Vec<_>>().join(" ");
    let advice = format!(
        "they hide Ballast's objects from `kubectl get`. If you no longer need their objects, run `kubectl delete crd \
         {names}`"
    );
    (!names.is_empty()).then(|| line("cStor left CRDs behind", Some(advice)))
}

/// Describes the problem if the Lease has no active holder.
fn lease_problem(lease: Option<&Lease>, part: &str, namespace: &str, now: Timestamp) -> Option<String> {
    let see = format!("see `kubectl -n {namespace} logs -l app.kubernetes.io/component={part}`");
    let spec = lease.and_then(|lease| lease.spec.clone()).unwrap_or_default();
    if spec.holder_identity.as_ref().is_none_or(String::is_empty) {
        return Some(format!("its lease has no holder: {see}"));
    }
    let seconds =
        u64::try_from(spec.lease_duration_seconds.unwrap_or(15).saturating_mul(STALE_AFTER_DURATIONS)).unwrap_or(0);
    let renewed = spec.renew_time.map(|time| time.0).unwrap_or(Timestamp::UNIX_EPOCH);
    let age = Duration::try_from(now.duration_since(renewed)).unwrap_or_default();
    (age > Duration::from_secs(seconds)).then(|| format!("its lease was last renewed {} s ago: {see}", age.as_secs()))
}

fn daemon_set_problem(sets: &[DaemonSet], component: &str, setting: &str, namespace: &str) -> Option<String> {
    if sets.is_empty() {
        return Some(format!("no DaemonSet found in namespace {namespace}: check {setting} and the namespace"));
    }
    let status = |set: &DaemonSet| set.status.clone().unwrap_or_default();
    let wanted: i32 = sets.iter().map(|set| status(set).desired_number_scheduled).sum();
    let ready: i32 = sets.iter().map(|set| status(set).number_ready).sum();
    let created: i32 = sets.iter().map(|set| status(set).current_number_scheduled).sum();
    let see = format!("see `kubectl -n {namespace} get pods -l {COMPONENT}={component} -o wide`");
    match (wanted, ready) {
        (0, _) => Some(format!("no pod is scheduled on any node: {see}")),
        _ if created == 0 => Some(format!(
            "no pod was created: see `kubectl -n {namespace} describe daemonsets -l {COMPONENT}={component}`. If Pod \
             Security forbids them, run `kubectl label --overwrite namespace {namespace} \
             pod-security.kubernetes.io/enforce=privileged`"
        )),
        (wanted, ready) if ready < wanted => Some(format!("{ready} of {wanted} are ready: {see}")),
        _ => None,
    }
}

fn device_problem(found: &[BlockDevice]) -> Option<String> {
    found
        .is_empty()
        .then(|| String::from("no usable device: check ndm.filters, or set ndm.sparse to use files instead of disks"))
}

/// Checks that all objects of a kind are in one of the `good` phases.
async fn phases<K>(what: &str, api: &Api<K>, good: &[&str], phase: impl Fn(&K) -> (String, String)) -> Line
where
    K: Resource<DynamicType = ()> + Clone + Debug + DeserializeOwned,
{
    let objects = match list(api, "").await {
        Ok(objects) => objects,
        Err(error) => return unknown(what, &error),
    };
    let bad: Vec<String> = objects
        .iter()
        .filter_map(|object| {
            let (phase, message) = phase(object);
            let state = if phase.is_empty() { String::from("has no status yet") } else { format!("is {phase}") };
            let cause = if message.is_empty() { message } else { format!(" ({message})") };
            (!good.contains(&phase.as_str())).then(|| format!("{} {state}{cause}", object.name_any()))
        })
        .collect();
    let problem = (!bad.is_empty()).then(|| bad.join("; "));
    line(format!("{} of {} {what} are healthy", objects.len() - bad.len(), objects.len()), problem)
}

#[cfg(test)]
mod tests;
