use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use serde_json::{Value, json};

use super::super::fake_server::server;
use super::*;

fn named(kind: &str, name: &str, spec: &Value) -> Value {
    json!({"apiVersion": "openebs.io/v1alpha1", "kind": kind, "metadata": {"name": name}, "spec": spec})
}

/// The response to a list request.
fn listed(items: &[Value]) -> Option<Value> {
    Some(json!({"apiVersion": "v1", "kind": "List", "metadata": {}, "items": items}))
}

fn volume(name: &str) -> Value {
    let mut volume = named("CStorVolume", name, &json!({"capacity": "1Gi", "replicationFactor": 1}));
    volume["metadata"]["labels"] = json!({
        "openebs.io/persistent-volume-claim": "mongo-pvc-mongo-0", "openebs.io/pvc-namespace": "default"
    });
    volume
}

fn plural(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or_default()
}

#[tokio::test]
async fn volumes_and_pools_block_the_uninstall_and_are_listed() {
    let (client, calls) = server(|_, path| match plural(path) {
        "cstorvolumes" => listed(&[volume("pvc-1")]),
        "storagepoolclaims" => listed(&[named("StoragePoolClaim", "cstor-pool", &json!({"type": "sparse"}))]),
        "cstorpools" => listed(&[named("CStorPool", "cstor-pool-a1b2", &json!({}))]),
        _ => None,
    });
    let text = check_with(&client, "openebs").await.unwrap_err().to_string();
    for part in [
        "1 CStorVolumes: pvc-1 (claim default/mongo-pvc-mongo-0)",
        "1 StoragePoolClaims: cstor-pool\n",
        "1 CStorPools: cstor-pool-a1b2",
        "helm uninstall --no-hooks",
    ] {
        assert!(text.contains(part), "{part} is not in: {text}");
    }
    assert!(calls.of("GET").iter().any(|path| path.contains("/namespaces/openebs/cstorvolumes")));
    clean_with(&client, "openebs").await.unwrap();
    assert_eq!(calls.of("DELETE"), [""; 0]);
}

#[tokio::test]
async fn a_pool_cluster_is_named_instead_of_its_claim() {
    let mut claim = named("StoragePoolClaim", "fast", &json!({"type": "disk"}));
    claim["metadata"]["labels"] = json!({labels::POOL_CLUSTER: "fast"});
    let (client, _) = server(move |_, path| match plural(path) {
        "cstorpoolclusters" => listed(&[json!({"metadata": {"name": "fast"}, "spec": {"pools": []}})]),
        "storagepoolclaims" => listed(std::slice::from_ref(&claim)),
        "cstorpools" => listed(&[named("CStorPool", "fast-a1b2", &json!({}))]),
        _ => None,
    });
    let text = check_with(&client, "openebs").await.unwrap_err().to_string();
    assert!(text.contains("1 CStorPoolClusters: fast") && !text.contains("StoragePoolClaim"), "{text}");
}

#[test]
fn kept_volumes_are_named_with_the_command_that_purges_them() {
    let blockers = Blockers { kept: vec![String::from("pvc-1")], ..Blockers::default() };
    let text = blockers.refusal();
    assert!(!blockers.is_empty() && text.contains("deleted PVCs: pvc-1") && text.contains("--purge"), "{text}");
}

#[test]
fn a_long_list_is_cut_and_lone_pools_are_explained() {
    let pools = (0..25).map(|number| format!("p{number}")).collect();
    let text = Blockers { pools, ..Blockers::default() }.refusal();
    assert!(text.contains("25 CStorPools: p0, p1,") && text.contains("p19 and 5 more\n"), "{text}");
    assert!(text.contains("have no StoragePoolClaim") && !text.contains("PersistentVolumeClaims"), "{text}");
}

#[tokio::test]
async fn missing_crds_pass_the_check_but_other_errors_fail_it() {
    let (client, _) = server(|_, _| None);
    check_with(&client, "openebs").await.unwrap();
    clean_with(&client, "openebs").await.unwrap();
    // A malformed response must not count as an empty list.
    let (client, _) = server(|_, _| Some(json!({"kind": "Nonsense"})));
    let error = check_with(&client, "openebs").await.unwrap_err();
    assert!(matches!(error, UninstallError::Server { .. }), "{error}");
}

