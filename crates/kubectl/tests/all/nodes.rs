//! Dead nodes, failovers, and the pods and claims that they affect.

use std::time::Duration;

use ballast_overview::kubernetes::{Collector, Fetcher};
use serde_json::{Value, json};

use crate::cluster::{BALLAST, Cluster, ago, assert_has};

/// A node without a pool.
async fn put_worker(cluster: &Cluster, ready: &str, taints: Value) {
    let body = json!({"spec": {"taints": taints}, "status": {"conditions": [{"type": "Ready", "status": ready}]}});
    cluster.put("v1", "Node", "worker", body).await;
}

async fn attach(cluster: &Cluster, fence: Value) {
    let record = json!({"worker": {"chapUser": "u", "multiNode": false, "readOnly": false, "fence": fence}});
    let body = json!({"metadata": {"annotations": {"openebs.io/attachments": record.to_string()}}});
    cluster.put(BALLAST, "CStorVolume", "storage/pvc-1", body).await;
}

async fn put_pod_event(cluster: &Cluster, namespace: &str, reason: &str, message: &str) {
    let body = json!({
        "involvedObject": {"apiVersion": "v1", "kind": "Pod", "namespace": namespace, "name": "db-0"},
        "reportingComponent": "ballast-operator", "type": "Warning",
        "reason": reason, "message": message, "eventTime": ago(600),
    });
    cluster.put("v1", "Event", &format!("{namespace}/{}", reason.to_lowercase()), body).await;
}

#[tokio::test]
async fn a_dead_node_without_a_pool_is_named_only_if_it_affects_ballast() {
    let cluster = Cluster::new().await;
    put_worker(&cluster, "Unknown", json!([])).await;
    assert_has(&cluster.words("status").await, &["Health: Healthy", "Nodes: 3 Healthy Pools"]);
    let set_ready =
        |count: u32| cluster.put("apps/v1", "DaemonSet", "storage/csi-node", json!({"status": {"numberReady": count}}));
    set_ready(2).await;
    assert_has(&cluster.words("status").await, &["3 Healthy, 1 Offline", "Problems: node worker Offline: not ready"]);
    set_ready(3).await;
    attach(&cluster, Value::Null).await;
    assert_has(&cluster.words("status").await, &["node worker Offline: not ready; still attached to shop/data"]);
}

#[tokio::test]
async fn a_failover_is_named_with_or_without_the_permission_to_list_nodes() {
    let cluster = Cluster::new().await;
    put_worker(&cluster, "True", json!([{"key": "openebs.io/unresponsive", "effect": "NoSchedule"}])).await;
    assert_has(&cluster.words("status").await, &["node worker Offline: it stopped responding"]);
    attach(&cluster, json!({"volumes": {"pvc-1": "u"}, "pods": {"shop/db-0": "uid"}})).await;
    assert_has(&cluster.words("status").await, &["unresponsive; failing over shop/db-0; being fenced from shop/data"]);
    put_worker(&cluster, "True", json!([])).await;
    assert_has(&cluster.words("status").await, &["node worker Degraded: failing over shop/db-0"]);

    cluster.refuse("nodes", 403);
    cluster.refuse("events", 403);
    let parts = ["Nodes: unknown", "Volumes: 1 Healthy", "node worker Offline: failing over shop/db-0"];
    assert_has(&cluster.words("status").await, &parts);
    let output = cluster.run("status").await.unwrap();
    assert!(output.failure.is_none() && output.remarks.contains("cannot read failovers"), "{output:?}");
}

#[tokio::test]
async fn status_lists_the_failovers_of_an_unhealthy_cluster() {
    let cluster = Cluster::new().await;
    put_pod_event(&cluster, "shop", "NotFailedOver", "volume pvc-1 has opted out").await;
    put_pod_event(&cluster, "shop", "Unrelated", "").await;
    assert_eq!(cluster.json("status").await["failovers"], Value::Null);
    put_worker(&cluster, "Unknown", json!([{"key": "openebs.io/unresponsive"}])).await;
    assert_has(&cluster.words("status").await, &["pod shop/db-0 NotFailedOver", "volume shop/data has opted out"]);
    assert_eq!(cluster.json("status").await["failovers"].as_array().unwrap().len(), 1);
}

