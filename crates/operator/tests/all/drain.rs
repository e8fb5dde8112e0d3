//! A node drain never stops a volume that is in use, and an idle volume never stops a drain.

use std::time::Duration;

use ballast_api::k8s::attachments::REVOKING;
use ballast_api::k8s::backup::RESTORING;
use ballast_api::k8s::standby::STANDBY;
use ballast_api::k8s::{CStorVolume, labels};
use ballast_apisim::Fault;
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{Node, Pod};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kube::ResourceExt as _;
use serde_json::json;
use tokio::time::sleep;

use crate::placement::{healthy, racks};
use crate::support::{Cluster, NAMESPACE, Operator};

/// Gives each pool a running pod of the same name.
pub(crate) fn run_pods(cluster: &Cluster) {
    let names = cluster.pools().into_iter().map(|pool| pool.name_any());
    for name in names.filter(|name| cluster.sim.get::<Pod>(NAMESPACE, name).is_none()) {
        let labels = json!({ "app": "cstor-pool", labels::CSTOR_POOL: name, labels::STORAGE_POOL_CLAIM: "cstor-pool" });
        let metadata = json!({ "name": name, "namespace": NAMESPACE, "labels": labels });
        let pod = json!({ "metadata": metadata, "status": { "phase": "Running" } });
        cluster.sim.insert::<Pod>(&serde_json::from_value(pod).unwrap()).unwrap();
    }
}

async fn with_pods(nodes: &str, replicas: i32) -> (Cluster, Operator) {
    let (cluster, operator) = racks(nodes, |_| {}).await;
    run_pods(&cluster);
    healthy(&cluster, "pvc-1", replicas, "").await;
    cluster.until("any pool may be evicted", |c| may_evict(c, "node1")).await;
    (cluster, operator)
}

/// The decision of the eviction API, while all pods are ready.
pub(crate) fn may_evict(cluster: &Cluster, node: &str) -> bool {
    let pod = cluster.sim.get::<Pod>(NAMESPACE, &cluster.pool_on(node)).unwrap();
    let label = pod.labels().get(labels::EVICTION);
    let mut budgets: Vec<_> = cluster.sim.list::<PodDisruptionBudget>().into_iter().map(|b| b.spec.unwrap()).collect();
    budgets.retain(|budget| {
        let rule = &budget.selector.as_ref().unwrap().match_expressions.as_ref().unwrap()[0];
        label.map_or(rule.operator == "DoesNotExist", |label| rule.values.iter().flatten().any(|value| value == label))
    });
    assert!(budgets.len() <= 1);
    budgets.iter().all(|budget| budget.max_unavailable == Some(IntOrString::Int(1)))
}