#[tokio::test]
async fn the_cleanup_deletes_only_ballasts_objects() {
    let lease = |name: &str| json!({"metadata": {"name": name, "namespace": "openebs"}, "spec": {}});
    let (client, calls) = server(move |method, path| match (method, plural(path)) {
        ("GET", "blockdevices") => listed(&[named("BlockDevice", "blockdevice-1", &json!({}))]),
        ("GET", "disks") => listed(&[named("Disk", "disk-1", &json!({}))]),
        ("GET", "leases") => {
            listed(&[lease("ballast-operator"), lease("somebody-else"), lease("cstor-csi-openebs-io")])
        }
        ("GET", "configmaps") => listed(&[json!({"metadata": {"name": "ballast-peers"}})]),
        ("GET", "jobs") => listed(&[json!({"metadata": {"name": "backup-1"}})]),
        ("GET", _) => listed(&[]),
        // This object was deleted concurrently.
        ("DELETE", "disk-1") => None,
        _ => Some(json!({"kind": "Status", "apiVersion": "v1", "status": "Success"})),
    });
    clean_with(&client, "openebs").await.unwrap();
    let names: Vec<_> = calls.of("DELETE").iter().map(|path| plural(path).to_owned()).collect();
    let wanted = ["blockdevice-1", "disk-1", "ballast-peers", "backup-1", "ballast-operator", "cstor-csi-openebs-io"];
    assert_eq!(names, wanted);
}

#[tokio::test]
async fn nothing_is_cleaned_until_the_operator_is_deleted() {
    for (deleted_at, deletions) in [(None, 0), (Some("2026-01-01T00:00:00Z"), 1)] {
        let (client, calls) = server(move |_, path| match plural(path) {
            "deployments" => listed(&[json!({"metadata": {"name": "operator", "deletionTimestamp": deleted_at}})]),
            "secrets" => listed(&[json!({"metadata": {"name": "ballast-ca"}})]),
            _ => None,
        });
        clean_with(&client, "openebs").await.unwrap();
        assert_eq!(calls.of("DELETE").len(), deletions);
    }
}

/// A cluster with one released device, which is reported as wiped from poll number `poll` on.
fn device_wiped_at(poll: u32) -> (Client, Arc<AtomicU32>) {
    let polls = Arc::new(AtomicU32::new(0));
    let counted = polls.clone();
    let (client, _) = server(move |_, path| {
        if plural(path) != "blockdevices" {
            return listed(&[]);
        }
        let wiped = counted.fetch_add(1, Ordering::Relaxed) + 1 >= poll;
        let mut device = named("BlockDevice", "sparse-1", &json!({"nodeAttributes": {"nodeName": "n1"}}));
        let state = if wiped { "Unclaimed" } else { "Released" };
        device["status"] = json!({"claimState": state, "state": "Active", "message": "not wiped: in use by p1"});
        listed(&[device])
    });
    (client, polls)
}

#[tokio::test(start_paused = true)]
async fn the_check_waits_until_released_devices_are_wiped() {
    let (client, polls) = device_wiped_at(5);
    check_with(&client, "openebs").await.unwrap();
    assert_eq!(polls.load(Ordering::Relaxed), 5);
    let (client, _) = device_wiped_at(u32::MAX);
    let begun = Instant::now();
    let text = check_with(&client, "openebs").await.unwrap_err().to_string();
    assert!(text.contains("sparse-1 on n1: not wiped: in use by p1") && text.contains("delete blockdevice"), "{text}");
    assert!(begun.elapsed() < WIPE_TIMEOUT + POLL * 2);
}

#[tokio::test]
async fn a_forced_uninstall_stops_workers_and_leaves_targets() {
    let lists = AtomicU32::new(0);
    let (client, calls) = server(move |_, path| match plural(path) {
        "cstorvolumes" => listed(&[volume("pvc-1")]),
        // The first list looks for the operator.
        "deployments" if lists.fetch_add(1, Ordering::Relaxed) > 0 => listed(&[
            json!({"metadata": {"name": "pvc-1-target"}}),
            json!({"metadata": {"name": "ship-1", "labels": {WORKER: "ship-1"}}}),
        ]),
        _ => None,
    });
    clean_with(&client, "openebs").await.unwrap();
    assert_eq!(calls.of("DELETE").iter().map(|path| plural(path)).collect::<Vec<_>>(), ["ship-1"]);
}
