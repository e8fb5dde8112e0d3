//! What goes into a support bundle: Ballast's objects, and those of Kubernetes that concern them.

use std::collections::{BTreeMap, BTreeSet};

use ballast_overview::kubernetes::{Collector, DRIVER, FetchError, Query, SNAPSHOT_API};
use ballast_overview::model::Gap;
use futures_util::future::join_all;
use serde_json::Value;

const LOG_LINES: u32 = 5000;
const LOG_BYTES: u32 = 4 << 20;

/// Objects by the plural name of their kind.
pub(super) type Kinds = BTreeMap<&'static str, Vec<Value>>;

fn queries(namespace: &str) -> Vec<Query> {
    let ballast = [
        "storagepoolclaims",
        "cstorpools",
        "cstorvolumes",
        "cstorvolumereplicas",
        "blockdevices",
        "blockdeviceclaims",
        "volumebackuplocations",
        "volumebackups",
        "volumebackupsources",
        "volumehistories",
        "volumerestores",
        "volumereverts",
        "volumeschedules",
        "volumestandbys",
    ];
    let others: [(&str, &[&str]); 4] = [
        ("cstor.openebs.io/v1", &["cstorpoolclusters", "cstorpoolinstances", "cstorvolumepolicies"]),
        ("v1", &["nodes", "persistentvolumes", "persistentvolumeclaims", "events"]),
        ("storage.k8s.io/v1", &["storageclasses", "csidrivers", "csinodes", "volumeattachments"]),
        (SNAPSHOT_API, &["volumesnapshotclasses", "volumesnapshots", "volumesnapshotcontents"]),
    ];
    let own = [
        ("v1", "pods"),
        ("v1", "services"),
        ("apps/v1", "deployments"),
        ("apps/v1", "daemonsets"),
        ("batch/v1", "jobs"),
        ("policy/v1", "poddisruptionbudgets"),
        ("networking.k8s.io/v1", "networkpolicies"),
        ("coordination.k8s.io/v1", "leases"),
    ];
    let others =
        others.into_iter().flat_map(|(api, plurals)| plurals.iter().map(move |plural| Query::new(api, plural)));
    let own = own.into_iter().map(|(api, plural)| Query::new(api, plural).within(namespace));
    ballast.into_iter().map(Query::ballast).chain(others).chain(own).collect()
}

/// The objects, and the kinds that could not be listed.
pub(super) async fn objects(collector: &Collector) -> (Kinds, Vec<Gap>) {
    let list = async |query: Query| (query.plural(), collector.fetcher().list::<Value>(query).await);
    let (mut kinds, mut gaps) = (Kinds::new(), Vec::new());
    for (plural, listed) in join_all(queries(collector.namespace()).into_iter().map(list)).await {
        match listed {
            Ok(objects) => _ = kinds.insert(plural, objects),
            Err(error) => {
                let essential = error != FetchError::NotFound;
                gaps.push(Gap { what: plural.to_owned(), why: error.to_string(), essential });
            }
        }
    }
    keep_related(&mut kinds, collector.namespace());
    (kinds, gaps)
}

/// The namespace and name in an object's metadata, or in a reference.
fn key(reference: &Value) -> (String, String) {
    let text = |field: &str| reference[field].as_str().unwrap_or_default().to_owned();
    (text("namespace"), text("name"))
}

