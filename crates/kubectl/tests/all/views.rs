//! status, the lists and describe.

use ballast_api::Cause;
use ballast_api::k8s::backup::RESTORING;
use ballast_api::k8s::conditions::{IMPAIRED, READ_ONLY, UNAVAILABLE, problem};
use ballast_api::k8s::standby::{STANDBY, VolumeStandby};
use ballast_apisim::Fault;
use serde_json::json;

use crate::cluster::{BALLAST, Cluster, DRIVER, SNAPSHOTS, ago, assert_has, chart_labels};

#[tokio::test]
async fn a_healthy_cluster() {
    let cluster = Cluster::new().await;
    let parts = ["Health: Healthy", "namespace storage", "csi-node 3/3", "Pools: 3 Healthy", "3Gi of 30Gi used"];
    assert_has(&cluster.words("status").await, &parts);
    assert_has(&cluster.words("volumes").await, &["NODES data Healthy 5Gi 1Gi 3/3 node1 node2 node3"]);
    assert_has(&cluster.words("pools").await, &["fast-2 node2 Healthy 10Gi 1Gi 9Gi 10% 1"]);
    assert_has(&cluster.words("describe volume data").await, &["Volume: pvc-1", "fast-1 node1 leader Healthy"]);
    assert_has(&cluster.words("describe pool fast-2").await, &["shop/data Healthy follower Healthy 1Gi"]);
    assert_has(&cluster.error("describe pool slow").await, &["no pool is named slow"]);
}

#[tokio::test]
async fn namespaces_work_as_in_kubectl() {
    let cluster = Cluster::new().await;
    cluster.volume("pvc-2", "other", "data").await;
    assert_eq!(cluster.json("describe volume data").await["name"], "pvc-1");
    for line in ["-n other describe volume data", "describe pvc other/data", "describe pv pvc-2"] {
        assert_eq!(cluster.json(line).await["name"], "pvc-2");
    }
    assert_has(&cluster.words("volumes -A").await, &["other/data Healthy", "shop/data Healthy"]);
    assert_has(&cluster.error("describe volume data -A").await, &["several", "other/data"]);
    assert_has(&cluster.error("volumes data -n default").await, &["in namespace default", "-n other"]);
    let none = cluster.run("volumes -n default").await.unwrap();
    assert!(none.text.is_empty() && none.remarks.contains("Use -A"), "{none:?}");
}

#[tokio::test]
async fn the_persistent_volume_knows_the_current_claim() {
    let cluster = Cluster::new().await;
    let spec =
        json!({"csi": {"driver": DRIVER, "volumeHandle": "pvc-1"}, "claimRef": {"namespace": "other", "name": "new"}});
    cluster.put("v1", "PersistentVolume", "static", json!({"spec": spec, "status": {"phase": "Bound"}})).await;
    assert_has(&cluster.words("volumes -A").await, &["other/new Healthy"]);
    cluster.put("v1", "PersistentVolume", "static", json!({"status": {"phase": "Released"}})).await;
    assert_has(&cluster.words("volumes -A").await, &["NODES pvc-1 Healthy", "its claim was new"]);
}

#[tokio::test]
async fn a_pool_stops_and_its_replica_is_rebuilt() {
    let cluster = Cluster::new().await;
    cluster.set_phase("CStorPool", "fast-3", "Offline", "the pool has not responded").await;
    cluster.set_phase("CStorVolumeReplica", "storage/pvc-1-3", "Unknown", "its pool has not responded").await;
    cluster.set_phase("CStorVolume", "storage/pvc-1", "Degraded", "2 of 3 replicas are healthy").await;
    let about = json!({"kind": "CStorPool", "name": "fast-3"});
    let event = json!({"involvedObject": about, "type": "Warning", "reason": "NotStarted", "eventTime": ago(600)});
    cluster.put("v1", "Event", "default/a", event).await;
    let parts = ["Health: Degraded", "volume shop/data Degraded: 2 of 3", "Next step: Bring back pool fast-3."];
    assert_has(&cluster.words("status").await, &parts);
    assert_has(&cluster.words("pools").await, &["fast-3 node3 Offline 10Gi - - - - the pool has not responded"]);
    assert_has(&cluster.words("describe volume data").await, &["2/3 healthy", "fast-3 node3 - Offline -"]);
    let parts = ["kubectl -n storage describe pods -l openebs.io/cstor-pool=fast-3", "NotStarted Warning 1"];
    assert_has(&cluster.words("describe pool fast-3").await, &parts);
    cluster
        .put("v1", "Node", "node3", json!({"status": {"conditions": [{"type": "Ready", "status": "Unknown"}]}}))
        .await;
    assert_has(&cluster.words("describe pool fast-3").await, &["Bring node node3 back", "lost for good"]);

    cluster.set_phase("CStorPool", "fast-3", "Healthy", "").await;
    let progress = "rebuilding, 25%, 768 MiB and about 180 s left";
    cluster.set_phase("CStorVolumeReplica", "storage/pvc-1-3", "Rebuilding", progress).await;
    let progress = json!({"percent": 25, "remainingBytes": 768 << 20, "etaSeconds": 180});
    let status = json!({"progress": progress, "conditions": [problem(IMPAIRED, Cause::Rebuilding, "")]});
    cluster.put(BALLAST, "CStorVolumeReplica", "storage/pvc-1-3", json!({"status": status})).await;
    let parts = ["State: Rebuilding", "ETA: about 3m", "Next step: Wait for the rebuild", "follower Rebuilding 25%"];
    assert_has(&cluster.words("describe volume data").await, &parts);
    assert_has(&cluster.words("volumes").await, &["data Rebuilding", "about 3m left"]);
    assert_eq!(cluster.json("describe pool fast-3").await["eta_seconds"], 180);
}

