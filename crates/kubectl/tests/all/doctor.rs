//! Each fault that doctor knows changes its check.

use serde_json::{Value, json};

use crate::cluster::{BALLAST, Cluster, DRIVER, SNAPSHOTS, STORAGE, ago, assert_has};

/// The checks that are not ok, as `NAME RESULT: DETAIL`.
async fn findings(cluster: &Cluster) -> Vec<String> {
    let report = cluster.json("doctor").await;
    let checks = report["items"].as_array().expect("a list").iter().filter(|check| check["result"] != "ok");
    let text = |value: &Value| value.as_str().expect("a string").to_owned();
    checks
        .map(|check| format!("{} {}: {}", text(&check["name"]), text(&check["result"]), text(&check["detail"])))
        .collect()
}

fn iscsi_event(node: &str, seconds_ago: i64) -> Value {
    json!({
        "involvedObject": {"kind": "Node", "name": node}, "reason": "ISCSIUnavailable", "eventTime": ago(9000),
        "message": "iscsid is not running", "series": {"count": 2, "lastObservedTime": ago(seconds_ago)},
    })
}

#[tokio::test]
async fn a_sound_cluster_passes() {
    let cluster = Cluster::new().await;
    cluster.put("v1", "Event", "default/repaired", iscsi_event("node1", 3000)).await;
    assert_eq!(findings(&cluster).await, [""; 0]);
    assert_eq!(cluster.run("doctor").await.unwrap().failure, None);
}

#[tokio::test]
async fn faults_are_found() {
    let cluster = Cluster::new().await;
    cluster.put("v1", "Node", "node1", json!({"status": {"nodeInfo": {"kernelVersion": "4.9.0"}}})).await;
    cluster.put(STORAGE, "CSINode", "node2", json!({"spec": {"drivers": []}})).await;
    cluster.put("v1", "Event", "default/recent", iscsi_event("node3", 10)).await;
    cluster.put(STORAGE, "StorageClass", "fast", json!({"parameters": {"replicaCount": "5"}})).await;
    cluster.put(SNAPSHOTS, "VolumeSnapshotClass", "ballast", json!({"driver": "another"})).await;
    let crd = json!({"status": {"conditions": []}});
    cluster.put("apiextensions.k8s.io/v1", "CustomResourceDefinition", "disks.openebs.io", crd).await;
    let found = findings(&cluster).await;
    let expected = [
        "CRDs failed: missing: disks.openebs.io.",
        "snapshots warning: no VolumeSnapshotClass",
        "class fast failed: 5 replicas, and 3 of 3 pools",
        "node node1 failed: Linux 4.9.0 is older than 4.18",
        "node node2 failed: Linux 6.1.0-18; the kubelet has not registered",
        "node node3 failed: Linux 6.1.0-18; iscsid is not running",
    ];
    assert_has(&found.join("\n"), &expected);
    assert_eq!(found.len(), expected.len(), "{found:?}");
    assert_has(&cluster.run("doctor").await.unwrap().failure.unwrap(), &["5 failed"]);
}

#[tokio::test]
async fn classes_are_judged_by_their_provisioners_parsers() {
    let cluster = Cluster::new().await;
    let labels = json!({"openebs.io/storage-pool-claim": "cstor-pool"});
    let pool = json!({"metadata": {"labels": labels}, "spec": {"hostName": "host1"}, "status": {"phase": "Healthy"}});
    for name in ["a", "b", "c"] {
        cluster.put(BALLAST, "CStorPool", name, pool.clone()).await;
    }
    for document in include_str!("classes.yaml").split("---\n") {
        let class: Value = serde_saphyr::from_str(document).unwrap();
        cluster.put(STORAGE, "StorageClass", class["metadata"]["name"].as_str().unwrap(), class.clone()).await;
    }
    let refused = "class btrfs failed: fsType \"btrfs\" is not supported; use ext4 or xfs";
    assert_eq!(findings(&cluster).await, [refused]);
    assert_has(&cluster.words("doctor").await, &["ok class by-parameters 1 replicas, and 3 of 3 pools of cstor-pool"]);

    let parameters = json!({"storagePoolClaim": "cstor-pool", "csi.storage.k8s.io/fstype": "zfs"});
    cluster.put(STORAGE, "StorageClass", "zfs", json!({"provisioner": DRIVER, "parameters": parameters})).await;
    assert_has(&findings(&cluster).await.join("\n"), &["class zfs failed: fsType \"zfs\""]);
}

#[tokio::test]
async fn a_check_without_facts_does_not_pass() {
    let cluster = Cluster::new().await;
    cluster.refuse("events", 403);
    cluster.refuse("volumesnapshotclasses", 404);
    let parts = ["node node1 unknown", "permission denied", "snapshots warning: the VolumeSnapshot CRDs"];
    assert_has(&findings(&cluster).await.join("\n"), &parts);
    assert_has(&cluster.run("doctor").await.unwrap().failure.unwrap(), &["3 are unknown"]);
}

#[tokio::test]
async fn nodes_need_only_the_protocols_of_the_classes_and_volumes() {
    let cluster = Cluster::new().await;
    cluster.put("v1", "Node", "node1", json!({"status": {"nodeInfo": {"kernelVersion": "5.10.0"}}})).await;
    let mut event = iscsi_event("node2", 10);
    event["reason"] = json!("NVMeUnavailable");
    event["message"] = json!("no nvme-tcp");
    cluster.put("v1", "Event", "default/nvme", event).await;
    cluster.put("v1", "Event", "default/iscsi", iscsi_event("node3", 10)).await;
    assert_eq!(findings(&cluster).await.len(), 1);

    cluster.put(STORAGE, "StorageClass", "fast", json!({"parameters": {"protocol": "nvme"}})).await;
    let expected = ["node1 warning: Linux 5.10.0 is older than 5.11", "no nvme-tcp", "iscsid is not running"];
    assert_has(&findings(&cluster).await.join("\n"), &expected);

    let spec = json!({"spec": {"iqn": "nqn.2016-09.com.openebs.cstor:pvc-1"}});
    cluster.put(BALLAST, "CStorVolume", "storage/pvc-1", spec).await;
    let found = findings(&cluster).await;
    assert_has(&found.join("\n"), &expected[..2]);
    assert_eq!(found.len(), 2, "{found:?}");
    assert_has(&cluster.words("describe volume data").await, &["Protocol: nvme"]);
}
