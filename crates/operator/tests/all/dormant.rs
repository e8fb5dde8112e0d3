//! A large cluster does not poll its healthy volumes, and still reacts to each change within seconds.

use std::time::Duration;

use ballast_api::k8s::labels;
use ballast_apisim::Verb;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{ConfigMap, Node, Pod, Service};
use kube::ResourceExt as _;
use serde_json::{from_value, json};
use tokio::time::{Instant, sleep};

use crate::drain::{cordon, may_evict, run_pods, set_attached};
use crate::placement::{healthy, racks};
use crate::support::{Cluster, NAMESPACE, Operator};

/// A period that leaves only changes to wake a volume.
pub(crate) const NEVER: Duration = Duration::from_secs(365 * 86_400);
const SETTLE: Duration = Duration::from_secs(70);

pub(crate) fn run_target(cluster: &Cluster, volume: &str, node: &str) {
    let target = cluster.sim.get::<Deployment>(NAMESPACE, &format!("{volume}-target")).unwrap();
    let metadata = json!({ "name": volume, "namespace": NAMESPACE, "labels": target.spec.selector.match_labels });
    let pod = json!({ "metadata": metadata, "spec": { "nodeName": node, "containers": [] } });
    cluster.sim.insert::<Pod>(&from_value(pod).unwrap()).unwrap();
}

/// Also returns the node of a follower of `pvc-1`, or of its only replica.
async fn dormant(replicas: i32) -> (Cluster, Operator, String) {
    let (cluster, operator) = racks("abcd", |cluster| cluster.features.dormant_period = Some(NEVER)).await;
    run_pods(&cluster);
    healthy(&cluster, "pvc-1", replicas, "").await;
    run_target(&cluster, "pvc-1", "node1");
    sleep(SETTLE).await;
    let last = cluster.replicas("pvc-1").into_iter().max_by_key(|replica| replica.spec.replicaid.clone()).unwrap();
    let node = last.annotations()[labels::REPLICA_HOSTNAME].clone();
    (cluster, operator, node)
}

/// Then waits until the volume can be dormant again.
async fn soon(cluster: &Cluster, description: &str, condition: impl Fn(&Cluster) -> bool) {
    let began = Instant::now();
    cluster.until(description, condition).await;
    assert!(began.elapsed() <= Duration::from_secs(15), "{description} after {:?}", began.elapsed());
    sleep(Duration::from_secs(10)).await;
}

#[tokio::test(start_paused = true)]
async fn a_target_is_polled_again_when_its_pod_changes() {
    let (cluster, operator, _) = dormant(3).await;
    cluster.data_plane.stop("pvc-1-target");
    sleep(SETTLE).await;
    assert_eq!(cluster.phase("pvc-1"), "Healthy", "the volume is not dormant");
    cluster.sim.delete::<Pod>(NAMESPACE, "pvc-1");
    sleep(Duration::from_secs(5)).await;
    assert_eq!(cluster.phase("pvc-1"), "Healthy", "a short outage is not reported");
    soon(&cluster, "it is offline", |c| c.phase("pvc-1") == "Offline").await;
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn the_state_of_a_pool_wakes_its_volumes() {
    let (cluster, operator, node) = dormant(3).await;
    let (pool, data_plane) = (cluster.pool_on(&node), &cluster.data_plane);
    let faults: [(&str, &dyn Fn(bool)); 4] = [
        ("2 of 3", &|on| if on { data_plane.stop(&pool) } else { data_plane.restart(&pool) }),
        ("2 of 3", &|on| data_plane.set_behind(&pool, on)),
        ("2 of 3", &|on| data_plane.set_lagging(on.then(|| pool.clone()).as_slice())),
        (&pool, &|on| data_plane.set_read_only(&pool, on)),
    ];
    let before = cluster.sim.log().len();
    for (message, set) in faults {
        set(true);
        soon(&cluster, message, |c| c.message("pvc-1").contains(message)).await;
        set(false);
        soon(&cluster, "it has recovered", |c| c.message("pvc-1").is_empty()).await;
    }
    let mut requests = cluster.sim.log().split_off(before);
    requests.retain(|entry| entry.verb == Verb::List && entry.kind.plural == "cstorvolumereplicas");
    assert_eq!(requests, [], "waiting for a replica needs no list");

    cluster.annotate(&pool, labels::DRAIN, Some("true"));
    soon(&cluster, "the drain has begun", |c| c.replicas("pvc-1").len() == 4).await;
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn deleted_objects_are_created_again_even_if_the_watch_missed_that() {
    let (cluster, operator, _) = dormant(3).await;
    cluster.sim.delete::<Service>(NAMESPACE, "pvc-1");
    soon(&cluster, "the Service", |c| c.sim.get::<Service>(NAMESPACE, "pvc-1").is_some()).await;
    cluster.sim.delete::<ConfigMap>(NAMESPACE, "pvc-1-target");
    soon(&cluster, "the ConfigMap", |c| c.sim.get::<ConfigMap>(NAMESPACE, "pvc-1-target").is_some()).await;
    cluster.sim.delete::<Deployment>(NAMESPACE, "pvc-1-target");
    cluster.sim.expire_watches();
    soon(&cluster, "the Deployment", |c| c.sim.get::<Deployment>(NAMESPACE, "pvc-1-target").is_some()).await;
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_only_replica_is_protected_while_it_is_in_use() {
    let (cluster, operator, node) = dormant(1).await;
    set_attached(&cluster, true);
    sleep(SETTLE).await;
    set_attached(&cluster, false);
    sleep(Duration::from_secs(55)).await;
    assert!(!may_evict(&cluster, &node), "the application may be moving");
    soon(&cluster, "it is idle", |c| may_evict(c, &node)).await;

    let mounts = Some(vec![format!("kubernetes.io/iscsi/10.0.0.1:3260:{}pvc-1:0", labels::IQN_PREFIX)]);
    cluster.sim.edit::<Node>("", "node1", |node| node.status.as_mut().unwrap().volumes_in_use = mounts).unwrap();
    sleep(Duration::from_secs(5)).await;
    cluster.data_plane.log_in("node1");
    soon(&cluster, "an in-tree mount counts", |c| !may_evict(c, &node)).await;
    cordon(&cluster, &node);
    soon(&cluster, "the replica moves", |c| c.replicas("pvc-1").len() == 2).await;
    operator.stop().await;
}
