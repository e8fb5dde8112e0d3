//! A node that will not return keeps its pool until that is empty.

use std::time::Duration;

use ballast_api::k8s::{BlockDevice, CStorPool, labels};
use ballast_operator::options::Wanted;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{Node, Pod, Taint};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use kube::ResourceExt as _;
use kube::core::{Selector, SelectorExt as _};
use serde_json::{from_value, json};
use tokio::time::sleep;
use tonic::Code;

use crate::drain::{cordon, may_evict, run_pods};
use crate::placement::racks;
use crate::support::{Cluster, NAMESPACE, Operator, add_node};

const VOLUMES: [&str; 3] = ["pvc-1", "pvc-2", "pvc-3"];
pub(crate) const NODES: [&str; 3] = ["node1", "node2", "node3"];

/// Three pools, and idle volumes with one, two and three replicas.
pub(crate) async fn three_nodes(ephemeral: Wanted) -> (Cluster, Operator) {
    let (cluster, operator) = racks("abc", |cluster| cluster.features.ephemeral_nodes = Some(ephemeral)).await;
    run_pods(&cluster);
    allow_witnesses(&cluster);
    VOLUMES.iter().zip(1..).for_each(|(name, replicas)| cluster.volume(name, replicas));
    sleep(Duration::from_secs(70)).await;
    assert!(are_healthy(&cluster));
    (cluster, operator)
}

pub(crate) fn allow_witnesses(cluster: &Cluster) {
    cluster.pools().iter().for_each(|pool| cluster.data_plane.upgrade(&pool.name_any()));
}

pub(crate) fn are_healthy(cluster: &Cluster) -> bool {
    VOLUMES.iter().all(|volume| cluster.phase(volume) == "Healthy")
}

pub(crate) fn hosts(cluster: &Cluster) -> String {
    let mut hosts: Vec<_> = cluster.pools().into_iter().map(|pool| pool.spec.host_name).collect();
    hosts.sort();
    hosts.join(" ")
}

fn taint(cluster: &Cluster, node: &str) {
    set_taint(cluster, node, "karpenter.sh/disrupted");
}

pub(crate) fn set_taint(cluster: &Cluster, node: &str, key: &str) {
    let taint = Taint { key: key.into(), effect: "NoSchedule".into(), ..Taint::default() };
    cluster.sim.edit::<Node>("", node, |node| node.spec.get_or_insert_default().taints = Some(vec![taint])).unwrap();
}

pub(crate) fn destroy(cluster: &Cluster, node: &str) {
    cluster.data_plane.stop(&cluster.pool_on(node));
    assert!(cluster.sim.delete::<Node>("", node));
}

pub(crate) async fn evict_and_destroy(cluster: &Cluster, node: &str) {
    let is_released = |cluster: &Cluster| {
        allow_witnesses(cluster);
        may_evict(cluster, node)
    };
    cluster.until("the pool may be evicted", is_released).await;
    assert_eq!(cluster.data_plane.replicas_outside(&cluster.pool_on(node)), cluster.data_plane.replica_count());
    destroy(cluster, node);
}

/// Whether the pool on this node has a drain guard, in a budget that allows no eviction.
pub(crate) fn is_guarded(cluster: &Cluster, node: &str) -> bool {
    let guard = cluster.sim.get::<Deployment>(NAMESPACE, &format!("{}-drain-guard", cluster.pool_on(node)));
    let Some(guard) = guard else { return false };
    let (template, budgets) = (guard.spec.template, cluster.sim.list::<PodDisruptionBudget>());
    assert_eq!(template.spec.unwrap().node_selector.unwrap()[labels::HOSTNAME], node);
    let pod = template.metadata.unwrap().labels.unwrap();
    let mut covering = budgets
        .into_iter()
        .map(|budget| budget.spec.unwrap())
        .filter(|budget| Selector::try_from(budget.selector.clone().unwrap()).unwrap().matches(&pod));
    covering.next().is_some_and(|budget| json!(budget.max_unavailable) == 0) && covering.next().is_none()
}

fn tolerates_karpenter(cluster: &Cluster, pool: &str) -> bool {
    let pod = cluster.sim.get::<Deployment>(NAMESPACE, pool).unwrap().spec.template.spec.unwrap();
    pod.tolerations.iter().flatten().any(|one| one.key.as_deref() == Some("karpenter.sh/disrupted"))
}