pub(crate) fn set_attached(cluster: &Cluster, attached: bool) {
    let record = if attached { r#"{"app":{"chapUser":"u","multiNode":false,"readOnly":false}}"# } else { "{}" };
    let edit =
        |volume: &mut CStorVolume| _ = volume.annotations_mut().insert("openebs.io/attachments".into(), record.into());
    cluster.sim.edit(NAMESPACE, "pvc-1", edit).unwrap();
}

pub(crate) fn cordon(cluster: &Cluster, node: &str) {
    cluster.sim.edit::<Node>("", node, |node| node.spec.get_or_insert_default().unschedulable = Some(true)).unwrap();
}

#[tokio::test(start_paused = true)]
async fn the_only_replica_of_an_attached_volume_moves_before_its_pool_may_be_evicted() {
    let (cluster, operator) = with_pods("ab", 1).await;
    let node = cluster.nodes_of("pvc-1");
    let other = if node == "node1" { "node2" } else { "node1" };
    set_attached(&cluster, true);
    sleep(Duration::from_millis(500)).await;
    assert!(!may_evict(&cluster, &node) && may_evict(&cluster, other), "protected before any cordon");
    cordon(&cluster, &node);
    // The drain evicts the application too.
    set_attached(&cluster, false);
    cluster.until("the pool may be evicted", |c| may_evict(c, &node)).await;
    assert_eq!(cluster.data_plane.voters("pvc-1"), [2]);
    assert!(!may_evict(&cluster, other));
    cluster.until("the old replica is deleted", |c| c.nodes_of("pvc-1") == other).await;
    assert_eq!(cluster.data_plane.violations(), [""; 0]);
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn the_only_replica_of_a_served_orphan_is_not_evicted() {
    let (cluster, operator) = with_pods("ab", 1).await;
    let node = cluster.nodes_of("pvc-1");
    cluster.bind("pvc-1", "Delete");
    sleep(Duration::from_secs(5)).await;
    cluster.sim.delete::<CStorVolume>(NAMESPACE, "pvc-1");
    cluster.until("it is an orphan", |c| c.orphans().len() == 1).await;
    sleep(Duration::from_secs(60)).await;
    assert!(!may_evict(&cluster, &node) && may_evict(&cluster, if node == "node1" { "node2" } else { "node1" }));
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_drain_that_would_break_a_quorum_is_refused_with_the_reason_until_it_is_overridden() {
    let (cluster, operator) = with_pods("ab", 2).await;
    cluster.data_plane.log_in("iqn.in-tree");
    cordon(&cluster, "node1");
    sleep(Duration::from_secs(120)).await;
    let (message, pool) = (cluster.message("pvc-1"), cluster.pool_on("node1"));
    assert!(!may_evict(&cluster, "node1") && !may_evict(&cluster, "node2"));
    assert!(
        message.contains("cordoned node") && message.contains(&format!("csp {pool} openebs.io/allow-eviction=true")),
        "{message}"
    );
    cluster.annotate(&pool, labels::ALLOW_EVICTION, Some("true"));
    cluster.until("the pool may be evicted", |c| may_evict(c, "node1")).await;
    assert!(!may_evict(&cluster, "node2"));
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_new_operator_keeps_a_pool_while_its_application_may_be_starting_elsewhere() {
    let (mut cluster, operator) = with_pods("a", 1).await;
    set_attached(&cluster, true);
    cluster.until("the pool is protected", |c| !may_evict(c, "node1")).await;
    operator.kill().await;
    set_attached(&cluster, false);
    let operator = cluster.start();
    sleep(Duration::from_secs(50)).await;
    assert!(!may_evict(&cluster, "node1"));
    cluster.until("the idle volume blocks no drain", |c| may_evict(c, "node1")).await;
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn no_replica_moves_while_its_volume_is_restored_or_backed_up() {
    let (cluster, operator) = with_pods("ab", 1).await;
    let node = cluster.nodes_of("pvc-1");
    let annotate = |change: fn(&mut CStorVolume)| cluster.sim.edit(NAMESPACE, "pvc-1", change).unwrap();
    let assert_waits = async || {
        sleep(Duration::from_secs(30)).await;
        assert!(cluster.nodes_of("pvc-1") == node && !may_evict(&cluster, &node));
        assert!(cluster.message("pvc-1").contains("backup or restore is in progress"));
    };
    annotate(|volume| _ = volume.annotations_mut().insert(RESTORING.into(), "r".into()));
    cordon(&cluster, &node);
    assert_waits().await;
    let metadata = json!({ "name": "j", "namespace": NAMESPACE, "labels": { "openebs.io/backup-volume": "pvc-1" } });
    cluster.sim.insert::<Job>(&serde_json::from_value(json!({ "metadata": metadata })).unwrap()).unwrap();
    set_attached(&cluster, true);
    annotate(|volume| _ = volume.annotations_mut().remove(RESTORING));
    assert_waits().await;
    let done = serde_json::from_value(json!({ "conditions": [{ "type": "Complete", "status": "True" }] })).unwrap();
    cluster.sim.edit::<Job>(NAMESPACE, "j", |job| job.status = done).unwrap();
    cluster.until("the replica has moved", |c| !c.nodes_of("pvc-1").contains(&node)).await;
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_standby_expands_and_leaves_a_drained_node() {
    let (cluster, operator) = with_pods("ab", 1).await;
    cluster.custom_volume("standby", 1, |volume| {
        volume.annotations_mut().insert(RESTORING.into(), "uid".into());
        volume.labels_mut().insert(STANDBY.into(), "db".into());
    });
    cluster.until("it is a standby", |c| c.phase("standby") == "Offline").await;
    cluster.sim.edit::<CStorVolume>(NAMESPACE, "standby", |volume| volume.spec.capacity = "2Gi".into()).unwrap();
    let size = |c: &Cluster| c.sim.get::<CStorVolume>(NAMESPACE, "standby").unwrap().status.unwrap().capacity;
    cluster.until("it has grown", |c| size(c) == "2Gi" && c.message("standby").contains("VolumeStandby")).await;
    let node = cluster.nodes_of("standby");
    cordon(&cluster, &node);
    cluster.until("the replica has moved", |c| !c.nodes_of("standby").contains(&node)).await;
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn the_shared_budget_closes_if_a_needed_pod_cannot_be_labelled() {
    let (cluster, operator) = with_pods("a", 1).await;
    cluster.sim.fault(Fault::every(1).writes().kind("pods").status(403));
    set_attached(&cluster, true);
    cluster.until("the pool is protected", |c| !may_evict(c, "node1")).await;
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_volume_without_a_target_blocks_no_drain_and_its_detach_is_completed_later() {
    let (cluster, operator) = with_pods("abc", 3).await;
    cluster.data_plane.admit("pvc-1", "u");
    cluster.data_plane.stop("pvc-1-target");
    cluster
        .sim
        .edit::<CStorVolume>(NAMESPACE, "pvc-1", |v| _ = v.annotations_mut().insert(REVOKING.into(), "true".into()))
        .unwrap();
    sleep(Duration::from_secs(60)).await;
    assert!(cluster.phase("pvc-1") == "Offline" && may_evict(&cluster, "node1"));
    cluster.data_plane.restart("pvc-1-target");
    let is_done =
        |c: &Cluster| !c.sim.get::<CStorVolume>(NAMESPACE, "pvc-1").unwrap().annotations().contains_key(REVOKING);
    cluster.until("the revocation is complete", is_done).await;
    assert_eq!(cluster.data_plane.admitted("pvc-1"), [""; 0]);
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_recovering_volume_blocks_only_its_own_pools_with_a_budget_that_is_then_deleted() {
    let (cluster, operator) = with_pods("abcd", 3).await;
    sleep(Duration::from_secs(90)).await;
    assert_eq!(cluster.sim.list::<PodDisruptionBudget>().len(), 1);
    let nodes = cluster.nodes_of("pvc-1");
    cluster.data_plane.set_lagging(&Vec::from_iter(nodes.split(' ').map(|node| cluster.pool_on(node))));
    sleep(Duration::from_secs(20)).await;
    for node in ["node1", "node2", "node3", "node4"] {
        assert_eq!(may_evict(&cluster, node), !nodes.contains(node), "{node}");
    }
    cluster.data_plane.set_lagging(&[]);
    cluster.until("only the shared budget is left", |c| c.sim.list::<PodDisruptionBudget>().len() == 1).await;
    assert!(nodes.split(' ').all(|node| may_evict(&cluster, node)));
    operator.stop().await;
}