#[tokio::test]
async fn the_next_step_follows_from_the_cause_and_not_from_the_message() {
    let cluster = Cluster::new().await;
    let set = async |kind, name, phase: &str, type_, cause| {
        let status = json!({"phase": phase, "message": "reworded", "conditions": [problem(type_, cause, "")]});
        cluster.put(BALLAST, kind, name, json!({"status": status})).await;
    };
    set("CStorVolume", "storage/pvc-1", "Healthy", READ_ONLY, Cause::PoolFull).await;
    assert_has(&cluster.words("status").await, &["Health: Critical", "Free space in the full pool"]);
    set("CStorVolume", "storage/pvc-1", "Offline", UNAVAILABLE, Cause::TargetNotServing).await;
    assert_has(&cluster.words("status").await, &["Find out why its target is not serving"]);
    set("CStorVolume", "storage/pvc-1", "Degraded", "Redundant", Cause::ReplicasMissing).await;
    set("CStorVolumeReplica", "storage/pvc-1-2", "Degraded", IMPAIRED, Cause::RebuildStalled).await;
    assert_has(&cluster.words("status").await, &["Remove the cause of the stall", "describe pool fast-2"]);
}

#[tokio::test]
async fn a_volume_whose_standby_was_deleted_is_a_problem() {
    let cluster = Cluster::new().await;
    let spec = json!({"location": "offsite", "claims": [{"name": "data"}]});
    cluster.put(BALLAST, "VolumeStandby", "shop/copy", json!({"spec": spec})).await;
    let uid = cluster.sim.get::<VolumeStandby>("shop", "copy").unwrap().metadata.uid;
    let metadata = json!({"labels": {STANDBY: "copy"}, "annotations": {RESTORING: uid}});
    let status = json!({"phase": "Offline", "conditions": [problem(UNAVAILABLE, Cause::Standby, "")]});
    cluster.put(BALLAST, "CStorVolume", "storage/pvc-1", json!({"metadata": metadata, "status": status})).await;
    assert_has(&cluster.words("status").await, &["Health: Healthy"]);
    assert_has(&cluster.words("volumes").await, &["it follows backups for VolumeStandby copy"]);

    cluster.sim.delete::<VolumeStandby>("shop", "copy");
    let parts = ["Health: Degraded", "VolumeStandby copy was deleted", "Next step: Create its VolumeStandby again"];
    assert_has(&cluster.words("status").await, &parts);
}

#[tokio::test]
async fn a_rebuild_under_an_older_operator_shows_its_percentage() {
    let cluster = Cluster::new().await;
    let status = json!({"phase": "Rebuilding", "rebuild": {"percent": 40}});
    cluster.put(BALLAST, "CStorVolumeReplica", "storage/pvc-1-3", json!({"status": status})).await;
    assert_has(&cluster.words("describe volume data").await, &["follower Rebuilding 40%"]);
}

#[tokio::test]
async fn a_volume_on_a_full_pool_is_critical_under_an_older_operator() {
    let cluster = Cluster::new().await;
    cluster.put(BALLAST, "CStorPool", "fast-2", json!({"status": {"readOnly": true}})).await;
    cluster.set_phase("CStorVolume", "storage/pvc-1", "Healthy", "new writes are refused: no free space").await;
    assert_has(&cluster.words("status").await, &["Health: Critical", "describe pool fast-2", "it is full"]);
}

