//! CStorPoolCluster: creation, edits, refusals and deletion.

use std::time::Duration;

use ballast_api::k8s::pool_cluster::CStorPoolClusterSpec;
use ballast_api::k8s::{
    BlockDevice, BlockDeviceClaim, CStorPool, CStorPoolCluster, CStorPoolInstance, CStorVolume, StoragePoolClaim,
    labels, quantity,
};
use ballast_apisim::Fault;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{Namespace, Node};
use k8s_openapi::api::events::v1::Event;
use kube::ResourceExt as _;
use serde_json::{Value, json};

use crate::support::{Cluster, NAMESPACE, Operator};

/// The claim that `Cluster::volume` uses.
const NAME: &str = "cstor-pool";

/// Three nodes. Node 1 has the devices a1 to g1, and so on.
fn nodes() -> Cluster {
    let cluster = Cluster::new(1, 3);
    for node in 1..=3 {
        ('a'..='g').for_each(|letter| cluster.device(&format!("{letter}{node}"), &format!("node{node}")));
    }
    cluster
}

/// A spec from entries such as "node1 mirror a1+b1 c1+d1".
fn spec(pools: &[&str]) -> Value {
    let group = |names: &&str| {
        let devices: Vec<_> = names.split('+').map(|name| json!({ "blockDeviceName": name })).collect();
        json!({ "blockDevices": devices })
    };
    let pool = |entry: &&str| {
        let words: Vec<_> = entry.split(' ').collect();
        json!({
            "nodeSelector": { labels::HOSTNAME: words[0] },
            "poolConfig": { "dataRaidGroupType": words[1] },
            "dataRaidGroups": words[2..].iter().map(group).collect::<Vec<_>>(),
        })
    };
    json!({ "pools": pools.iter().map(pool).collect::<Vec<_>>() })
}

fn apply_named(cluster: &Cluster, name: &str, spec: Value) {
    let spec: CStorPoolClusterSpec = serde_json::from_value(spec).unwrap();
    if !cluster.sim.edit::<CStorPoolCluster>(NAMESPACE, name, |object| object.spec = spec.clone()).unwrap() {
        let mut object = CStorPoolCluster::new(name, spec);
        object.metadata.namespace = Some(NAMESPACE.to_owned());
        cluster.sim.insert(&object).unwrap();
    }
}

fn apply(cluster: &Cluster, pools: &[&str]) {
    apply_named(cluster, NAME, spec(pools));
}

/// The CStorPoolInstances in the notation of `spec`.
fn instances(cluster: &Cluster) -> Vec<String> {
    let describe = |instance: CStorPoolInstance| {
        let mut words = vec![instance.spec.host_name, instance.spec.pool_config.data_raid_group_type];
        for group in instance.spec.data_raid_groups {
            words.push(group.block_devices.into_iter().map(|d| d.block_device_name).collect::<Vec<_>>().join("+"));
        }
        words.join(" ")
    };
    let mut all: Vec<_> = cluster.sim.list().into_iter().map(describe).collect();
    all.sort();
    all
}

/// "Reason: message" of the Ready condition.
fn ready(cluster: &Cluster, name: &str) -> String {
    let status = cluster.sim.get::<CStorPoolCluster>(NAMESPACE, name).unwrap().status.unwrap_or_default();
    status.conditions.first().map(|ready| format!("{}: {}", ready.reason, ready.message)).unwrap_or_default()
}

fn warnings(cluster: &Cluster, reason: &str) -> String {
    let wanted = |event: &Event| {
        let kind = event.regarding.as_ref().and_then(|object| object.kind.as_deref());
        [kind, event.type_.as_deref(), event.reason.as_deref()] == ["CStorPoolCluster", "Warning", reason].map(Some)
    };
    cluster.sim.list().into_iter().filter(wanted).filter_map(|event| event.note).collect()
}

fn pod(cluster: &Cluster, node: &str) -> Value {
    let pool = cluster.pools().into_iter().find(|pool| pool.spec.host_name == node).unwrap();
    json!(cluster.sim.get::<Deployment>(NAMESPACE, &pool.name_any()).unwrap().spec.template.spec)
}

