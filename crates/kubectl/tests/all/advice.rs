//! The next step fits the cause, and its commands can be pasted. `Cluster::run` checks that none is wrapped.

use ballast_api::Cause;
use ballast_api::k8s::conditions::{CLOCK_SKEW, IMPAIRED, UNAVAILABLE, problem};
use ballast_kubectl::text::{Table, wrap};
use k8s_openapi::api::core::v1::Node;
use serde_json::json;

use crate::cluster::{BALLAST, Cluster, assert_has};

const FILE: &str = "/var/openebs/sparse/1-ndm-sparse.img";

async fn text(cluster: &Cluster, line: &str) -> String {
    cluster.run(line).await.expect("the command succeeds").text
}

async fn stop_pool(cluster: &Cluster, number: u32) {
    cluster.set_phase("CStorPool", &format!("fast-{number}"), "Offline", "").await;
    cluster.set_phase("CStorVolumeReplica", &format!("storage/pvc-1-{number}"), "Unknown", "no response").await;
}

/// A sparse file with the label of the pool `fast-3`.
async fn put_file(cluster: &Cluster, name: &str, node: u32, path: &str) {
    let labels = json!({"kubernetes.io/hostname": format!("host{node}"), "ndm.io/blockdevice-type": "sparse"});
    let body = json!({
        "metadata": {"labels": labels}, "status": {"state": "Active", "poolID": "abc"},
        "spec": {"nodeAttributes": {"nodeName": format!("node{node}")}, "path": path},
    });
    cluster.put(BALLAST, "BlockDevice", &format!("storage/{name}"), body).await;
}

#[tokio::test]
async fn disks_follow_a_sparse_file_to_another_node() {
    let cluster = Cluster::new().await;
    let body = json!({"spec": {"disks": {"diskList": [FILE]}}, "status": {"poolID": "abc"}});
    cluster.put(BALLAST, "CStorPool", "fast-3", body).await;
    put_file(&cluster, "bd-3", 3, FILE).await;
    put_file(&cluster, "moved", 2, FILE).await;
    put_file(&cluster, "renamed", 1, "/var/openebs/sparse/7-ndm-sparse.img").await;
    let running = cluster.words("disks --node node2").await;
    assert!(running.contains("it holds a copy of pool fast-3") && !running.contains("patch"), "{running}");

    assert!(cluster.sim.delete::<Node>("", "node3"));
    let patch = r#"`kubectl patch csp fast-3 --type merge -p '{"spec":{"hostName":"host2"}}'`"#;
    assert_has(&text(&cluster, "disks --node node2").await, &["it holds pool fast-3", patch]);
    assert_has(&cluster.words("disks --node node1").await, &[&format!("are on this node as {FILE}, move it")]);

    cluster.put(BALLAST, "CStorPool", "fast-3", json!({"spec": {"hostName": "host2"}})).await;
    let moved = cluster.json("disks --node node2").await["items"][0].clone();
    assert_eq!(json!([moved["state"], moved["pool"], moved["reason"]]), json!(["InUse", "fast-3", null]));
    let all = cluster.words("disks").await;
    assert!(all.contains("the pool has moved to node host2") && !all.contains("wipe"), "{all}");
}

#[tokio::test]
async fn each_obstacle_to_a_pools_pod_has_its_own_next_step() {
    let cluster = Cluster::new().await;
    let step = async |cause| {
        let status = json!({"phase": "Offline", "conditions": [problem(IMPAIRED, cause, "")]});
        cluster.put(BALLAST, "CStorPool", "fast-3", json!({"status": status})).await;
        text(&cluster, "describe pool fast-3").await
    };
    assert_has(&step(Cause::PodRefused).await, &["`kubectl -n storage rollout restart deployment/fast-3`"]);
    assert_has(&step(Cause::ImageUnavailable).await, &["image values"]);
    assert_has(
        &step(Cause::ContainerFailing).await,
        &["`kubectl -n storage logs --tail=100 -l openebs.io/cstor-pool=fast-3`"],
    );
    assert_has(&step(Cause::PodUnschedulable).await, &["Free resources on its node"]);
    cluster.put("v1", "Node", "node3", json!({"spec": {"unschedulable": true}})).await;
    assert_has(&step(Cause::PodUnschedulable).await, &["`kubectl uncordon node3`"]);
}

