//! Replicas and leaders move to where they belong, and then stay.

use std::collections::BTreeSet;
use std::time::Duration;

use ballast_api::k8s::records::{Origin, Record as _};
use ballast_api::k8s::{CStorVolume, CStorVolumeReplica, StoragePoolClaim, labels};
use ballast_api::{Cause, SnapshotId, VolumeId};
use kube::ResourceExt as _;
use tokio::time::sleep;

use crate::placement::{has, healthy, racks, racks_of};
use crate::support::{Cluster, NAMESPACE, Operator};

const VOLUMES: [&str; 8] = ["pvc-1", "pvc-2", "pvc-3", "pvc-4", "pvc-5", "pvc-6", "pvc-7", "pvc-8"];

/// Eight volumes fill three pools to a half, and then a fourth pool appears.
async fn with_a_new_pool(rebalance: bool) -> (Cluster, Operator) {
    let mut cluster = Cluster::new(1, 4);
    cluster.features.rebalance = rebalance;
    let operator = cluster.start();
    cluster.claim("cstor-pool", 3);
    cluster.until_pools(3).await;
    for name in VOLUMES {
        cluster.volume(name, 3);
        cluster.data_plane.fill(name, 64 << 20);
    }
    cluster.until("the volumes are healthy", |c| VOLUMES.iter().all(|name| c.phase(name) == "Healthy")).await;
    cluster.sim.edit::<StoragePoolClaim>("", "cstor-pool", |claim| claim.spec.max_pools = Some(4)).unwrap();
    cluster.until_pools(4).await;
    (cluster, operator)
}

fn counts(cluster: &Cluster) -> Vec<usize> {
    let replicas = cluster.sim.list::<CStorVolumeReplica>();
    let count = |pool: String| replicas.iter().filter(|r| r.labels()[labels::REPLICA_POOL_NAME] == pool).count();
    let mut counts: Vec<usize> = cluster.pools().iter().map(|pool| count(pool.name_any())).collect();
    counts.sort_unstable();
    counts
}

/// The number of replicas that were ever created, besides the first three of each volume.
fn moves(cluster: &Cluster) -> i64 {
    cluster.sim.list::<CStorVolume>().into_iter().map(|volume| volume.status.unwrap().last_replica_id - 3).sum()
}

#[tokio::test(start_paused = true)]
async fn a_new_pool_gets_its_share_one_move_at_a_time_across_operator_crashes() {
    let (mut cluster, mut operator) = with_a_new_pool(true).await;
    let mut crashes = BTreeSet::new();
    for _ in 0..900 {
        sleep(Duration::from_secs(1)).await;
        let replicas = cluster.sim.list::<CStorVolumeReplica>().len();
        assert!(replicas <= 25, "two moves share the new pool");
        assert!(VOLUMES.iter().all(|name| cluster.data_plane.voters(name).len() == 3));
        if replicas == 25 && moves(&cluster) % 2 == 0 && crashes.insert(moves(&cluster)) {
            operator.kill().await;
            operator = cluster.start();
        }
    }
    assert_eq!((counts(&cluster), moves(&cluster), crashes.len()), (vec![6; 4], 6, 3));
    assert_eq!(cluster.data_plane.violations(), [""; 0]);
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn nothing_moves_when_rebalancing_is_off() {
    let (cluster, operator) = with_a_new_pool(false).await;
    sleep(Duration::from_secs(150)).await;
    assert_eq!(counts(&cluster), [0, 8, 8, 8]);
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_move_whose_destination_dies_is_abandoned_and_the_source_stays() {
    let (cluster, operator) = with_a_new_pool(true).await;
    cluster.until("a move starts", |c| counts(c)[0] == 1).await;
    let new = cluster.pool_on("node4");
    cluster.data_plane.stop(&new);
    cluster.until("it is abandoned", |c| counts(c) == [0, 8, 8, 8]).await;
    assert!(VOLUMES.iter().all(|name| cluster.data_plane.voters(name) == [1, 2, 3]));
    cluster.data_plane.restart(&new);
    cluster.until("the pools are even", |c| counts(c) == [6; 4]).await;
    assert_eq!(cluster.data_plane.violations(), [""; 0]);
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_replica_returns_to_its_rack_after_an_outage() {
    let (cluster, operator) = racks("aabc", |cluster| cluster.features.rebalance = true).await;
    healthy(&cluster, "pvc-1", 3, "").await;
    cluster.data_plane.stop(&cluster.pool_on("node4"));
    cluster.until("the replica is rebuilt in another rack", |c| racks_of(c, "pvc-1") == "aab").await;
    cluster.until("the status says so", |c| has(c, "pvc-1", Cause::PoorlySpread)).await;
    cluster.data_plane.restart(&cluster.pool_on("node4"));
    cluster.until("it is back", |c| racks_of(c, "pvc-1") == "abc" && c.message("pvc-1").is_empty()).await;
    assert_eq!(cluster.data_plane.violations(), [""; 0]);
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn leaders_are_spread_over_the_pools() {
    let (cluster, operator) = racks("abc", |cluster| cluster.features.rebalance = true).await;
    cluster.pools().iter().for_each(|pool| cluster.data_plane.upgrade(&pool.name_any()));
    for name in &VOLUMES[..6] {
        cluster.custom_volume(name, 3, |volume| volume.spec.preferred_node = Some(String::from("node1")));
    }
    let leaders = |c: &Cluster| {
        let leader = |name: &&str| c.sim.get::<CStorVolume>(NAMESPACE, name)?.status?.leader;
        let all: Vec<String> = VOLUMES[..6].iter().filter_map(leader).collect();
        ["node1", "node2", "node3"].map(|node| all.iter().filter(|pool| **pool == c.pool_on(node)).count())
    };
    cluster.until("one pool leads all volumes", |c| leaders(c) == [6, 0, 0]).await;
    cluster.until("each leads two", |c| leaders(c) == [2, 2, 2]).await;
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn clones_of_one_origin_spread_over_the_pools_only_if_their_class_asks() {
    for (setting, wanted) in [("false", vec![0, 4, 4, 4]), ("true", vec![3; 4])] {
        let mut cluster = Cluster::new(1, 4);
        cluster.features.rebalance = true;
        let operator = cluster.start();
        cluster.claim("cstor-pool", 3);
        cluster.until_pools(3).await;
        for (index, name) in (0..4).zip(VOLUMES) {
            healthy(&cluster, name, 3, &format!("{{name: SpreadClones, value: {setting}}}")).await;
            // Too little to move for the pools' usage, and too much for their counts.
            cluster.data_plane.fill(name, 8 << 20);
            let origin = Origin {
                source: "image".into(),
                volume: VolumeId::from_bytes([1; 16]),
                snapshot: SnapshotId::from_bytes([index; 16]),
            };
            cluster.sim.edit(NAMESPACE, name, |volume: &mut CStorVolume| origin.write(volume)).unwrap();
        }
        cluster.sim.edit::<StoragePoolClaim>("", "cstor-pool", |claim| claim.spec.max_pools = Some(4)).unwrap();
        sleep(Duration::from_secs(400)).await;
        assert_eq!(moves(&cluster), i64::try_from(wanted[0]).unwrap());
        assert_eq!(counts(&cluster), wanted);
        operator.stop().await;
    }
}