fn claim_state(cluster: &Cluster, device: &str) -> String {
    cluster.sim.get::<BlockDevice>(NAMESPACE, device).unwrap().status.unwrap().claim_state
}

async fn settle() {
    tokio::time::sleep(Duration::from_secs(20)).await;
}

async fn reaches(cluster: &Cluster, pools: &[&str]) {
    cluster.until(&pools.join(", "), |c| instances(c) == pools && ready(c, NAME) == "Online: ").await;
}

async fn reports(cluster: &Cluster, text: &str) {
    settle().await;
    assert!(ready(cluster, NAME).contains(text), "{text:?} is not in {:?}", ready(cluster, NAME));
}

async fn running(pools: &[&str]) -> (Cluster, Operator) {
    let mut cluster = nodes();
    let operator = cluster.start();
    apply(&cluster, pools);
    reaches(&cluster, pools).await;
    (cluster, operator)
}

async fn add_volume(cluster: &Cluster, replicas: i32) {
    cluster.volume("pvc-1", replicas);
    cluster.until("the volume is healthy", |c| c.phase("pvc-1") == "Healthy").await;
}

async fn everything_is_deleted(cluster: &Cluster) {
    cluster.until("the pool cluster is gone", |c| c.sim.list::<CStorPoolCluster>().is_empty()).await;
    assert!(cluster.pools().is_empty() && instances(cluster).is_empty());
    assert!(cluster.sim.list::<StoragePoolClaim>().is_empty() && cluster.sim.list::<BlockDeviceClaim>().is_empty());
}

