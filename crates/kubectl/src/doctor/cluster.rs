//! The checks of the installation.

use std::collections::{BTreeMap, HashMap};
use std::error::Error;

use ballast_api::Frontend;
use ballast_api::k8s::class::{csi, in_tree};
use ballast_api::k8s::{config, labels};
use ballast_overview::kubernetes::{DRIVER, FetchError};
use ballast_overview::model::{Health, State};
use k8s_openapi::api::storage::v1::StorageClass;
use serde_json::Value;

use super::{Check, Facts, Finding, Listed, Verdict, check, items, name, string};
use crate::version::{OLDEST_KUBERNETES, major_minor, too_old};

pub(crate) const IN_TREE: &str = "openebs.io/provisioner-iscsi";

pub(super) fn checks(facts: &Facts) -> Vec<Check> {
    let mut checks = vec![
        check("Kubernetes", facts.version.as_deref().map(version)),
        check("CRDs", facts.missing_crds.as_deref().map(crds)),
    ];
    for component in &facts.overview.components {
        let verdict = match component.state {
            State::Healthy => Verdict::Ok,
            State::Degraded => Verdict::Warning,
            _ => Verdict::Failed,
        };
        let ready = || format!("{} of {} pods are ready", component.ready, component.wanted);
        checks.push(check(&component.name, Ok((verdict, component.cause.clone().unwrap_or_else(ready)))));
    }
    if facts.without_csi() {
        let detail = "not installed, so there are no snapshots or expansion; see the chart value csi.enabled";
        checks.push(check("CSI driver", Ok((Verdict::Warning, detail.to_owned()))));
    } else {
        checks.push(check("CSI driver", facts.drivers.as_deref().map(driver)));
        checks.push(check("snapshots", snapshots(facts)));
    }
    match facts.classes.as_deref().and_then(|classes| Ok((classes, facts.pools.as_deref()?))) {
        Ok((classes, pools)) => {
            let is_ours = |class: &&Value| [DRIVER, IN_TREE].contains(&string(&class["provisioner"]));
            let ours: Vec<&Value> = classes.iter().filter(is_ours).collect();
            if ours.is_empty() {
                let detail = format!("no StorageClass uses Ballast; create one with the provisioner {DRIVER}");
                checks.push(check("classes", Ok((Verdict::Warning, detail))));
            }
            checks.extend(ours.into_iter().map(|one| check(format!("class {}", name(one)), Ok(class(one, pools)))));
        }
        Err(error) => checks.push(check("classes", Err(error))),
    }
    let overview = &facts.overview;
    let verdict = match overview.health {
        Health::Healthy => Verdict::Ok,
        Health::Degraded => Verdict::Warning,
        Health::Unknown => Verdict::Unknown,
        Health::Critical => Verdict::Failed,
    };
    let detail = match overview.problems.first() {
        Some(first) => format!("{}: {}. See `kubectl ballast status`.", first.subject, first.message),
        None => String::from("no pool or volume has a problem"),
    };
    checks.push(check("health", Ok((verdict, detail))));
    checks
}

fn version(response: &str) -> Finding {
    let response: Value = serde_json::from_str(response).unwrap_or_default();
    let version = string(&response["gitVersion"]);
    match major_minor(version) {
        Some(found) if found >= OLDEST_KUBERNETES => (Verdict::Ok, version.to_owned()),
        Some(_) => (Verdict::Failed, too_old(version)),
        None => (Verdict::Unknown, format!("cannot read the version {version:?}")),
    }
}

fn crds(missing: &[String]) -> Finding {
    match missing {
        [] => (Verdict::Ok, String::from("all are established")),
        _ => (Verdict::Failed, format!("missing: {}. Run `ballast crds --apply`.", missing.join(", "))),
    }
}

fn driver(drivers: &[Value]) -> Finding {
    if drivers.iter().any(|driver| name(driver) == DRIVER) {
        (Verdict::Ok, DRIVER.to_owned())
    } else {
        (Verdict::Failed, format!("the CSIDriver {DRIVER} is missing; upgrade or apply the chart again"))
    }
}