#[tokio::test]
async fn a_departing_pool_is_a_problem_until_it_is_empty() {
    let cluster = Cluster::new().await;
    cluster.put("v1", "Node", "node3", json!({"spec": {"unschedulable": true}})).await;
    let status = async |departure: &str, phase: &str| {
        let pool =
            json!({"metadata": {"annotations": {"openebs.io/departure": departure}}, "status": {"phase": phase}});
        cluster.put(BALLAST, "CStorPool", "fast-3", pool).await;
        cluster.words("status").await
    };
    assert_has(&status("emptying", "Healthy").await, &["Health: Degraded", "node node3 is being replaced"]);
    assert_has(&status("emptying", "Offline").await, &["Health: Degraded", "must run to be emptied"]);
    assert_has(&status("emptied", "Offline").await, &["Health: Healthy"]);
}

#[tokio::test]
async fn a_refused_component_quotes_the_refusal() {
    let cluster = Cluster::new().await;
    let failure = json!({"type": "ReplicaFailure", "status": "True", "message": "exceeded quota: pods"});
    let status = json!({"readyReplicas": 0, "conditions": [failure]});
    cluster.put("apps/v1", "Deployment", "storage/csi-controller", json!({"status": status})).await;
    let command = "`kubectl -n storage describe ds,rs,pods -l app.kubernetes.io/component=csi-controller`";
    for line in ["status", "doctor"] {
        assert_has(&cluster.words(line).await, &["0 of 1 pods are ready: exceeded quota: pods", command]);
    }
}

#[tokio::test]
async fn a_deleted_node_is_not_to_be_brought_back() {
    let cluster = Cluster::new().await;
    stop_pool(&cluster, 3).await;
    cluster.set_phase("CStorVolume", "storage/pvc-1", "Degraded", "").await;
    assert!(cluster.sim.delete::<Node>("", "node3"));
    let status = cluster.words("status").await;
    assert_has(&status, &["Its Node no longer exists", "`kubectl delete csp fast-3`", "The Node of pool fast-3"]);
    assert!(!status.contains("Bring") && !status.contains("describe node"), "{status}");
}

#[tokio::test]
async fn a_salvage_is_advised_only_if_a_replica_with_data_survives() {
    let cluster = Cluster::new().await;
    cluster.set_phase("CStorVolume", "storage/pvc-1", "Offline", "").await;
    stop_pool(&cluster, 1).await;
    stop_pool(&cluster, 3).await;
    let salvage =
        "`kubectl -n storage annotate cstorvolumes.openebs.io pvc-1 openebs.io/salvage-from=fast-2 --overwrite`";
    assert_has(&text(&cluster, "describe volume data").await, &[salvage]);

    let restores = async || {
        let step = cluster.words("describe volume data").await;
        assert!(step.contains("`kubectl ballast backups -n shop data`") && !step.contains("salvage"), "{step}");
    };
    let witness = |value| json!({"metadata": {"labels": {ballast_api::k8s::records::WITNESS: value}}});
    cluster.put(BALLAST, "CStorVolumeReplica", "storage/pvc-1-2", witness("true")).await;
    restores().await;
    cluster.put(BALLAST, "CStorVolumeReplica", "storage/pvc-1-2", witness("false")).await;
    stop_pool(&cluster, 2).await;
    restores().await;
}

#[tokio::test]
async fn a_replica_is_found_by_its_number() {
    let cluster = Cluster::new().await;
    cluster.set_phase("CStorVolumeReplica", "storage/pvc-1-3", "Degraded", "it is stalled").await;
    let parts = ["REPLICA POOL", "5 fast-1 node1 leader", "7 fast-3 node3 - Degraded 1Gi replica 7: it is stalled"];
    assert_has(&cluster.words("describe volume data").await, &parts);
    assert_has(&cluster.words("describe pool fast-2").await, &["USED REPLICA", "Healthy 1Gi 6"]);
    assert_eq!(cluster.json("describe volume data").await["replica_ids"], json!([5, 6, 7]));
}