#[tokio::test(start_paused = true)]
async fn pools_get_the_exact_raid_groups_and_report_their_state() {
    let (cluster, operator) = running(&["node1 mirror d1+a1 b1+c1", "node2 stripe b2+a2"]).await;
    let args: Vec<String> = serde_json::from_value(pod(&cluster, "node1")["containers"][0]["args"].take()).unwrap();
    let devices = ["d1", "a1", "b1", "c1"].map(|name| format!("--device /var/openebs/sparse/{name}.img "));
    assert!(args.join(" ").contains(&(devices.concat() + "--sides 2")), "{args:?}");

    add_volume(&cluster, 2).await;
    settle().await;
    let statuses = || cluster.sim.list::<CStorPoolInstance>().into_iter().map(|instance| instance.status.unwrap());
    for status in statuses() {
        assert_eq!((status.phase.as_str(), status.provisioned_replicas, status.healthy_replicas), ("ONLINE", 1, 1));
        assert!(quantity::parse_bytes(&status.capacity.total).unwrap() > 1 << 30);
    }
    cluster.data_plane.stop(&cluster.pools()[0].name_any());
    reports(&cluster, "is OFFLINE").await;
    let status = cluster.sim.get::<CStorPoolCluster>(NAMESPACE, NAME).unwrap().status.unwrap();
    assert_eq!((status.desired_instances, status.provisioned_instances, status.healthy_instances), (2, 2, 1));
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn one_edit_replaces_legs_and_adds_groups_and_pools() {
    let (cluster, operator) = running(&["node1 mirror a1+b1 c1+d1", "node2 stripe a2"]).await;
    add_volume(&cluster, 2).await;
    cluster.device("h1", "node1");
    apply(&cluster, &["node3 stripe a3", "node1 mirror h1+e1 f1+c1 b1+g1", "node2 stripe a2+b2 c2"]);
    reaches(&cluster, &["node1 mirror g1+b1 c1+f1 h1+e1", "node2 stripe a2+b2+c2", "node3 stripe a3"]).await;
    assert_eq!(["a1", "b1", "d1"].map(|name| claim_state(&cluster, name)), ["Released", "Claimed", "Released"]);
    assert_eq!((cluster.data_plane.replica_count(), cluster.data_plane.violations()), (2, vec![]));
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn the_source_of_a_resilver_is_not_replaced() {
    let (cluster, operator) = running(&["node1 mirror a1+b1"]).await;
    let pool = cluster.pools()[0].name_any();
    cluster.data_plane.stop(&pool);
    apply(&cluster, &["node1 mirror c1+b1"]);
    settle().await;
    apply(&cluster, &["node1 mirror c1+d1"]);
    reports(&cluster, "b1 is replaced after the other leg").await;
    assert_eq!(["a1", "d1"].map(|name| claim_state(&cluster, name)), ["Claimed", "Unclaimed"]);
    cluster.data_plane.restart(&pool);
    reaches(&cluster, &["node1 mirror c1+d1"]).await;
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_pool_is_removed_only_when_its_replicas_can_move() {
    let (cluster, operator) = running(&["node1 stripe a1", "node2 stripe a2"]).await;
    add_volume(&cluster, 2).await;
    apply(&cluster, &["node1 stripe a1"]);
    reports(&cluster, "its volumes have 2 replicas").await;
    assert!(cluster.pools().iter().all(|pool| pool.metadata.deletion_timestamp.is_none()));
    // First to another node, then to other devices of the same node.
    for pools in [["node1 stripe a1", "node3 stripe a3"], ["node1 mirror b1+c1", "node3 stripe a3"]] {
        apply(&cluster, &pools);
        reaches(&cluster, &pools).await;
        assert_eq!((cluster.data_plane.voters("pvc-1").len(), cluster.data_plane.violations()), (2, vec![]));
    }
    assert_eq!(["a1", "a2"].map(|name| claim_state(&cluster, name)), ["Released"; 2]);
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_leftover_force_annotation_does_not_apply_to_a_removal() {
    let (cluster, operator) = running(&["node1 stripe a1"]).await;
    add_volume(&cluster, 1).await;
    let force = |pool: &mut CStorPool| _ = pool.annotations_mut().insert(labels::FORCE_DELETE.into(), "true".into());
    cluster.sim.edit("", &cluster.pools()[0].name_any(), force).unwrap();
    apply(&cluster, &["node2 stripe a2"]);
    reaches(&cluster, &["node2 stripe a2"]).await;
    cluster.until("the volume has moved", |c| c.phase("pvc-1") == "Healthy").await;
    assert_eq!((cluster.data_plane.voters("pvc-1").len(), cluster.data_plane.violations()), (1, vec![]));
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn bad_edits_are_explained_and_change_no_pool() {
    let (mirror, stripe) = ("node1 mirror a1+b1 c1+d1", "node2 stripe a2+b2");
    let (cluster, operator) = running(&[mirror, stripe]).await;
    let edit = |name, change: fn(&mut BlockDevice)| assert!(cluster.sim.edit(NAMESPACE, name, change).unwrap());
    edit("a1", |device| device.spec.capacity.storage = 100);
    edit("b1", |device| device.spec.capacity.storage = 200);
    edit("f3", |device| device.spec.filesystem.fs_type = String::from("xfs"));
    edit("g3", |device| _ = device.labels_mut().remove(labels::DEVICE_TYPE));
    // Most of these also drop a pool, which must stay while the rest of the edit is wrong.
    let cases: [(&[&str], &str); 19] = [
        (&[], "spec.pools is empty"),
        (&[mirror, "node3 raidz a3+b3+c3"], "spec.pools[1]: dataRaidGroupType \"raidz\" is not supported"),
        (&["node3 mirror a3+b3+c3"], "exactly 2 devices, not 3"),
        (&["node3 stripe"], "at least one group"),
        (&["node3 mirror a3+a3"], "a3 is listed twice"),
        (&["node9 stripe a3"], "matches 0 nodes"),
        (&[mirror, "node1 stripe e1"], "node1 already has a pool"),
        (&["node2 stripe a2"], "b2 cannot be removed"),
        (&["node2 mirror a2+b2"], "cannot change its dataRaidGroupType"),
        (&["node3 stripe a2+b2"], r#"--type merge -p '{"spec":{"hostName":"node3"}}'`"#),
        (&["node1 mirror a1+b1 e1+f1"], "c1 and d1 cannot be removed"),
        (&["node1 mirror a1+c1 b1+d1"], "cannot be regrouped"),
        (&["node1 mirror a1+c1"], "cannot be regrouped"),
        (&["node1 mirror a1+e1 b1+f1 c1+d1"], "cannot be regrouped"),
        (&["node1 mirror a1+e1 c1+d1"], "e1 is too small to replace b1: 100 bytes"),
        (&["node3 stripe a3+typo"], "no BlockDevice \"typo\""),
        (&["node3 stripe a3+e1"], "e1: it is on node node1"),
        (&["node3 stripe a3+f3"], "f3: it contains xfs"),
        (&["node3 stripe a3+g3"], "sparse files and disks"),
    ];
    for (pools, expected) in cases {
        apply(&cluster, pools);
        reports(&cluster, expected).await;
        assert_eq!(instances(&cluster), [mirror, stripe], "{pools:?}");
        assert!(
            warnings(&cluster, "InvalidSpec").contains(expected)
                || warnings(&cluster, "PoolsPending").contains(expected),
            "no event contains {expected:?}"
        );
    }
    apply(&cluster, &[mirror, stripe]);
    reaches(&cluster, &[mirror, stripe]).await;
    for (name, expected) in [("second", "a2: it belongs to pool"), ("a.b", "no dots"), (&"x".repeat(70), "at most 55")]
    {
        apply_named(&cluster, name, spec(&[stripe]));
        cluster.until(expected, |c| ready(c, name).contains(expected)).await;
    }
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn any_label_selects_a_node_and_a_deleted_node_keeps_its_pool() {
    let (cluster, operator) = running(&["node1 stripe a1"]).await;
    cluster.sim.delete::<Node>("", "node1");
    cluster.sim.edit::<Node>("", "node2", |node| _ = node.labels_mut().insert("rack".into(), "7".into())).unwrap();
    let pools = ["node1 stripe a1", "node2 stripe a2"];
    let mut spec = spec(&pools);
    spec["pools"][1]["nodeSelector"] = json!({});
    apply_named(&cluster, NAME, spec.clone());
    reports(&cluster, "matches 2 nodes").await;
    spec["pools"][1]["nodeSelector"] = json!({ "rack": "7" });
    apply_named(&cluster, NAME, spec);
    reaches(&cluster, &pools).await;
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn settings_reach_running_pods_and_ignored_fields_warn() {
    let pools = ["node1 stripe a1", "node2 stripe a2"];
    let (cluster, operator) = running(&pools).await;
    assert_eq!(warnings(&cluster, "IgnoredField"), "");
    let mut spec = spec(&pools);
    spec["resources"] = json!({ "limits": { "cpu": 1 } });
    spec["tolerations"] = json!([{ "key": "storage", "value": "true" }]);
    spec["priorityClassName"] = json!("low");
    spec["pools"][1]["writeCacheRaidGroups"] = json!([{ "blockDevices": [{ "blockDeviceName": "b2" }] }]);
    spec["pools"][1]["poolConfig"] = json!({
        "dataRaidGroupType": "stripe", "priorityClassName": "high", "roThresholdLimit": 70,
        "compression": "lz4", "thickProvision": true, "auxResources": {},
    });
    apply_named(&cluster, NAME, spec.clone());
    for (node, class) in [("node1", "low"), ("node2", "high")] {
        cluster.until("the pod is updated", |c| pod(c, node)["priorityClassName"] == class).await;
        let pod = pod(&cluster, node);
        assert_eq!(pod["tolerations"], spec["tolerations"]);
        assert_eq!(pod["containers"][0]["resources"]["limits"]["cpu"], "1");
        assert_eq!(pod.to_string().contains(r#""--read-only-percent","70""#), node == "node2");
    }
    for field in ["writeCacheRaidGroups", "compression", "thickProvision", "auxResources"] {
        assert!(warnings(&cluster, "IgnoredField").contains(field), "{field}");
    }
    assert_eq!(claim_state(&cluster, "b2"), "Unclaimed");
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_pool_keeps_its_own_rate_limits_when_the_cluster_changes() {
    let pools = ["node1 stripe a1", "node2 stripe a2"];
    let (cluster, operator) = running(&pools).await;
    let config = "[{name: RebuildMiBPerSecond, value: 8}, {name: PoolPriorityClassName, value: own}]";
    let edit = |pool: &mut CStorPool| _ = pool.annotations_mut().insert(labels::CONFIG.into(), config.into());
    cluster.sim.edit("", &cluster.pool_on("node1"), edit).unwrap();
    settle().await;
    let mut spec = spec(&pools);
    spec["priorityClassName"] = json!("low");
    apply_named(&cluster, NAME, spec);
    for node in ["node1", "node2"] {
        cluster.until("the pod is updated", |c| pod(c, node)["priorityClassName"] == "low").await;
        assert_eq!(pod(&cluster, node).to_string().contains(r#""--rebuild-rate","8Mi""#), node == "node1");
    }
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_users_claim_of_the_same_name_is_never_touched() {
    let mut cluster = nodes();
    let operator = cluster.start();
    cluster.claim(NAME, 1);
    settle().await;
    let before = cluster.sim.snapshot(&["storagepoolclaims"]);
    apply(&cluster, &["node2 stripe b2"]);
    reports(&cluster, "NameConflict").await;
    assert!(instances(&cluster).is_empty());
    cluster.sim.delete::<CStorPoolCluster>(NAMESPACE, NAME);
    settle().await;
    assert!(cluster.sim.list::<CStorPoolCluster>().is_empty());
    assert_eq!((cluster.sim.snapshot(&["storagepoolclaims"]), cluster.pools().len()), (before, 1));
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn deletion_waits_for_volumes_unless_forced() {
    for forced in [false, true] {
        let (cluster, operator) = running(&["node1 stripe a1"]).await;
        add_volume(&cluster, 1).await;
        cluster.sim.delete::<CStorPoolCluster>(NAMESPACE, NAME);
        reports(&cluster, "InUse").await;
        assert_eq!(cluster.phase("pvc-1"), "Healthy");
        if forced {
            let force =
                |c: &mut CStorPoolCluster| _ = c.annotations_mut().insert(labels::FORCE_DELETE.into(), "true".into());
            cluster.sim.edit(NAMESPACE, NAME, force).unwrap();
        } else {
            cluster.sim.delete::<CStorVolume>(NAMESPACE, "pvc-1");
        }
        everything_is_deleted(&cluster).await;
        operator.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_mistaken_deletion_can_be_undone() {
    let pools = ["node1 stripe a1"];
    let (cluster, operator) = running(&pools).await;
    add_volume(&cluster, 1).await;
    let uid = cluster.pools()[0].uid();
    cluster.sim.delete::<CStorPoolCluster>(NAMESPACE, NAME);
    reports(&cluster, "InUse").await;
    cluster.sim.edit::<CStorPoolCluster>(NAMESPACE, NAME, |object| object.finalizers_mut().clear()).unwrap();
    apply(&cluster, &pools);
    reaches(&cluster, &pools).await;
    assert_eq!((cluster.pools()[0].uid(), cluster.phase("pvc-1").as_str()), (uid, "Healthy"));
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn deleting_the_namespace_keeps_the_pools() {
    let (cluster, operator) = running(&["node1 stripe a1"]).await;
    cluster.sim.delete::<Namespace>("", NAMESPACE);
    cluster.until("the pool cluster is gone", |c| c.sim.list::<CStorPoolCluster>().is_empty()).await;
    settle().await;
    assert!(cluster.pools()[0].metadata.deletion_timestamp.is_none());
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn the_operator_may_be_killed_after_any_write() {
    for step in 1.. {
        let mut cluster = nodes();
        cluster.sim.fault(Fault::nth(step).writes().from("operator-1").freeze().applied());
        let mut operator = cluster.start();
        for pool in [Some("node1 mirror b1+a1"), Some("node1 mirror c1+a1"), None] {
            match pool {
                Some(pool) => apply(&cluster, &[pool]),
                None => assert!(cluster.sim.delete::<CStorPoolCluster>(NAMESPACE, NAME)),
            }
            let done = |c: &Cluster| match pool {
                Some(pool) => instances(c) == [pool] && ready(c, NAME) == "Online: ",
                None => c.sim.list::<CStorPoolCluster>().is_empty(),
            };
            cluster.until("done or killed", |c| done(c) || operator.connection.is_frozen()).await;
            if operator.connection.is_frozen() {
                operator.kill().await;
                operator = cluster.start();
                cluster.until(&format!("done after a kill at write {step}"), done).await;
            }
        }
        everything_is_deleted(&cluster).await;
        operator.kill().await;
        if cluster.sim.faults_injected() == 0 {
            assert!(step > 30, "only {step} writes");
            break;
        }
    }
}