#[tokio::test]
async fn states_are_unknown_without_an_operator() {
    let cluster = Cluster::new().await;
    let lease = json!({"spec": {"renewTime": ago(3600)}});
    cluster.put("coordination.k8s.io/v1", "Lease", "storage/ballast-operator", lease).await;
    assert_has(&cluster.words("status").await, &["Health: Unknown", "Volumes: 1 Unknown", "last renewed its Lease"]);
    assert_has(&cluster.words("volumes").await, &["data Unknown 5Gi 1Gi -/3", "last reported as Healthy"]);
}

#[tokio::test]
async fn what_cannot_be_read_is_named_and_not_healthy() {
    let cluster = Cluster::new().await;
    for plural in ["cstorvolumes", "cstorpools", "leases", "deployments", "daemonsets", "nodes", "volumebackups"] {
        cluster.refuse(plural, 403);
        let text = cluster.words("status --ballast-namespace storage").await;
        assert_has(&text, &["Health: Unknown", "permission denied"]);
        cluster.sim.clear_faults();
    }
    cluster.refuse("cstorvolumereplicas", 403);
    let output = cluster.run("volumes").await.unwrap();
    assert!(output.text.contains("-/3") && output.remarks.contains("cannot read replicas"), "{output:?}");
    cluster.refuse("volumebackups", 404);
    assert_eq!(cluster.json("status").await["health"], "Healthy");
    assert_has(&cluster.error("backups").await, &["cannot list backups", "CRD"]);
    cluster.refuse("cstorvolumes", 500);
    assert_has(&cluster.error("volumes").await, &["cannot list volumes", "500"]);
    assert!(cluster.run("status").await.unwrap().failure.is_some());
}

#[tokio::test]
async fn a_silent_server_is_given_up() {
    let cluster = Cluster::new().await;
    cluster.sim.fault(Fault::first(1).from("plugin").freeze());
    assert_has(&cluster.error("status --request-timeout 1s").await, &["did not respond within 1 s"]);
}

#[tokio::test]
async fn the_namespace_is_found_or_asked_for() {
    let cluster = Cluster::new().await;
    cluster
        .put("apps/v1", "Deployment", "other/operator", json!({"metadata": {"labels": chart_labels("operator")}}))
        .await;
    assert_has(&cluster.error("status").await, &["several namespaces (other, storage)"]);
    assert_eq!(cluster.json("status --ballast-namespace storage").await["health"], "Healthy");
    assert_eq!(cluster.json("status --ballast-namespace default").await["health"], "Unknown");
    cluster.refuse("deployments", 403);
    assert_has(&cluster.error("status").await, &["pass --ballast-namespace"]);
}

#[tokio::test]
async fn long_lists_are_read_to_their_end() {
    let cluster = Cluster::new().await;
    for number in 0..510 {
        let body = json!({"spec": {"capacity": "1Gi"}, "status": {"phase": "Offline"}});
        cluster.put(BALLAST, "CStorVolume", &format!("storage/many-{number}"), body).await;
    }
    assert_has(&cluster.words("status").await, &["Volumes: 1 Healthy, 510 Offline", "and 500 more"]);
}

#[tokio::test]
async fn snapshots_and_backups() {
    let cluster = Cluster::new().await;
    let owner = json!({"namespace": "shop", "name": "nightly"});
    let spec = json!({"driver": DRIVER, "source": {"volumeHandle": "pvc-1"}, "volumeSnapshotRef": owner});
    let status = json!({"readyToUse": true, "restoreSize": 5u64 << 30, "creationTime": 1_700_000_000_000_000_000u64});
    cluster.put(SNAPSHOTS, "VolumeSnapshotContent", "a", json!({"spec": spec, "status": status})).await;
    let source = json!({"source": {"persistentVolumeClaimName": "data"}});
    cluster.put(SNAPSHOTS, "VolumeSnapshot", "shop/nightly", json!({"spec": source})).await;
    let failed = json!({"spec": source, "status": {"error": {"message": "no such class"}}});
    cluster.put(SNAPSHOTS, "VolumeSnapshot", "shop/broken", failed).await;
    assert_has(&cluster.words("snapshots data").await, &["AGE broken data no - - no such class nightly data yes 5Gi"]);
    assert_eq!(cluster.json("snapshots").await["items"][1]["created_ms"], 1_700_000_000_000u64);

    let body = json!({"spec": {"claimName": "data", "location": "s3"}, "status": {"phase": "Running", "percent": 40}});
    cluster.put(BALLAST, "VolumeBackup", "shop/first", body).await;
    assert_has(&cluster.words("backups -A").await, &["shop/first data Running 40% s3"]);
    assert_eq!(cluster.json("backups -n other").await["items"], json!([]));
    cluster.set_phase("VolumeBackup", "shop/first", "Failed", "no bucket").await;
    assert_has(&cluster.words("status").await, &["Health: Degraded", "backup shop/first Failed: no bucket"]);
}