#[tokio::test]
async fn a_long_command_stays_whole_and_names_the_chosen_cluster() {
    let cluster = Cluster::new().await;
    let name = "pvc-0f1b2458-e22d-4c42-b6d9-b10cd6f0cd6a";
    cluster.volume(name, "shop", "long").await;
    let status = json!({"phase": "Offline", "conditions": [problem(UNAVAILABLE, Cause::TargetNotServing, "")]});
    cluster.put(BALLAST, "CStorVolume", &format!("storage/{name}"), json!({"status": status})).await;
    let command = format!("`kubectl -n storage describe replicasets,pods -l openebs.io/persistent-volume={name}");
    for line in ["status", "describe volume long"] {
        assert_has(&text(&cluster, line).await, &[&format!("\n    {command}`.\n")]);
        assert_has(
            &text(&cluster, &format!("{line} --context a\"b")).await,
            &[&format!("{command} --context='a\"b'`")],
        );
    }
    let doctor = cluster.json("doctor --context a\"b --ballast-namespace storage").await;
    let details: String =
        doctor["items"].as_array().unwrap().iter().filter_map(|check| check["detail"].as_str()).collect();
    assert_has(&details, &["`kubectl ballast status --context='a\"b' --ballast-namespace=storage`"]);
}

#[tokio::test]
async fn an_unknown_claim_is_named_in_the_suggested_command() {
    let cluster = Cluster::new().await;
    assert_has(&cluster.error("describe volume new").await, &["`kubectl -n shop describe pvc new`"]);
    assert_has(&cluster.error("describe volume other/a;b").await, &["`kubectl -n other describe pvc 'a;b'`"]);
    assert_has(&cluster.error("volumes new -A").await, &["`kubectl get pvc -A --field-selector metadata.name=new`"]);
}

#[test]
fn a_command_is_whole_at_every_position_and_length() {
    for (before, length) in (0..2100).step_by(13).flat_map(|before| [10, 70, 150].map(|length| (before, length))) {
        let command = format!("`ballast volume repair  {}`", "v".repeat(length));
        let text = format!("{} {command}, and then {command}.", &"word ".repeat(420)[..before]);
        let mut table = Table::new(&[], &[]);
        table.row(["Next step:", &text]);
        for printed in [table.to_string(), wrap(4, &text)] {
            let whole = printed.matches(&command).count();
            assert!(printed.matches('`').count() == 2 * whole && (whole == 2 || text.len() > 2000), "{printed}");
            assert!(printed.lines().all(|line| line.len() <= 100 || line.trim().starts_with('`')), "{printed}");
        }
    }
}

#[tokio::test]
async fn status_names_a_node_whose_clock_is_wrong() {
    let cluster = Cluster::new().await;
    let conditions = [problem(CLOCK_SKEW, Cause::ClockWrong, "its clock is slow")];
    cluster.put(BALLAST, "CStorPool", "fast-2", json!({"status": {"conditions": conditions}})).await;
    assert_has(&cluster.words("status").await, &["node node2", "Degraded: its clock is slow"]);
}

#[tokio::test]
async fn an_nfs_outage_is_not_dated_from_when_the_volume_became_healthy() {
    let cluster = Cluster::new().await;
    let body = json!({
        "metadata": {"annotations": {"openebs.io/nfs-server": r#"{"state":"Blocked"}"#}},
        "status": {"lastTransitionTime": "2020-01-01T00:00:00Z"},
    });
    cluster.put(BALLAST, "CStorVolume", "storage/pvc-1", body).await;
    let described = text(&cluster, "describe volume pvc-1").await;
    assert!(described.contains("Offline") && !described.contains("Offline for"), "{described}");
}