pub(crate) async fn assert_replaced(cluster: &Cluster) {
    cluster
        .until("only the successors remain", |c| hosts(c) == "new-node1 new-node2 new-node3" && are_healthy(c))
        .await;
    cluster.until("the witness is back", |c| VOLUMES.map(|name| c.data_plane.voters(name).len()) == [1, 3, 3]).await;
    assert_eq!(cluster.sim.list::<BlockDevice>().len(), 3);
    assert_eq!(cluster.data_plane.violations(), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn every_node_is_replaced_in_turn_and_takes_the_operator_along() {
    for mark in [cordon, taint] {
        let (mut cluster, mut operator) = three_nodes(Wanted::On).await;
        for node in NODES {
            add_node(&cluster.sim, &format!("new-{node}"));
            mark(&cluster, node);
            evict_and_destroy(&cluster, node).await;
            operator.kill().await;
            operator = cluster.start();
        }
        assert_replaced(&cluster).await;
        operator.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_emptied_pool_is_deleted_when_its_node_returns_without_its_disk() {
    let (cluster, operator) = three_nodes(Wanted::On).await;
    add_node(&cluster.sim, "spare");
    taint(&cluster, "node1");
    let is_released = |cluster: &Cluster| {
        allow_witnesses(cluster);
        may_evict(cluster, "node1")
    };
    cluster.until("the pool may be evicted", is_released).await;
    cluster.data_plane.stop(&cluster.pool_on("node1"));
    sleep(Duration::from_secs(60)).await;
    cluster.sim.edit::<Node>("", "node1", |node| node.spec = None).unwrap();
    sleep(Duration::from_secs(60)).await;
    let pool = cluster.pools().into_iter().find(|pool| pool.spec.host_name == "node1").unwrap();

    let device = &pool.spec.group[0].block_device[0].name;
    let lose = |device: &mut BlockDevice| device.status.as_mut().unwrap().state = String::from("Inactive");
    cluster.sim.edit(NAMESPACE, device, lose).unwrap();
    cluster.until("the node is free for a successor", |c| hosts(c) == "node2 node3 spare").await;
    assert!(cluster.sim.get::<BlockDevice>(NAMESPACE, device).is_none(), "a wipe could hit another disk");
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn nodes_that_are_drained_together_wait_for_successors_despite_the_override() {
    let (cluster, operator) = three_nodes(Wanted::On).await;
    for node in NODES {
        cluster.annotate(&cluster.pool_on(node), labels::ALLOW_EVICTION, Some("true"));
        cordon(&cluster, node);
    }
    sleep(Duration::from_secs(120)).await;
    assert!(are_healthy(&cluster) && !NODES.iter().any(|node| may_evict(&cluster, node)), "{}", cluster.dump());
    NODES.iter().for_each(|node| add_node(&cluster.sim, &format!("new-{node}")));
    for node in NODES {
        evict_and_destroy(&cluster, node).await;
    }
    assert_replaced(&cluster).await;
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_kept_replica_holds_its_node_even_while_its_pool_is_down() {
    let (mut cluster, operator) = three_nodes(Wanted::On).await;
    let pool = cluster.pool_on("node1");
    cluster.data_plane.set_audit_error(Some(Code::DataLoss));
    add_node(&cluster.sim, "node4");
    cordon(&cluster, "node1");
    cluster.until("the replicas have moved", |c| VOLUMES.iter().all(|name| !c.nodes_of(name).contains("node1"))).await;
    sleep(Duration::from_secs(30)).await;
    assert!(!may_evict(&cluster, "node1"));
    cluster.data_plane.stop(&pool);
    operator.kill().await;
    let operator = cluster.start();
    sleep(Duration::from_secs(90)).await;
    assert_eq!(cluster.sim.get::<Pod>(NAMESPACE, &pool).unwrap().labels()[labels::EVICTION], "when-empty");
    let budget = cluster.sim.get::<PodDisruptionBudget>(NAMESPACE, "cstor-pool-pools-ephemeral").unwrap();
    assert_eq!(budget.spec.unwrap().unhealthy_pod_eviction_policy, None);
    cluster.data_plane.restart(&pool);
    cluster.data_plane.set_audit_error(None);
    evict_and_destroy(&cluster, "node1").await;
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_pool_whose_node_vanished_gets_a_successor_blocks_nothing_and_can_return() {
    let (cluster, operator) = three_nodes(Wanted::Off).await;
    let lost = cluster.nodes_of("pvc-1");
    let pool = cluster.pool_on(&lost);
    add_node(&cluster.sim, "node4");
    destroy(&cluster, &lost);
    sleep(Duration::from_secs(40)).await;
    assert_eq!(cluster.pools().len(), 3, "the grace period has not passed");
    cluster.until("the others may be drained", |c| NODES.iter().all(|node| may_evict(c, node))).await;
    assert!(cluster.nodes_of("pvc-3").contains("node4") && cluster.phase("pvc-1") == "Offline");
    sleep(Duration::from_secs(60)).await;
    add_node(&cluster.sim, "node5");
    cluster.sim.edit::<CStorPool>("", &pool, |pool| pool.spec.host_name = "node5".into()).unwrap();
    sleep(Duration::from_secs(30)).await;
    assert!(may_evict(&cluster, if lost == "node1" { "node2" } else { "node1" }), "it counts only once it responds");
    cluster.data_plane.restart(&pool);
    cluster.until("the only replica is back", are_healthy).await;
    assert_eq!((cluster.pools().len(), cluster.data_plane.violations().len()), (4, 0));
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_successor_takes_an_unreserved_device_in_the_vacated_zone_and_an_uncordon_reopens_the_pool() {
    let (cluster, operator) = three_nodes(Wanted::On).await;
    (4..=8).for_each(|number| add_node(&cluster.sim, &format!("node{number}")));
    for (number, zone) in (1..).zip("abcbaaac".chars()) {
        let label = |node: &mut Node| _ = node.labels_mut().insert("topology.kubernetes.io/zone".into(), zone.into());
        cluster.sim.edit("", &format!("node{number}"), label).unwrap();
    }
    let tag = |device: &mut BlockDevice| _ = device.labels_mut().insert(labels::DEVICE_TAG.into(), "mongo".into());
    cluster.sim.edit(NAMESPACE, "sparse-node5", tag).unwrap();
    set_taint(&cluster, "node6", "gpu");
    cordon(&cluster, "node1");
    cluster.until("the pool is empty", |c| may_evict(c, "node1")).await;
    assert_eq!(hosts(&cluster), "node1 node2 node3 node7");
    cluster.sim.edit::<Node>("", "node1", |node| node.spec = None).unwrap();
    cluster.volume("pvc-4", 4);
    cluster.until("the pool is used and protected", |c| c.phase("pvc-4") == "Healthy" && !may_evict(c, "node1")).await;
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_stopped_pool_is_guarded_and_starts_on_its_draining_node_only_when_the_user_starts_it() {
    let (mut cluster, operator) = three_nodes(Wanted::On).await;
    let node = cluster.nodes_of("pvc-1");
    let pool = cluster.pool_on(&node);
    let scale = |cluster: &Cluster, replicas| {
        cluster.sim.edit::<Deployment>(NAMESPACE, &pool, |found| found.spec.replicas = Some(replicas)).unwrap();
    };
    scale(&cluster, 0);
    cluster.data_plane.stop(&pool);
    // Without any pool's pod, only the guards need the budget.
    NODES.iter().for_each(|node| assert!(cluster.sim.delete::<Pod>(NAMESPACE, &cluster.pool_on(node))));
    operator.kill().await;
    let operator = cluster.start();
    add_node(&cluster.sim, "spare");
    taint(&cluster, &node);
    for _ in 0..200 {
        assert!(is_guarded(&cluster, &node) && !tolerates_karpenter(&cluster, &pool));
        sleep(Duration::from_secs(1)).await;
    }

    scale(&cluster, 1);
    run_pods(&cluster);
    let pending = json!({ "phase": "Pending", "conditions": [{ "type": "PodScheduled", "status": "False" }] });
    cluster.sim.edit::<Pod>(NAMESPACE, &pool, |pod| pod.status = from_value(pending).unwrap()).unwrap();
    cluster.until("the pool may start on its node", |c| tolerates_karpenter(c, &pool)).await;
    assert!(is_guarded(&cluster, &node));
    cluster.data_plane.restart(&pool);
    let is_released = |cluster: &Cluster| {
        allow_witnesses(cluster);
        !is_guarded(cluster, &node)
    };
    cluster.until("the guard is deleted", is_released).await;
    assert_eq!(cluster.data_plane.replicas_outside(&pool), cluster.data_plane.replica_count());
    cluster.until("an evicted pod would not return", |c| !tolerates_karpenter(c, &pool)).await;
    assert!(are_healthy(&cluster) && is_guarded(&cluster, &cluster.nodes_of("pvc-1")));
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_node_that_returns_has_no_guard_and_deleting_a_pool_removes_its_guard() {
    let (cluster, operator) = three_nodes(Wanted::On).await;
    assert!(NODES.iter().all(|node| is_guarded(&cluster, node)));
    let returns = |node: &mut Node| _ = node.labels_mut().insert("openebs.io/ephemeral".into(), "false".into());
    cluster.sim.edit("", "node1", returns).unwrap();
    cluster.until("the guard is deleted", |c| !is_guarded(c, "node1")).await;

    let pool = cluster.pool_on("node2");
    cluster.data_plane.stop(&pool);
    cordon(&cluster, "node2");
    cluster.annotate(&pool, labels::FORCE_DELETE, Some("true"));
    assert!(cluster.sim.delete::<CStorPool>("", &pool));
    let guard = format!("{pool}-drain-guard");
    cluster.until("the drain can go on", |c| c.sim.get::<Deployment>(NAMESPACE, &guard).is_none()).await;
    assert!(is_guarded(&cluster, "node3"));
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_upgrade_replaces_only_a_guard_that_is_not_ready_beside_a_running_pool() {
    let (mut cluster, operator) = three_nodes(Wanted::On).await;
    let guards = NODES.map(|node| format!("{}-drain-guard", cluster.pool_on(node)));
    let ready = |guard: &mut Deployment| guard.status = from_value(json!({ "readyReplicas": 1 })).unwrap();
    cluster.sim.edit(NAMESPACE, &guards[0], ready).unwrap();
    cluster.data_plane.stop(&cluster.pool_on("node2"));
    operator.stop().await;
    cluster.image = String::from("ballast:2");
    let operator = cluster.start();
    sleep(Duration::from_secs(60)).await;
    let images = guards.map(|name| {
        let pod = cluster.sim.get::<Deployment>(NAMESPACE, &name).unwrap().spec.template.spec.unwrap();
        pod.containers[0].image.clone().unwrap()
    });
    assert_eq!(images, ["ballast:1", "ballast:1", "ballast:2"]);
    operator.stop().await;
}