fn snapshots(facts: &Facts) -> Result<Finding, &FetchError> {
    let warning = |detail: &str| Ok((Verdict::Warning, detail.to_owned()));
    let classes = match &facts.snapshot_classes {
        Err(FetchError::NotFound) => {
            return warning("the VolumeSnapshot CRDs are not installed; see docs/operate/csi.md");
        }
        listed => listed.as_deref()?,
    };
    let is_controller = |deployment: &&Value| {
        let containers = items(&deployment["spec"]["template"]["spec"]["containers"]);
        containers.iter().any(|container| string(&container["image"]).contains("snapshot-controller"))
    };
    let controllers: Vec<&Value> = facts.deployments.as_deref()?.iter().filter(is_controller).collect();
    if controllers.is_empty() {
        return warning(
            "no snapshot controller was found. Unless your provider runs one, set the chart value \
             snapshotController.enabled.",
        );
    }
    if !controllers.iter().any(|controller| controller["status"]["readyReplicas"].as_u64() > Some(0)) {
        return warning("the snapshot controller has no ready pod");
    }
    match classes.iter().find(|class| class["driver"] == DRIVER) {
        Some(class) => Ok((Verdict::Ok, format!("the controller is ready; VolumeSnapshotClass {}", name(class)))),
        None => warning(&format!("no VolumeSnapshotClass has the driver {DRIVER}; create one")),
    }
}

/// The StoragePoolClaim and the replica count of a class, as its provisioner reads them for a claim
/// without settings of its own.
fn read_class(class: &Value) -> Result<(String, u32), Box<dyn Error>> {
    let class: StorageClass = serde_json::from_value(class.clone())?;
    if class.provisioner == DRIVER {
        let all: HashMap<String, String> = class.parameters.into_iter().flatten().collect();
        csi::fs_type(all.get(csi::CAPABILITY_FS_TYPE).map_or("", String::as_str))?;
        let parameters = csi::Parameters::parse(&all)?;
        Ok((parameters.pool_claim, parameters.replicas))
    } else {
        let settings = config::check::volume(&in_tree::settings(&class, &BTreeMap::new())?.config)?;
        Ok((settings.storage_pool_claim, settings.replica_count))
    }
}

/// The protocols of Ballast's StorageClasses.
pub(super) fn protocols(classes: &Listed) -> Vec<Frontend> {
    classes.iter().flatten().filter_map(protocol).collect()
}

fn protocol(class: &Value) -> Option<Frontend> {
    if class["provisioner"] != DRIVER {
        return (class["provisioner"] == IN_TREE).then_some(Frontend::Iscsi);
    }
    let all: HashMap<String, String> = serde_json::from_value(class["parameters"].clone()).ok()?;
    let setting = csi::Parameters::parse(&all).ok()?.settings.into_iter().find(|(key, _)| *key == config::PROTOCOL);
    setting.map_or(Some(Frontend::Iscsi), |(_, value)| value.parse().ok())
}

/// Whether a StorageClass is valid, and has enough healthy pools for a new volume.
fn class(class: &Value, pools: &[Value]) -> Finding {
    let (claim, replicas) = match read_class(class) {
        Ok((claim, replicas)) => (claim, replicas as usize),
        Err(error) => return (Verdict::Failed, error.to_string()),
    };
    let own = || pools.iter().filter(|pool| pool["metadata"]["labels"][labels::STORAGE_POOL_CLAIM] == claim.as_str());
    let healthy = own().filter(|pool| pool["status"]["phase"] == "Healthy").count();
    let detail = format!("{replicas} replicas, and {healthy} of {} pools of {claim} are healthy", own().count());
    match (own().count() < replicas, healthy < replicas) {
        (true, _) => (Verdict::Failed, format!("{detail}. Add pools, or lower the replica count.")),
        (false, true) => (Verdict::Warning, format!("{detail}. See `kubectl ballast pools`.")),
        (false, false) => (Verdict::Ok, detail),
    }
}