/// Drops the objects of other applications and storage systems.
fn keep_related(kinds: &mut Kinds, namespace: &str) {
    let mut keep = |plural: &str, related: &dyn Fn(&Value) -> bool| -> BTreeSet<(String, String)> {
        let Some(objects) = kinds.get_mut(plural) else { return BTreeSet::new() };
        objects.retain(related);
        objects.iter().map(|object| key(&object["metadata"])).collect()
    };
    let is_ours = |provisioner: &Value| provisioner == DRIVER || provisioner == "openebs.io/provisioner-iscsi";
    let has_our_label = |object: &Value| {
        let labels = &object["metadata"]["labels"];
        let app = labels["app"].as_str().unwrap_or_default();
        labels["app.kubernetes.io/part-of"] == "ballast"
            || labels["app.kubernetes.io/managed-by"] == "ballast-operator"
            || ["cstor-pool", "cstor-volume-manager", "ballast-backup"].contains(&app)
    };
    for plural in ["pods", "services", "deployments", "daemonsets", "jobs", "poddisruptionbudgets", "networkpolicies"] {
        keep(plural, &has_our_label);
    }
    let classes = keep("storageclasses", &|class| is_ours(&class["provisioner"]));
    let volumes = keep("persistentvolumes", &|volume| {
        is_ours(&volume["spec"]["csi"]["driver"])
            || is_ours(&volume["metadata"]["annotations"]["pv.kubernetes.io/provisioned-by"])
    });
    let named = |namespace: &str, name: &Value| (namespace.to_owned(), name.as_str().unwrap_or_default().to_owned());
    let claims = keep("persistentvolumeclaims", &|claim| {
        classes.contains(&named("", &claim["spec"]["storageClassName"]))
            || volumes.contains(&named("", &claim["spec"]["volumeName"]))
    });
    let snapshots = keep("volumesnapshots", &|snapshot| {
        claims.contains(&named(&key(&snapshot["metadata"]).0, &snapshot["spec"]["source"]["persistentVolumeClaimName"]))
    });
    keep("csidrivers", &|driver| is_ours(&driver["metadata"]["name"]));
    keep("volumeattachments", &|attachment| is_ours(&attachment["spec"]["attacher"]));
    keep("volumesnapshotclasses", &|class| is_ours(&class["driver"]));
    keep("volumesnapshotcontents", &|content| is_ours(&content["spec"]["driver"]));
    keep("events", &|event| {
        let about = &event["involvedObject"];
        let is_storage = |reason: &str| reason.contains("Mount") || reason.contains("Volume");
        match about["kind"].as_str().unwrap_or_default() {
            "Node" => true,
            "PersistentVolume" => volumes.contains(&key(about)),
            "PersistentVolumeClaim" => claims.contains(&key(about)),
            "VolumeSnapshot" => snapshots.contains(&key(about)),
            "Pod" if event["reason"].as_str().is_some_and(is_storage) => true,
            _ => {
                about["namespace"] == namespace
                    || about["apiVersion"].as_str().is_some_and(|v| v.contains("openebs.io/"))
            }
        }
    });
}

/// The request for one log, and its name in the archive.
pub(super) struct Log {
    pub(super) path: String,
    pub(super) file: String,
}

/// The logs of every container that has started, and the previous log of one that has restarted.
pub(super) fn logs(namespace: &str, pods: &[Value]) -> Vec<Log> {
    // The API server validates these names. They become paths, so that is not relied on.
    let plain = |name: &Value| {
        let allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '.');
        name.as_str().filter(|name| name.chars().all(allowed) && !name.starts_with('.')).map(str::to_owned)
    };
    let mut logs = Vec::new();
    for pod in pods {
        let statuses = ["initContainerStatuses", "containerStatuses"].map(|field| pod["status"][field].as_array());
        for status in statuses.into_iter().flatten().flatten() {
            let Some((pod, container)) = plain(&pod["metadata"]["name"]).zip(plain(&status["name"])) else { continue };
            let path = format!(
                "/api/v1/namespaces/{namespace}/pods/{pod}/log?container={container}&tailLines={LOG_LINES}\
                 &limitBytes={LOG_BYTES}"
            );
            if status["restartCount"].as_u64() > Some(0) {
                let file = format!("logs/{pod}/{container}.previous.log");
                logs.push(Log { path: format!("{path}&previous=true"), file });
            }
            if status["state"]["waiting"].is_null() || !status["lastState"]["terminated"].is_null() {
                logs.push(Log { path, file: format!("logs/{pod}/{container}.log") });
            }
        }
    }
    logs
}