#[tokio::test]
async fn disks_say_why_they_are_not_usable() {
    let cluster = Cluster::new().await;
    let cases = [
        ("bd-1", json!({}), "InUse /dev/sdb, in pool fast-1"),
        ("blank", json!({}), "Free /dev/sdb"),
        (
            "used",
            json!({"spec": {"filesystem": {"fsType": "xfs", "mountPoint": "/var"}}}),
            "Unusable /dev/sdb: it contains xfs, mounted at /var",
        ),
        ("split", json!({"spec": {"partitioned": "Yes"}}), "Unusable /dev/sdb: it has partitions"),
        ("gone", json!({"status": {"state": "Inactive"}}), "Unusable /dev/sdb: it is no longer attached"),
        ("foreign", json!({"status": {"poolID": "abc"}}), "Unusable /dev/sdb: it holds pool abc"),
        (
            "wiped",
            json!({"metadata": {"labels": {"kubernetes.io/hostname": "host1"}}, "status": {"claimState": "Released"}}),
            "Unusable /dev/sdb: it is being wiped",
        ),
        (
            "left",
            json!({"status": {"claimState": "Released"}}),
            "Unusable /dev/sdb: its pool and its Node were deleted",
        ),
        ("ill", json!({"status": {"message": "it is failing"}}), "Free /dev/sdb: it is used only if listed by name"),
        (
            "failing",
            json!({"metadata": {"labels": {"ndm.io/health": "Failing"}}}),
            "Free /dev/sdb: it is used only if listed by name, because it is failing",
        ),
    ];
    for (name, change, expected) in cases {
        let spec = json!({
            "nodeAttributes": {"nodeName": name}, "path": "/dev/sdb", "capacity": {"storage": 1u64 << 40},
            "details": {"deviceType": "disk"}, "devlinks": [{"kind": "by-id", "links": ["/dev/disk/by-id/x"]}],
        });
        let object = format!("storage/{name}");
        cluster.put(BALLAST, "BlockDevice", &object, json!({"spec": spec, "status": {"state": "Active"}})).await;
        cluster.put(BALLAST, "BlockDevice", &object, change).await;
        let text = cluster.words(&format!("disks --node {name}")).await;
        assert_has(&text, &[&format!("STATE {name} {name} disk 1Ti {expected}")]);
    }
}

/// `Cluster::run` checks the width and the characters of each line.
#[tokio::test]
async fn long_and_hostile_text_stays_text() {
    let cluster = Cluster::new().await;
    let hostile = format!("\x1b]0;title\x07\r\nforged \u{9b}2J {}", "long ".repeat(60));
    let (pvc, pool) = ("c".repeat(253), "p".repeat(63));
    cluster.volume("pvc-2", &"n".repeat(63), &pvc).await;
    cluster.volume("pvc-3", "shop", &hostile).await;
    cluster
        .put(BALLAST, "CStorPool", &pool, json!({"spec": {"hostName": hostile, "disks": {"diskList": [hostile]}}}))
        .await;
    cluster.set_phase("CStorPool", &pool, "Degraded", &hostile).await;
    cluster.set_phase("CStorVolume", "storage/pvc-2", "Degraded", &hostile).await;
    cluster.set_phase("CStorVolumeReplica", "storage/pvc-2-1", "Degraded", &hostile).await;
    cluster.put(BALLAST, "BlockDevice", "storage/a", json!({"spec": {"path": hostile}})).await;
    let body = json!({"spec": {"claimName": pvc, "location": pvc}, "status": {"message": hostile}});
    cluster.put(BALLAST, "VolumeBackup", &format!("shop/{pvc}"), body).await;
    let describe_pool = format!("describe pool {pool}");
    for line in ["status", "volumes -A", "pools", "disks", "backups", "describe pv pvc-2", &describe_pool, "doctor"] {
        assert_has(&cluster.words(line).await, &[r"\u{1b}]0;title\u{7}\r\nforged"]);
        assert_has(&cluster.json(line).await.to_string(), &["\u{9b}2J"]);
    }
    assert_has(&cluster.words("volumes -A").await, &[" Degraded 5Gi 1Gi 2/3 "]);
}
