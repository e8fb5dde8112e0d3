//! A replica, the target and the leader follow a lasting attachment, and then stay.

use std::time::Duration;

use ballast_api::k8s::attachments::{Fence, Publication, Published};
use ballast_api::k8s::records::{REQUIRE_ATTACHMENT, Record as _};
use ballast_api::k8s::{CStorVolume, labels};
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{Node, Pod};
use k8s_openapi::api::events::v1::Event;
use kube::ResourceExt as _;
use serde_json::{from_value, json};
use tokio::time::sleep;

use crate::dormant::NEVER;
use crate::drain::{cordon, may_evict, run_pods};
use crate::placement::racks;
use crate::support::{Cluster, NAMESPACE, Operator, add_node, scheduler};

const VOLUME: &str = "pvc-1";
const TARGET: &str = "pvc-1-target";
const DELAY: Duration = Duration::from_secs(20);
/// Longer than the settling time of volumes and pools.
const QUIET: Duration = Duration::from_secs(90);

/// A volume that was created for a pod on node1. The mode `none` stands for a volume of an earlier release.
async fn start(nodes: &str, replicas: i32, mode: &str, change: fn(&mut Cluster)) -> (Cluster, Operator) {
    let (cluster, operator) = racks(nodes, |cluster| {
        cluster.features.rebalance = true;
        change(cluster);
    })
    .await;
    cluster.pools().iter().for_each(|pool| cluster.data_plane.upgrade(&pool.name_any()));
    tokio::spawn(scheduler::run(cluster.sim.clone()));
    create(&cluster, VOLUME, replicas, mode).await;
    (cluster, operator)
}

async fn create(cluster: &Cluster, name: &str, replicas: i32, mode: &str) {
    let config = json!([
        { "name": "StoragePoolClaim", "value": "cstor-pool" },
        { "name": "DataLocality", "value": mode },
        { "name": "DataLocalityDelay", "value": format!("{}s", DELAY.as_secs()) },
    ]);
    cluster.custom_volume(name, replicas, |volume| {
        volume.spec.preferred_node = Some(String::from("node1"));
        volume.annotations_mut().insert(labels::CONFIG.into(), config.to_string());
        volume.annotations_mut().insert(REQUIRE_ATTACHMENT.into(), "true".into());
    });
    let has_pod = |c: &Cluster| c.sim.get::<Pod>(NAMESPACE, &format!("{name}-target")).is_some();
    cluster.until("the volume is served", |c| c.phase(name) == "Healthy" && has_pod(c)).await;
}

/// Replaces the attachments of every volume with new ones.
fn attach(cluster: &Cluster, nodes: &[&str]) {
    for volume in cluster.sim.list::<CStorVolume>() {
        let new = Publication::new(format!("user-{}", volume.resource_version().unwrap()), nodes.len() > 1, false);
        let mut record = Published::default();
        record.nodes.extend(nodes.iter().map(|node| ((*node).to_owned(), new.clone())));
        cluster.sim.edit::<CStorVolume>(NAMESPACE, &volume.name_any(), |volume| record.write(volume)).unwrap();
    }
}

fn volume(cluster: &Cluster) -> CStorVolume {
    cluster.sim.get(NAMESPACE, VOLUME).unwrap()
}

fn preferred(cluster: &Cluster) -> String {
    volume(cluster).spec.preferred_node.unwrap()
}

/// The reason of the condition `Local`; empty if there is none.
fn reason(cluster: &Cluster) -> String {
    let conditions = volume(cluster).status.unwrap().conditions;
    conditions.into_iter().find(|found| found.type_ == "Local").map(|found| found.reason).unwrap_or_default()
}

fn target_node(cluster: &Cluster) -> String {
    cluster.sim.get::<Pod>(NAMESPACE, TARGET).unwrap().spec.unwrap().node_name.unwrap()
}

fn restarts(cluster: &Cluster, target: &str) -> i64 {
    cluster.sim.get::<Deployment>(NAMESPACE, target).unwrap().metadata.generation.unwrap() - 1
}

/// The members that were created after the first replicas, and the restarts of the target.
fn changes(cluster: &Cluster) -> (i64, i64) {
    let volume = volume(cluster);
    (volume.status.unwrap().last_replica_id - i64::from(volume.spec.replication_factor), restarts(cluster, TARGET))
}

fn node_without_replica(cluster: &Cluster) -> String {
    let used = cluster.nodes_of(VOLUME);
    cluster.pools().into_iter().map(|pool| pool.spec.host_name).find(|node| !used.contains(node.as_str())).unwrap()
}

async fn until_reason(cluster: &Cluster, wanted: &str) {
    cluster.until(wanted, |c| reason(c) == wanted).await;
}

async fn until_local(cluster: &Cluster, node: &str) {
    let is_local = |c: &Cluster| {
        let leads = volume(c).status.unwrap().leader == Some(c.pool_on(node));
        leads && target_node(c) == node && reason(c) == "Local"
    };
    cluster.until("the volume is local", is_local).await;
    assert_eq!(cluster.data_plane.violations(), [""; 0]);
}

