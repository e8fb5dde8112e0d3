//! The lifecycle of claims, pools and volumes, including pool failures.

use std::time::Duration;

use ballast_api::k8s::claim::StoragePoolClaim;
use ballast_api::k8s::device::BlockDevice;
use ballast_api::k8s::pool::CStorPool;
use ballast_api::k8s::volume::CStorVolume;
use ballast_api::k8s::{CStorVolumeReplica, labels};
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{ConfigMap, Node, Service};
use kube::ResourceExt as _;

use crate::support::{Cluster, NAMESPACE};

#[tokio::test(start_paused = true)]
async fn a_claim_and_a_volume_get_their_objects_and_volume_deletion_cleans_up() {
    let mut cluster = Cluster::new(1, 4);
    let operator = cluster.start();
    cluster.claim("cstor-pool", 3);
    cluster.until_pools(3).await;
    let pools = cluster.pools();
    let pool = &pools[0];
    assert_eq!(pool.labels()[labels::STORAGE_POOL_CLAIM], "cstor-pool");
    let name = pool.name_any();
    assert!(name.starts_with("cstor-pool-") && name.len() == "cstor-pool-".len() + 4, "{name}");
    let deployment = cluster.sim.get::<Deployment>(NAMESPACE, &name).unwrap();
    let container = &deployment.spec.template.spec.as_ref().unwrap().containers[0];
    assert!(container.args.as_ref().unwrap().iter().any(|arg| arg.starts_with("/var/openebs/sparse/sparse-node")));
    let device = cluster.sim.get::<BlockDevice>(NAMESPACE, &pool.spec.group[0].block_device[0].name).unwrap();
    assert_eq!(device.status.unwrap().claim_state, "Claimed");
    let phase = |c: &Cluster| c.sim.get::<StoragePoolClaim>("", "cstor-pool").unwrap().status.unwrap().phase;
    cluster.until("the claim is online", |c| phase(c) == "Online").await;

    cluster.volume("pvc-1", 2);
    cluster.until("the volume is healthy", |c| c.phase("pvc-1") == "Healthy").await;
    let volume = cluster.sim.get::<CStorVolume>(NAMESPACE, "pvc-1").unwrap();
    assert_eq!(volume.spec.iqn.as_deref(), Some("iqn.2016-09.com.openebs.cstor:pvc-1"));
    let service = cluster.sim.get::<Service>(NAMESPACE, "pvc-1").unwrap().spec.unwrap();
    let ports: Vec<i32> = service.ports.unwrap().iter().map(|port| port.port).collect();
    assert_eq!(ports, [3260, 7777, 6060, 9500]);
    assert_eq!(volume.spec.target_portal, service.cluster_ip.map(|ip| format!("{ip}:3260")));
    assert_eq!(cluster.replicas("pvc-1").len(), 2);
    assert!(cluster.sim.get::<Deployment>(NAMESPACE, "pvc-1-target").is_some());
    let table = cluster.sim.get::<ConfigMap>(NAMESPACE, "pvc-1-target").unwrap().data.unwrap();
    assert!(table["volumes.json"].contains("iqn.2016-09.com.openebs.cstor:pvc-1"));

    cluster.sim.delete::<CStorVolume>(NAMESPACE, "pvc-1");
    cluster.until("the volume is gone", |c| c.sim.get::<CStorVolume>(NAMESPACE, "pvc-1").is_none()).await;
    cluster.sim.collect();
    cluster.assert_no_volume_remains();
    assert_eq!(cluster.data_plane.violations(), Vec::<String>::new());
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn nothing_is_written_while_nothing_changes() {
    let mut cluster = Cluster::new(2, 3);
    let operator = cluster.start();
    cluster.claim("cstor-pool", 3);
    cluster.until_pools(3).await;
    cluster.volume("pvc-1", 3);
    cluster.until("the volume is healthy", |c| c.phase("pvc-1") == "Healthy").await;
    tokio::time::sleep(Duration::from_secs(30)).await;
    operator.stop().await;
    // The wall clock does not follow the test's, so the objects are aged instead.
    let earlier = || Some(String::from("2020-01-01T00:00:00Z"));
    let age_volume = |volume: &mut CStorVolume| volume.status.as_mut().unwrap().last_update_time = earlier();
    cluster.sim.edit(NAMESPACE, "pvc-1", age_volume).unwrap();
    let age_pool = |pool: &mut CStorPool| pool.status.as_mut().unwrap().last_update_time = earlier();
    cluster.sim.edit("", &cluster.pool_on("node1"), age_pool).unwrap();
    let before = cluster.sim.log().len();
    let operator = cluster.start();
    tokio::time::sleep(Duration::from_secs(50)).await;
    let after: Vec<_> = cluster.sim.log().split_off(before).into_iter().filter(|entry| entry.verb.writes()).collect();
    // A new operator closes the budget until it has seen the volumes.
    assert!(after.len() <= 2 && after.iter().all(|entry| entry.kind.plural == "poddisruptionbudgets"), "{after:?}");
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_lost_node_is_reported_promptly_and_repaired_after_the_grace_period() {
    let mut cluster = Cluster::new(3, 4);
    let operator = cluster.start();
    cluster.claim("cstor-pool", 4);
    cluster.until_pools(4).await;
    cluster.volume("pvc-1", 3);
    cluster.until("the volume is healthy", |c| c.phase("pvc-1") == "Healthy").await;
    let lost = cluster.replicas("pvc-1")[1].clone();
    let pool = lost.labels()[labels::REPLICA_POOL_NAME].clone();
    cluster.data_plane.stop(&pool);
    tokio::time::sleep(Duration::from_secs(15)).await;
    let status = |name: &str| cluster.sim.get::<CStorPool>("", name).unwrap().status.unwrap().phase;
    assert!(["Unknown", "Offline"].contains(&status(&pool).as_str()), "{}", status(&pool));
    assert_eq!(cluster.phase("pvc-1"), "Degraded");
    let replica = cluster.sim.get::<CStorVolumeReplica>(NAMESPACE, &lost.name_any()).unwrap();
    assert_eq!(replica.status.unwrap().phase, "Unknown");
    assert_eq!(cluster.data_plane.voters("pvc-1"), [1, 2, 3], "nothing is moved within the grace period");

    cluster
        .until("the volume is healthy again", |c| c.phase("pvc-1") == "Healthy" && c.replicas("pvc-1").len() == 3)
        .await;
    assert!(cluster.data_plane.voters("pvc-1").contains(&4));
    assert!(
        cluster
            .sim
            .get::<CStorPool>("", &pool)
            .unwrap()
            .annotations()
            .keys()
            .any(|key| key.starts_with(labels::PENDING_DELETION))
    );
    assert_eq!(cluster.data_plane.replica_count(), 4, "the old replica is still on its disk");
    cluster.data_plane.restart(&pool);
    cluster.until("the old replica is deleted", |c| c.data_plane.replica_count() == 3).await;
    cluster
        .until("the pending deletion is cleared", |c| {
            !c.sim
                .get::<CStorPool>("", &pool)
                .unwrap()
                .annotations()
                .keys()
                .any(|key| key.starts_with(labels::PENDING_DELETION))
        })
        .await;
    assert_eq!(cluster.data_plane.violations(), Vec::<String>::new());
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn replicas_on_a_blank_disk_are_rebuilt_under_new_ids() {
    let mut cluster = Cluster::new(4, 3);
    let operator = cluster.start();
    cluster.claim("cstor-pool", 3);
    cluster.until_pools(3).await;
    cluster.volume("pvc-1", 3);
    cluster.until("the volume is healthy", |c| c.phase("pvc-1") == "Healthy").await;
    let pool = cluster.replicas("pvc-1")[0].labels()[labels::REPLICA_POOL_NAME].clone();
    cluster.data_plane.blank(&pool);
    cluster.until("the volume is degraded", |c| c.phase("pvc-1") == "Degraded").await;
    cluster.until("the volume is healthy", |c| c.phase("pvc-1") == "Healthy" && c.replicas("pvc-1").len() == 3).await;
    assert!(cluster.data_plane.voters("pvc-1").contains(&4));
    assert_eq!(cluster.data_plane.replica_count(), 3);
    assert_eq!(cluster.data_plane.violations(), Vec::<String>::new());
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_volume_recovers_from_scaling_replica_deletion_and_pool_deletion() {
    let mut cluster = Cluster::new(5, 4);
    let operator = cluster.start();
    cluster.claim("cstor-pool", 4);
    cluster.until_pools(4).await;
    cluster.volume("pvc-1", 1);
    cluster.until("the volume is healthy", |c| c.phase("pvc-1") == "Healthy").await;
    for wanted in [3, 1, 2, 3] {
        cluster.sim.edit::<CStorVolume>(NAMESPACE, "pvc-1", |volume| volume.spec.replication_factor = wanted).unwrap();
        let count = usize::try_from(wanted).unwrap();
        cluster
            .until("the volume is scaled", |c| {
                c.replicas("pvc-1").len() == count
                    && c.data_plane.voters("pvc-1").len() == count
                    && c.phase("pvc-1") == "Healthy"
            })
            .await;
        assert_eq!(cluster.data_plane.replica_count(), count);
    }
    // A replica whose object is deleted moves to the fourth pool.
    let moved = cluster.replicas("pvc-1")[0].name_any();
    cluster.sim.delete::<CStorVolumeReplica>(NAMESPACE, &moved);
    cluster
        .until("the replica has moved", |c| {
            c.sim.get::<CStorVolumeReplica>(NAMESPACE, &moved).is_none()
                && c.phase("pvc-1") == "Healthy"
                && c.data_plane.replica_count() == 3
        })
        .await;
    // A deleted pool's replicas are moved first.
    let pool = cluster.replicas("pvc-1")[0].labels()[labels::REPLICA_POOL_NAME].clone();
    let host = cluster.sim.get::<CStorPool>("", &pool).unwrap().spec.host_name;
    cluster.sim.edit::<StoragePoolClaim>("", "cstor-pool", |claim| claim.spec.max_pools = Some(3)).unwrap();
    cluster.sim.delete::<CStorPool>("", &pool);
    cluster.until("the pool is gone", |c| c.sim.get::<CStorPool>("", &pool).is_none()).await;
    assert_eq!((cluster.phase("pvc-1").as_str(), cluster.data_plane.voters("pvc-1").len()), ("Healthy", 3));
    let device = cluster.sim.get::<BlockDevice>(NAMESPACE, &format!("sparse-{host}")).unwrap();
    assert_eq!(device.status.unwrap().claim_state, "Released");
    assert_eq!(cluster.data_plane.violations(), Vec::<String>::new());
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn deletions_do_not_wait_for_dead_pools() {
    let mut cluster = Cluster::new(6, 3);
    let operator = cluster.start();
    cluster.claim("cstor-pool", 3);
    cluster.until_pools(3).await;
    cluster.volume("pvc-1", 3);
    cluster.until("the volume is healthy", |c| c.phase("pvc-1") == "Healthy").await;
    let pools: Vec<String> = cluster.pools().iter().map(|pool| pool.name_any()).collect();
    cluster.data_plane.stop(&pools[0]);
    cluster.data_plane.stop(&pools[1]);
    cluster.sim.delete::<CStorVolume>(NAMESPACE, "pvc-1");
    cluster
        .until("the volume is gone", |c| c.sim.list::<CStorVolume>().is_empty() && c.replicas("pvc-1").is_empty())
        .await;
    assert_eq!(cluster.data_plane.replica_count(), 2);
    // With no volumes left, deleting the claim deletes its pools, even the stopped one.
    cluster.data_plane.restart(&pools[0]);
    cluster.until("the restarted pool deletes its replica", |c| c.data_plane.replica_count() == 1).await;
    cluster.sim.delete::<StoragePoolClaim>("", "cstor-pool");
    cluster
        .until("the claim and its pools are deleted", |c| {
            c.pools().is_empty() && c.sim.list::<StoragePoolClaim>().is_empty()
        })
        .await;
    cluster.sim.collect();
    assert!(cluster.sim.list::<Deployment>().is_empty());
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_deleted_in_tree_volume_is_served_until_its_node_has_unmounted_it() {
    let mut cluster = Cluster::new(7, 3);
    let operator = cluster.start();
    cluster.claim("cstor-pool", 3);
    cluster.until_pools(3).await;
    cluster.volume("pvc-1", 3);
    cluster.until("the volume is healthy", |c| c.phase("pvc-1") == "Healthy").await;
    let sim = cluster.sim.clone();
    let mount = |volume: &str| {
        let name = format!("kubernetes.io/iscsi/10.0.0.1:3260:iqn.2016-09.com.openebs.cstor:{volume}:0");
        let set = |node: &mut Node| node.status.as_mut().unwrap().volumes_in_use = Some(vec![name.clone()]);
        assert!(sim.edit("", "node1", set).unwrap());
    };
    mount("pvc-1");
    tokio::time::sleep(Duration::from_secs(1)).await;
    sim.delete::<CStorVolume>(NAMESPACE, "pvc-1");
    tokio::time::sleep(Duration::from_secs(20)).await;
    assert!(sim.get::<Deployment>(NAMESPACE, "pvc-1-target").is_some());
    assert_eq!(cluster.data_plane.replica_count(), 3);

    mount("pvc-10");
    cluster.until("the volume is gone", |c| c.sim.list::<CStorVolume>().is_empty()).await;
    assert_eq!(cluster.data_plane.replica_count(), 0);
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_claim_in_use_is_not_deleted() {
    let mut cluster = Cluster::new(7, 3);
    let operator = cluster.start();
    cluster.claim("cstor-pool", 3);
    cluster.until_pools(3).await;
    cluster.volume("pvc-1", 3);
    cluster.until("the volume is healthy", |c| c.phase("pvc-1") == "Healthy").await;
    cluster.sim.delete::<StoragePoolClaim>("", "cstor-pool");
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!(cluster.pools().len(), 3);
    assert_eq!(cluster.phase("pvc-1"), "Healthy");
    cluster.sim.delete::<CStorVolume>(NAMESPACE, "pvc-1");
    cluster
        .until("the claim and its pools are deleted", |c| {
            c.pools().is_empty() && c.sim.list::<StoragePoolClaim>().is_empty()
        })
        .await;
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_volume_reports_too_few_pools_and_waits_for_more() {
    let mut cluster = Cluster::new(8, 3);
    let operator = cluster.start();
    cluster.claim("cstor-pool", 2);
    cluster.until_pools(2).await;
    cluster.volume("pvc-1", 3);
    tokio::time::sleep(Duration::from_secs(30)).await;
    let status = cluster.sim.get::<CStorVolume>(NAMESPACE, "pvc-1").unwrap().status.unwrap();
    assert_eq!(status.phase, "Init");
    assert!(status.message.contains("not enough pools available"), "{}", status.message);
    cluster.sim.edit::<StoragePoolClaim>("", "cstor-pool", |claim| claim.spec.max_pools = Some(3)).unwrap();
    cluster.until("the volume is healthy", |c| c.phase("pvc-1") == "Healthy").await;
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_volume_whose_target_is_down_is_offline() {
    let mut cluster = Cluster::new(9, 3);
    let operator = cluster.start();
    cluster.claim("cstor-pool", 3);
    cluster.until_pools(3).await;
    cluster.data_plane.stop("pvc-1-target");
    cluster.volume("pvc-1", 3);
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!(cluster.phase("pvc-1"), "Init", "the target is still starting");
    cluster.data_plane.restart("pvc-1-target");
    cluster.until("the volume is healthy", |c| c.phase("pvc-1") == "Healthy").await;
    // A single late response is not reported; an outage is reported within 15 s.
    cluster.data_plane.stop("pvc-1-target");
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert_eq!(cluster.phase("pvc-1"), "Healthy");
    tokio::time::sleep(Duration::from_secs(10)).await;
    assert_eq!(cluster.phase("pvc-1"), "Offline");
    let status = cluster.sim.get::<CStorVolume>(NAMESPACE, "pvc-1").unwrap().status.unwrap();
    assert!(
        status.message.contains("kubectl -n openebs describe replicasets,pods -l openebs.io/persistent-volume=pvc-1"),
        "{}",
        status.message
    );
    cluster.data_plane.restart("pvc-1-target");
    cluster.until("the volume is healthy again", |c| c.phase("pvc-1") == "Healthy").await;
    operator.stop().await;
}