#[tokio::test]
async fn the_events_of_many_volumes_do_not_displace_a_failover() {
    let cluster = Cluster::new().await;
    for namespace in ["shop", "storage"] {
        put_pod_event(&cluster, namespace, "FailedOver", "pvc-1").await;
    }
    let about = json!({"apiVersion": BALLAST, "kind": "CStorVolume", "name": "pvc-1"});
    for number in 0..210 {
        cluster
            .put("v1", "Event", &format!("storage/e{number}"), json!({"involvedObject": about, "eventTime": ago(0)}))
            .await;
    }
    let fetcher = Fetcher::new(cluster.sim.client("plugin"), Duration::from_secs(600));
    let events = Collector::new(fetcher, "test", "storage").overview().await.events;
    assert_eq!(events[200..].iter().map(|event| &event.message).collect::<Vec<_>>(), ["shop/data"; 2]);
}

#[tokio::test]
async fn events_name_claims_except_in_commands_and_longer_names() {
    let cluster = Cluster::new().await;
    cluster.volume("see", "shop", "static").await;
    let rest = "pvc-12, /a/pvc-1; see `kubectl get pv pvc-1 -o yaml`";
    let body = json!({"involvedObject": {"kind": "CStorPool", "name": "fast-1"}, "message": format!("pvc-1, {rest}")});
    cluster.put("v1", "Event", "default/a", body).await;
    assert_has(&cluster.words("describe pool fast-1").await, &[&format!("shop/data, {rest}")]);
}

#[tokio::test]
async fn volumes_show_the_unfinished_pods_of_their_claims() {
    let cluster = Cluster::new().await;
    cluster.volume("pvc-2", "shop", "db-0-scratch").await;
    let volumes =
        json!([{"name": "a", "persistentVolumeClaim": {"claimName": "data"}}, {"name": "scratch", "ephemeral": {}}]);
    for (pod, phase) in
        [("shop/db-0", "Running"), ("shop/db-1", "Pending"), ("shop/job", "Succeeded"), ("other/db-2", "Running")]
    {
        let body = json!({"spec": {"nodeName": "node2", "volumes": volumes}, "status": {"phase": phase}});
        cluster.put("v1", "Pod", pod, body).await;
    }
    cluster.volume("pvc-3", "other", "idle").await;
    assert_has(&cluster.words("volumes -A").await, &["NODES USED BY", "node3 - shop/data", "node3 db-0 and 1 more"]);
    assert_has(&cluster.words("describe volume data").await, &["Used by: db-0 on node2, db-1 on node2 Size"]);
    assert_has(&cluster.words("describe volume other/idle").await, &["Used by: no pod"]);
    assert_eq!(cluster.json("volumes").await["items"][1]["pods"], json!([{"name": "db-0", "node": "node2"}]));

    cluster.refuse("pods", 403);
    let list = cluster.json("volumes").await;
    assert_eq!(
        json!([list["items"][0]["pvc"], list["items"][0]["pods"], list["gaps"][0]["what"]]),
        json!(["data", null, "pods"])
    );
}

#[tokio::test]
async fn status_reports_a_stopped_pools_volumes_once_and_json_has_each() {
    let cluster = Cluster::new().await;
    cluster.set_phase("CStorPool", "fast-3", "Offline", "").await;
    for number in 1..=12 {
        cluster.volume(&format!("pvc-{number}"), "shop", &format!("d{number:02}")).await;
        cluster.set_phase("CStorVolume", &format!("storage/pvc-{number}"), "Degraded", "").await;
    }
    let status = cluster.words("status").await;
    assert_has(&status, &["12 volumes in pool fast-3 Degraded: shop/d01, shop/d02, shop/d03 and 9 more"]);
    assert_eq!(status.matches("Bring back pool fast-3").count(), 1, "{status}");
    assert_eq!(cluster.json("status").await["problems"].as_array().unwrap().len(), 13);
}