/// Restarts the operator, and asserts that the new one writes no object of the volume.
async fn assert_at_rest(cluster: &mut Cluster, operator: Operator) -> Operator {
    sleep(Duration::from_secs(10)).await;
    operator.stop().await;
    let before = cluster.sim.log().len();
    let operator = cluster.start();
    sleep(QUIET).await;
    let mut writes = cluster.sim.log().split_off(before);
    writes.retain(|entry| entry.verb.writes() && entry.name.as_ref().is_some_and(|name| name.starts_with(VOLUME)));
    assert!(writes.is_empty(), "{writes:#?}");
    operator
}

#[tokio::test(start_paused = true)]
async fn one_replica_the_target_and_the_leader_follow_across_an_operator_crash_and_then_rest() {
    let (mut cluster, operator) = start("abcd", 3, "follow", |_| {}).await;
    let node = node_without_replica(&cluster);
    attach(&cluster, &[&node]);
    until_reason(&cluster, "RecentlyAttached").await;
    cluster.until("the move starts", |c| c.replicas(VOLUME).len() == 4).await;
    assert_eq!((reason(&cluster).as_str(), changes(&cluster)), ("ReplicaPending", (1, 0)));
    operator.kill().await;
    let operator = cluster.start();
    until_local(&cluster, &node).await;
    let operator = assert_at_rest(&mut cluster, operator).await;
    assert_eq!((changes(&cluster), cluster.data_plane.replica_count()), ((1, 1), 3));
    attach(&cluster, &[]);
    until_reason(&cluster, "").await;
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_redeployed_strict_volume_is_served_on_any_node_and_is_not_tied_to_its_old_one() {
    let (cluster, operator) = start("ab", 1, "strict", |cluster| cluster.features.rebalance = false).await;
    for node in ["node2", "node1"] {
        attach(&cluster, &[node]);
        until_reason(&cluster, "RecentlyAttached").await;
        assert_eq!(cluster.phase(VOLUME), "Healthy", "it is served remotely");
        cluster.until("the replica moves", |c| c.nodes_of(VOLUME) == node).await;
        until_local(&cluster, node).await;
        assert_eq!(cluster.data_plane.replicas_outside(&cluster.pool_on(node)), 0);
    }
    assert_eq!(changes(&cluster), (2, 2));
    let target = json!(cluster.sim.get::<Deployment>(NAMESPACE, TARGET).unwrap().spec).to_string();
    assert!(!target.contains("node2") && !target.contains("requiredDuringScheduling"), "{target}");
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn the_drain_of_a_strict_volumes_node_ends_and_nothing_returns_to_it() {
    let (cluster, operator) = start("ab", 1, "strict", |_| {}).await;
    run_pods(&cluster);
    attach(&cluster, &["node1"]);
    until_local(&cluster, "node1").await;
    cordon(&cluster, "node1");
    cluster.until("the pool may be evicted", |c| c.nodes_of(VOLUME) == "node2" && may_evict(c, "node1")).await;
    sleep(QUIET).await;
    assert_eq!((reason(&cluster).as_str(), changes(&cluster)), ("NodeCordoned", (1, 0)));
    attach(&cluster, &["node2"]);
    until_local(&cluster, "node2").await;
    assert_eq!(changes(&cluster), (1, 1));
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_full_local_pool_gets_no_object_until_it_has_space() {
    let (mut cluster, operator) = start("ab", 1, "strict", |_| {}).await;
    cluster.data_plane.set_read_only(&cluster.pool_on("node2"), true);
    attach(&cluster, &["node2"]);
    until_reason(&cluster, "NoLocalSpace").await;
    let warns =
        |event: &Event| event.reason.as_deref() == Some("NotLocal") && event.type_.as_deref() == Some("Warning");
    cluster.until("an event says so", |c| c.sim.list::<Event>().iter().any(warns)).await;
    let operator = assert_at_rest(&mut cluster, operator).await;
    assert_eq!((changes(&cluster), cluster.replicas(VOLUME).len()), ((0, 0), 1));
    cluster.data_plane.set_read_only(&cluster.pool_on("node2"), false);
    until_local(&cluster, "node2").await;
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn short_and_simultaneous_attachments_move_nothing_and_a_fenced_one_does_not_count() {
    let (cluster, operator) = start("abc", 1, "follow", |_| {}).await;
    for node in ["node2", "node2", "node3", "node2"] {
        attach(&cluster, &[node]);
        sleep(DELAY * 3 / 4).await;
    }
    attach(&cluster, &["node2", "node3"]);
    sleep(2 * DELAY).await;
    assert_eq!([preferred(&cluster), reason(&cluster)], ["node1", "SeveralNodes"]);
    assert_eq!(changes(&cluster), (0, 0));
    let mut record = Published::read(&volume(&cluster)).unwrap().unwrap();
    record.nodes.get_mut("node2").unwrap().fence = Some(Fence::default());
    cluster.sim.edit::<CStorVolume>(NAMESPACE, VOLUME, |volume| record.write(volume)).unwrap();
    cluster.until("it follows the other node", |c| preferred(c) == "node3").await;
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn rebalancing_does_not_pull_local_replicas_to_an_empty_pool() {
    let (cluster, operator) = start("ab", 1, "follow", |_| {}).await;
    create(&cluster, "pvc-2", 1, "follow").await;
    create(&cluster, "pvc-3", 1, "off").await;
    for (name, mib) in [(VOLUME, 200_u64), ("pvc-2", 200), ("pvc-3", 20)] {
        cluster.data_plane.fill(name, mib << 20);
    }
    attach(&cluster, &["node1"]);
    cluster.until("the volume without locality moves", |c| c.nodes_of("pvc-3") == "node2").await;
    sleep(QUIET).await;
    assert_eq!((changes(&cluster), cluster.nodes_of("pvc-2").as_str()), ((0, 0), "node1"));
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_volume_without_the_setting_stays_where_it_is() {
    let (cluster, operator) = start("ab", 1, "none", |_| {}).await;
    attach(&cluster, &["node2"]);
    sleep(QUIET).await;
    assert_eq!([preferred(&cluster), reason(&cluster)], ["node1", ""]);
    assert_eq!(changes(&cluster), (0, 0));
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_target_restarts_once_per_attachment_if_the_scheduler_disagrees_and_not_for_a_tainted_node() {
    let (mut cluster, operator) = start("abc", 3, "follow", |_| {}).await;
    let close = |node: &mut Node| _ = node.annotations_mut().insert(scheduler::NO_CAPACITY.into(), String::new());
    for node in ["node2", "node3"] {
        cluster.sim.edit("", node, close).unwrap();
    }
    let tainted = json!({ "taints": [{ "key": "gpu", "effect": "PreferNoSchedule" }] });
    cluster.sim.edit::<Node>("", "node2", |node| node.spec = from_value(tainted).unwrap()).unwrap();
    attach(&cluster, &["node2"]);
    until_reason(&cluster, "TargetNotAllowed").await;
    assert_eq!(changes(&cluster), (0, 0));

    cluster.sim.edit::<Node>("", "node2", |node| node.spec = None).unwrap();
    until_reason(&cluster, "TargetElsewhere").await;
    let operator = assert_at_rest(&mut cluster, operator).await;
    assert_eq!(changes(&cluster), (0, 1));

    cluster.sim.edit::<Node>("", "node2", |node| node.annotations_mut().clear()).unwrap();
    attach(&cluster, &["node2"]);
    cluster.until("the target moves", |c| target_node(c) == "node2").await;
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn dormant_volumes_follow_and_their_targets_restart_in_turn() {
    let (cluster, operator) = start("abc", 3, "follow", |cluster| cluster.features.dormant_period = Some(NEVER)).await;
    create(&cluster, "pvc-2", 3, "follow").await;
    attach(&cluster, &["node2"]);
    let both = |c: &Cluster| restarts(c, TARGET) + restarts(c, "pvc-2-target");
    cluster.until("a target restarts", |c| both(c) > 0).await;
    sleep(Duration::from_secs(10)).await;
    assert_eq!(both(&cluster), 1);
    cluster.until("the other restarts", |c| both(c) == 2).await;
    until_local(&cluster, "node2").await;
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_stopped_target_starts_on_the_attached_node_even_if_that_has_no_pool() {
    let (cluster, operator) =
        start("a", 1, "follow", |cluster| cluster.features.idle_target_timeout = Some(DELAY)).await;
    add_node(&cluster.sim, "compute");
    let relabel = |node: &mut Node| _ = node.labels_mut().insert(labels::HOSTNAME.into(), "its-hostname".into());
    cluster.sim.edit("", "compute", relabel).unwrap();
    cluster.until("the target stops", |c| c.sim.get::<Deployment>(NAMESPACE, TARGET).is_none()).await;
    attach(&cluster, &["compute"]);
    until_reason(&cluster, "NoLocalPool").await;
    assert_eq!([target_node(&cluster), preferred(&cluster)], ["compute", "its-hostname"]);
    assert_eq!(changes(&cluster), (0, 0));
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_witness_keeps_its_vote_when_the_pod_moves_to_its_node() {
    let (cluster, operator) = start("abc", 2, "follow", |_| {}).await;
    cluster.until("the witness votes", |c| c.data_plane.voters(VOLUME).len() == 3).await;
    let before = changes(&cluster);
    attach(&cluster, &[&node_without_replica(&cluster)]);
    sleep(QUIET).await;
    assert_eq!((reason(&cluster).as_str(), changes(&cluster)), ("LocalWitness", before));
    operator.stop().await;
}
