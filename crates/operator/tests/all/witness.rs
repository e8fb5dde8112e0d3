//! A volume with two replicas gets a witness, which is removed when a data replica needs its pool.

use std::time::Duration;

use ballast_api::ReplicaId;
use ballast_api::k8s::{CStorVolume, labels, records};
use kube::ResourceExt as _;

use crate::support::{Cluster, NAMESPACE, Operator};

async fn cluster(nodes: usize) -> (Cluster, Operator) {
    let mut cluster = Cluster::new(1, nodes);
    let operator = cluster.start();
    cluster.claim("cstor-pool", i32::try_from(nodes).unwrap());
    cluster.until_pools(nodes).await;
    cluster.volume("pvc-1", 2);
    cluster.until("the volume is healthy", |c| c.phase("pvc-1") == "Healthy").await;
    (cluster, operator)
}

fn pools_with(cluster: &Cluster, witness: bool) -> Vec<String> {
    let replicas = cluster.replicas("pvc-1");
    let of_kind = replicas.iter().filter(|replica| replica.labels().contains_key(records::WITNESS) == witness);
    of_kind.map(|replica| replica.labels()[labels::REPLICA_POOL_NAME].clone()).collect()
}

fn message(cluster: &Cluster) -> String {
    cluster.sim.get::<CStorVolume>(NAMESPACE, "pvc-1").unwrap().status.unwrap().message
}

fn has_witness(cluster: &Cluster) -> bool {
    let voters = cluster.data_plane.voters("pvc-1");
    voters.len() == 3
        && voters.iter().any(|id| ReplicaId(*id).is_witness())
        && cluster.phase("pvc-1") == "Healthy"
        && message(cluster).is_empty()
}

#[tokio::test(start_paused = true)]
async fn a_witness_is_added_once_every_pool_supports_it() {
    let (cluster, operator) = cluster(3).await;
    let last = pools_with(&cluster, false).remove(0);
    cluster
        .pools()
        .iter()
        .filter(|pool| pool.name_any() != last)
        .for_each(|p| cluster.data_plane.upgrade(&p.name_any()));
    tokio::time::sleep(Duration::from_secs(120)).await;
    assert_eq!(cluster.data_plane.replica_count(), 2);
    assert!(message(&cluster).contains("tolerates no loss"), "{}", message(&cluster));
    cluster.data_plane.upgrade(&last);
    cluster.until("the volume has a witness", has_witness).await;
    assert_eq!(cluster.data_plane.violations(), Vec::<String>::new());
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_lost_replica_is_replaced_with_or_without_a_spare_pool() {
    for nodes in [3, 4] {
        let (cluster, operator) = cluster(nodes).await;
        cluster.pools().iter().for_each(|pool| cluster.data_plane.upgrade(&pool.name_any()));
        cluster.until("the volume has a witness", has_witness).await;
        let lost = pools_with(&cluster, false).remove(0);
        cluster.data_plane.stop(&lost);
        cluster.until("the volume is degraded", |c| c.phase("pvc-1") == "Degraded").await;
        let is_repaired = |c: &Cluster| {
            let pools = pools_with(c, false);
            pools.len() == 2 && !pools.contains(&lost) && c.phase("pvc-1") == "Healthy"
        };
        cluster.until("the volume has two copies again", is_repaired).await;
        assert_eq!(has_witness(&cluster), nodes == 4);
        cluster.data_plane.restart(&lost);
        cluster.until("the volume has a witness again", |c| has_witness(c) && c.data_plane.replica_count() == 3).await;
        assert_eq!(cluster.data_plane.violations(), Vec::<String>::new());
        operator.stop().await;
    }
}
