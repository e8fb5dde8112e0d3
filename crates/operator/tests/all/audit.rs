//! A former replica stays until an audit has passed, or its volume is deleted.

use std::time::Duration;

use ballast_api::k8s::records::{Record as _, Salvage};
use ballast_api::k8s::{CStorPool, CStorVolume, CStorVolumeReplica, labels};
use kube::ResourceExt as _;
use tonic::Code;

use crate::support::{Cluster, NAMESPACE};

/// Deletes a pool whose replica fails its audit, and expects `release` to let both go.
async fn keeps_the_pool_until(release: impl FnOnce(&Cluster), remaining_replicas: usize) {
    let mut cluster = Cluster::new(3, 4);
    let operator = cluster.start();
    cluster.claim("cstor-pool", 4);
    cluster.until_pools(4).await;
    cluster.volume("pvc-1", 3);
    cluster.until("the volume is healthy", |c| c.phase("pvc-1") == "Healthy").await;
    let pool = cluster.replicas("pvc-1")[1].labels()[labels::REPLICA_POOL_NAME].clone();
    let uid = |c: &Cluster| c.sim.get::<CStorPool>("", &pool).and_then(|pool| pool.uid());
    let original = uid(&cluster);

    cluster.data_plane.set_audit_error(Some(Code::DataLoss));
    cluster.sim.delete::<CStorPool>("", &pool);
    cluster.until("the replica is replaced", |c| c.data_plane.voters("pvc-1").contains(&4)).await;
    tokio::time::sleep(Duration::from_secs(60)).await;
    cluster.data_plane.stop(&pool);
    tokio::time::sleep(Duration::from_secs(120)).await;
    assert_eq!((&uid(&cluster), cluster.data_plane.replica_count()), (&original, 4));

    cluster.data_plane.restart(&pool);
    release(&cluster);
    cluster.until("the pool is deleted", |c| uid(c) != original).await;
    // The fake does not wipe the disk of a deleted pool.
    assert_eq!(cluster.data_plane.replicas_outside(&pool), remaining_replicas);
    assert_eq!(cluster.data_plane.violations(), Vec::<String>::new());
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_deleted_pool_waits_for_the_audit_even_while_it_is_down() {
    keeps_the_pool_until(|cluster| cluster.data_plane.set_audit_error(None), 3).await;
}

#[tokio::test(start_paused = true)]
async fn deleting_the_volume_releases_its_kept_replica() {
    keeps_the_pool_until(|cluster| _ = cluster.sim.delete::<CStorVolume>(NAMESPACE, "pvc-1"), 0).await;
}

/// The operator leaves this state if it drops a replica on the report of a deposed leader. Returns its pool.
async fn drop_the_leader(cluster: &mut Cluster, pools: u8) -> String {
    let operator = cluster.start();
    cluster.claim("cstor-pool", pools.into());
    cluster.until_pools(pools.into()).await;
    cluster.volume("pvc-1", 3);
    cluster.until("the volume is healthy", |c| c.phase("pvc-1") == "Healthy").await;
    operator.stop().await;

    let leader = cluster.replicas("pvc-1").into_iter().find(|replica| replica.spec.replicaid == "1").unwrap();
    let volume = cluster.sim.get::<CStorVolume>(NAMESPACE, "pvc-1").unwrap().uid().unwrap();
    let deletion = format!("{}{volume}.1", labels::PENDING_DELETION);
    cluster.annotate(&leader.labels()[labels::REPLICA_POOL_NAME], &deletion, Some("true"));
    let name = leader.name_any();
    cluster.sim.edit::<CStorVolumeReplica>(NAMESPACE, &name, |replica| replica.finalizers_mut().clear()).unwrap();
    cluster.sim.delete::<CStorVolumeReplica>(NAMESPACE, &name);
    leader.labels()[labels::REPLICA_POOL_NAME].clone()
}

#[tokio::test(start_paused = true)]
async fn a_dropped_voter_is_recorded_again_if_no_pool_is_free() {
    let mut cluster = Cluster::new(3, 3);
    let pool = drop_the_leader(&mut cluster, 3).await;
    let operator = cluster.start();
    let is_cancelled = |cluster: &Cluster| {
        let pool = cluster.sim.get::<CStorPool>("", &pool).unwrap();
        !pool.annotations().keys().any(|key| key.starts_with(labels::PENDING_DELETION))
    };
    cluster.until("the deletion is cancelled", is_cancelled).await;
    cluster.until("the volume is whole", |c| c.replicas("pvc-1").len() == 3 && c.phase("pvc-1") == "Healthy").await;
    assert_eq!(cluster.data_plane.voters("pvc-1"), [1, 2, 3]);
    assert_eq!(cluster.data_plane.violations(), Vec::<String>::new());
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_voter_from_before_a_salvage_is_not_recorded_again() {
    let mut cluster = Cluster::new(3, 3);
    drop_the_leader(&mut cluster, 3).await;
    let salvage = serde_json::to_string(&Salvage { survivor: 2, generation: 1, done: true }).unwrap();
    let record = |volume: &mut CStorVolume| _ = volume.annotations_mut().insert(Salvage::KEY.into(), salvage.clone());
    cluster.sim.edit::<CStorVolume>(NAMESPACE, "pvc-1", record).unwrap();
    let operator = cluster.start();
    tokio::time::sleep(std::time::Duration::from_secs(60)).await;
    assert_eq!(cluster.replicas("pvc-1").len(), 2);
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_dropped_replica_that_leads_is_replaced_before_it_is_deleted() {
    let mut cluster = Cluster::new(3, 4);
    drop_the_leader(&mut cluster, 4).await;
    let operator = cluster.start();
    cluster.until("the leader is replaced", |c| c.data_plane.voters("pvc-1") == [2, 3, 4]).await;
    cluster.until("its data is deleted", |c| c.data_plane.replica_count() == 3).await;
    assert_eq!(cluster.data_plane.violations(), Vec::<String>::new());
    operator.stop().await;
}
