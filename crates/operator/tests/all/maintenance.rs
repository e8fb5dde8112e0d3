//! Maintenance of pools in use: draining, device replacement, expansion and pod eviction.

use std::time::Duration;

use ballast_api::k8s::claim::StoragePoolClaim;
use ballast_api::k8s::device::BlockDevice;
use ballast_api::k8s::pool::CStorPool;
use ballast_api::k8s::replica::CStorVolumeReplica;
use ballast_api::k8s::volume::{CStorVolume, CStorVolumeStatus};
use ballast_api::k8s::{BlockDeviceClaim, labels};
use ballast_apisim::Fault;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::api::events::v1::Event;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kube::ResourceExt as _;

use crate::support::{Cluster, NAMESPACE, Operator};

/// Starts a cluster with one pool per node and a healthy volume with three replicas.
async fn cluster(seed: u64, nodes: usize) -> (Cluster, Operator) {
    let mut cluster = Cluster::new(seed, nodes);
    let operator = cluster.start();
    cluster.claim("cstor-pool", i32::try_from(nodes).unwrap());
    cluster.until_pools(nodes).await;
    cluster.volume("pvc-1", 3);
    cluster.until("the volume is healthy", |c| c.phase("pvc-1") == "Healthy").await;
    (cluster, operator)
}

/// Names of the pools with replicas of the volume, sorted.
fn pools_of(cluster: &Cluster, volume: &str) -> Vec<String> {
    let replicas = cluster.replicas(volume);
    let mut pools: Vec<String> = replicas.iter().map(|r| r.labels()[labels::REPLICA_POOL_NAME].clone()).collect();
    pools.sort();
    pools
}

fn schedulable(cluster: &Cluster, pool: &str) -> String {
    let status = cluster.sim.get::<CStorPool>("", pool).unwrap().status.unwrap_or_default();
    let condition = status.conditions.into_iter().find(|condition| condition.type_ == "Schedulable");
    condition.map(|condition| condition.reason).unwrap_or_default()
}

/// The `maxUnavailable` of the pools' PodDisruptionBudget.
fn max_unavailable(cluster: &Cluster) -> Option<i32> {
    let budget = cluster.sim.get::<PodDisruptionBudget>(NAMESPACE, "cstor-pool-pools")?;
    match budget.spec?.max_unavailable? {
        IntOrString::Int(count) => Some(count),
        IntOrString::String(text) => panic!("{text}"),
    }
}

#[tokio::test(start_paused = true)]
async fn a_lost_replica_is_rebuilt_in_its_own_pool_when_there_is_no_other() {
    let (cluster, operator) = cluster(1, 3).await;
    let pools = pools_of(&cluster, "pvc-1");
    cluster.data_plane.lose_replicas(&pools[0]);
    cluster.until("the loss is detected", |c| c.phase("pvc-1") != "Healthy").await;
    cluster
        .until("the replica is rebuilt", |c| c.data_plane.replica_count() == 3 && c.phase("pvc-1") == "Healthy")
        .await;
    assert_eq!(pools_of(&cluster, "pvc-1"), pools);
    assert_eq!(cluster.data_plane.violations(), Vec::<String>::new());
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn lag_in_bytes_closes_the_disruption_budget() {
    let (cluster, operator) = cluster(1, 3).await;
    cluster.until("the budget is open", |c| max_unavailable(c) == Some(1)).await;
    cluster.data_plane.set_lagging(&pools_of(&cluster, "pvc-1"));
    cluster.until("the budget is closed", |c| max_unavailable(c) == Some(0) && c.phase("pvc-1") == "Degraded").await;
    cluster.data_plane.set_lagging(&[]);
    cluster.until("the budget is open again", |c| max_unavailable(c) == Some(1)).await;
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_drained_pool_gets_no_replicas_until_it_is_schedulable_again() {
    let (cluster, operator) = cluster(1, 4).await;
    let drained = pools_of(&cluster, "pvc-1")[0].clone();
    cluster.annotate(&drained, labels::DRAIN, Some("true"));
    cluster
        .until("the replica has moved", |c| {
            !pools_of(c, "pvc-1").contains(&drained)
                && c.data_plane.replica_count() == 3
                && c.phase("pvc-1") == "Healthy"
        })
        .await;
    cluster.until("the pool reports Drained", |c| schedulable(c, &drained) == "Drained").await;
    // The pool gets no replicas while it is cordoned, and gets them again afterwards.
    cluster.annotate(&drained, labels::DRAIN, None);
    cluster.annotate(&drained, labels::CORDON, Some("true"));
    cluster.until("the pool reports Cordoned", |c| schedulable(c, &drained) == "Cordoned").await;
    cluster.volume("pvc-2", 3);
    cluster.until("the second volume is healthy", |c| c.phase("pvc-2") == "Healthy").await;
    assert!(!pools_of(&cluster, "pvc-2").contains(&drained));
    cluster.annotate(&drained, labels::CORDON, None);
    cluster.volume("pvc-3", 3);
    cluster.until("the third volume is healthy", |c| c.phase("pvc-3") == "Healthy").await;
    assert!(pools_of(&cluster, "pvc-3").contains(&drained));
    assert_eq!(cluster.data_plane.violations(), Vec::<String>::new());
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn replicas_stay_in_a_drained_pool_while_there_is_no_other() {
    let (cluster, operator) = cluster(2, 3).await;
    let pool = pools_of(&cluster, "pvc-1")[0].clone();
    cluster.annotate(&pool, labels::DRAIN, Some("true"));
    tokio::time::sleep(Duration::from_secs(120)).await;
    assert_eq!((cluster.data_plane.replica_count(), cluster.data_plane.voters("pvc-1").len()), (3, 3));
    assert_eq!(schedulable(&cluster, &pool), "Draining");
    let message = cluster.sim.get::<CStorVolume>(NAMESPACE, "pvc-1").unwrap().status.unwrap().message;
    assert!(message.contains("not enough pools available"), "{message}");
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_new_volume_avoids_a_cordoned_node() {
    let (cluster, operator) = cluster(3, 4).await;
    let pool = &cluster.pools()[0];
    let cordon = |node: &mut Node| node.spec.get_or_insert_default().unschedulable = Some(true);
    cluster.sim.edit::<Node>("", &pool.spec.host_name, cordon).unwrap();
    tokio::time::sleep(Duration::from_secs(1)).await;
    cluster.volume("pvc-2", 3);
    cluster.until("the second volume is healthy", |c| c.phase("pvc-2") == "Healthy").await;
    assert!(!pools_of(&cluster, "pvc-2").contains(&pool.name_any()));
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn pool_pods_are_evicted_one_at_a_time() {
    let (cluster, operator) = cluster(4, 3).await;
    cluster.until("the budget allows one eviction", |c| max_unavailable(c) == Some(1)).await;
    let pool = pools_of(&cluster, "pvc-1")[0].clone();
    cluster.data_plane.stop(&pool);
    cluster.until("the budget allows no eviction", |c| max_unavailable(c) == Some(0)).await;
    cluster.data_plane.restart(&pool);
    cluster.until("the budget allows one eviction again", |c| max_unavailable(c) == Some(1)).await;
    assert_eq!(cluster.phase("pvc-1"), "Healthy");
    // The budget is garbage-collected with the claim.
    cluster.sim.delete::<CStorVolume>(NAMESPACE, "pvc-1");
    cluster.sim.delete::<StoragePoolClaim>("", "cstor-pool");
    cluster
        .until("the claim and its pools are deleted", |c| {
            c.pools().is_empty() && c.sim.list::<StoragePoolClaim>().is_empty()
        })
        .await;
    cluster.sim.collect();
    assert_eq!(max_unavailable(&cluster), None);
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_device_is_replaced_by_editing_the_claim() {
    let (cluster, operator) = cluster(5, 3).await;
    cluster.device("sparse-node1-new", "node1");
    let old = cluster.pools().into_iter().find(|pool| pool.spec.host_name == "node1").unwrap().name_any();
    // There is no fourth node, so the successor on the same node takes the replica.
    cluster.list("cstor-pool", &["sparse-node1-new", "sparse-node2", "sparse-node3"]);
    cluster.until("the old pool is gone", |c| c.sim.get::<CStorPool>("", &old).is_none()).await;
    let pools = cluster.pools();
    assert_eq!(pools.len(), 3);
    let new = pools.iter().find(|pool| pool.spec.host_name == "node1").unwrap();
    assert_eq!(new.spec.group[0].block_device[0].name, "sparse-node1-new");
    assert!(pools_of(&cluster, "pvc-1").contains(&new.name_any()));
    cluster.until("the volume is healthy", |c| c.phase("pvc-1") == "Healthy").await;
    assert_eq!((cluster.data_plane.voters("pvc-1"), cluster.data_plane.replica_count()).1, 3);
    let state = |c: &Cluster| c.sim.get::<BlockDevice>(NAMESPACE, "sparse-node1").unwrap().status.unwrap().claim_state;
    assert_eq!(state(&cluster), "Released");
    assert_eq!(cluster.data_plane.violations(), Vec::<String>::new());
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_mirror_leg_is_replaced_by_editing_the_claim() {
    let mut cluster = Cluster::new(11, 3);
    let operator = cluster.start();
    for number in 1..=3 {
        cluster.device(&format!("sparse-node{number}-b"), &format!("node{number}"));
    }
    cluster.claim_of_type("cstor-pool", 3, "mirrored");
    cluster.until_pools(3).await;
    cluster.volume("pvc-1", 3);
    cluster.until("the volume is healthy", |c| c.phase("pvc-1") == "Healthy").await;
    let of_node_1 = |c: &Cluster| c.pools().into_iter().find(|pool| pool.spec.host_name == "node1").unwrap();
    let pool = of_node_1(&cluster).name_any();
    let group = |c: &Cluster| {
        let groups = of_node_1(c).spec.group;
        assert_eq!(groups.len(), 1);
        groups[0].block_device.iter().map(|device| device.name.clone()).collect::<Vec<_>>()
    };
    assert_eq!(group(&cluster), ["sparse-node1", "sparse-node1-b"]);

    cluster.device("sparse-node1-new", "node1");
    let others = ["sparse-node2", "sparse-node2-b", "sparse-node3", "sparse-node3-b"];
    cluster.list("cstor-pool", &[&["sparse-node1-new", "sparse-node1-b"], &others[..]].concat());
    let state = |c: &Cluster| c.sim.get::<BlockDevice>(NAMESPACE, "sparse-node1").unwrap().status.unwrap().claim_state;
    cluster.until("the old device is released", |c| state(c) == "Released").await;
    // The pool and its replicas are unchanged; only the leg was replaced.
    assert_eq!(group(&cluster), ["sparse-node1-new", "sparse-node1-b"]);
    assert_eq!((of_node_1(&cluster).name_any(), cluster.data_plane.replica_count()), (pool.clone(), 3));
    let (new, other) = ("/var/openebs/sparse/sparse-node1-new.img", "/var/openebs/sparse/sparse-node1-b.img");
    let wanted = format!("--device {new} --device {other} --sides 2 --listen");
    let args = |c: &Cluster| {
        let pod = c.sim.get::<Deployment>(NAMESPACE, &pool).unwrap().spec.template.spec.unwrap();
        pod.containers[0].args.clone().unwrap().join(" ")
    };
    cluster.until("the pool restarts without the old leg", |c| args(c).contains(&wanted)).await;
    assert_eq!(cluster.data_plane.violations(), Vec::<String>::new());
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_replica_has_its_progress_in_its_status_only_during_its_rebuild() {
    let (cluster, operator) = cluster(12, 4).await;
    let has_progress = |c: &Cluster| {
        c.sim.snapshot(&["cstorvolumereplicas"]).iter().any(|replica| replica["status"]["progress"]["percent"].is_u64())
    };
    assert!(!has_progress(&cluster));
    cluster.data_plane.stop(&pools_of(&cluster, "pvc-1")[0]);
    cluster.until("the replacement shows its progress", has_progress).await;
    cluster.until("the volume is healthy again", |c| c.phase("pvc-1") == "Healthy" && !has_progress(c)).await;
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_pool_over_its_threshold_is_reported_as_read_only() {
    let (cluster, operator) = cluster(12, 3).await;
    let pool = cluster.pools()[0].name_any();
    let read_only = |c: &Cluster| c.sim.get::<CStorPool>("", &pool).unwrap().status.unwrap().read_only;
    let events = |c: &Cluster| {
        let of_pool = |event: &Event| event.regarding.as_ref().is_some_and(|on| on.name.as_ref() == Some(&pool));
        let events = c.sim.list::<Event>().into_iter().filter(of_pool).filter_map(|event| event.reason);
        events.filter(|reason| ["ReadOnly", "Writable"].contains(&reason.as_str())).collect::<Vec<_>>()
    };
    assert!(!read_only(&cluster));
    cluster.data_plane.set_read_only(&pool, true);
    cluster.until("the pool reports ReadOnly", |c| read_only(c) && events(c) == ["ReadOnly"]).await;
    let is_refusing = |c: &Cluster| {
        let volume = c.sim.get::<CStorVolume>(NAMESPACE, "pvc-1").unwrap();
        ballast_api::k8s::conditions::is_read_only(&volume.status.unwrap().conditions)
    };
    cluster.until("the volume has the condition ReadOnly", |c| is_refusing(c) == Some(true)).await;
    cluster.data_plane.set_read_only(&pool, false);
    cluster.until("the pool reports Writable", |c| !read_only(c) && events(c).len() == 2).await;
    cluster.until("the volume's condition is cleared", |c| is_refusing(c) == Some(false)).await;
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn editing_the_claim_expands_pools_one_at_a_time() {
    let (cluster, operator) = cluster(6, 3).await;
    let listed: Vec<String> =
        (1..=3).flat_map(|n| [format!("sparse-node{n}"), format!("sparse-node{n}-new")]).collect();
    for number in 1..=3 {
        cluster.device(&format!("sparse-node{number}-new"), &format!("node{number}"));
    }
    cluster.list("cstor-pool", &listed.iter().map(String::as_str).collect::<Vec<_>>());
    let expanded = |c: &Cluster| {
        let capacity = |pool: &CStorPool| pool.status.clone().unwrap_or_default().capacity.total;
        c.pools().iter().filter(|pool| capacity(pool) == "2G").count()
    };
    let mut counts = Vec::new();
    for _ in 0..200 {
        counts.push(expanded(&cluster));
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    counts.dedup();
    // Each expansion restarts its pool, so the pools expand one at a time.
    assert_eq!(counts, [0, 1, 2, 3], "{}", cluster.dump());
    assert_eq!((cluster.pools().len(), cluster.data_plane.replica_count()), (3, 3));
    assert_eq!(cluster.phase("pvc-1"), "Healthy");
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_volume_grows_by_editing_its_object_and_never_shrinks() {
    let (cluster, operator) = cluster(8, 4).await;
    let set = |cluster: &Cluster, capacity: &str| {
        let edit = |volume: &mut CStorVolume| volume.spec.capacity = capacity.to_owned();
        cluster.sim.edit::<CStorVolume>(NAMESPACE, "pvc-1", edit).unwrap();
    };
    let size = |cluster: &Cluster| cluster.sim.get::<CStorVolume>(NAMESPACE, "pvc-1").unwrap().status.unwrap().capacity;
    let before = cluster.data_plane.blocks("pvc-1").0;
    assert!(before > 0);
    set(&cluster, "64Gi");
    let grown = 64 << 18;
    cluster
        .until("the volume is expanded", |c| c.data_plane.blocks("pvc-1") == (grown, grown) && size(c) == "64Gi")
        .await;
    set(&cluster, "1Gi");
    let message = |c: &Cluster| c.sim.get::<CStorVolume>(NAMESPACE, "pvc-1").unwrap().status.unwrap().message;
    cluster.until("the status explains the refusal to shrink", |c| message(c).contains("cannot be shrunk")).await;
    assert_eq!((cluster.data_plane.blocks("pvc-1"), size(&cluster).as_str()), ((grown, grown), "64Gi"));
    // A rebuilt replica gets the group's size, not the spec's.
    let moved = cluster.replicas("pvc-1")[0].name_any();
    cluster.sim.delete::<CStorVolumeReplica>(NAMESPACE, &moved);
    cluster
        .until("the replica has moved", |c| {
            c.sim.get::<CStorVolumeReplica>(NAMESPACE, &moved).is_none() && c.phase("pvc-1") == "Healthy"
        })
        .await;
    assert_eq!(cluster.data_plane.violations(), Vec::<String>::new());
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_upgrade_restarts_pools_one_at_a_time() {
    let (mut cluster, operator) = cluster(8, 3).await;
    operator.stop().await;
    cluster.image = String::from("ballast:2");
    let stopped = pools_of(&cluster, "pvc-1")[0].clone();
    cluster.data_plane.stop(&stopped);
    let operator = cluster.start();
    let upgraded = |c: &Cluster, names: &[String]| {
        let image = |name: &String| {
            let deployment = c.sim.get::<Deployment>(NAMESPACE, name).unwrap();
            deployment.spec.template.spec.unwrap().containers[0].image.clone().unwrap()
        };
        names.iter().filter(|name| image(name) == "ballast:2").count()
    };
    // While one pool is down, no other is restarted. The stopped pool is updated immediately.
    let others: Vec<String> = pools_of(&cluster, "pvc-1").into_iter().filter(|name| *name != stopped).collect();
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!((upgraded(&cluster, std::slice::from_ref(&stopped)), upgraded(&cluster, &others)), (1, 0));
    cluster.data_plane.restart(&stopped);
    cluster.until("the next pool is restarted", |c| upgraded(c, &others) == 1).await;
    tokio::time::sleep(Duration::from_secs(10)).await;
    assert_eq!(upgraded(&cluster, &others), 1, "the next restart waits for the restart interval");
    cluster.until("all pools are restarted", |c| upgraded(c, &others) == 2).await;
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn editing_a_pools_host_name_moves_its_pod() {
    let (cluster, operator) = cluster(9, 3).await;
    let pool = cluster.pools()[0].name_any();
    cluster.data_plane.stop(&pool);
    cluster.sim.edit::<CStorPool>("", &pool, |pool| pool.spec.host_name = String::from("node9")).unwrap();
    let is_on_new_node = |c: &Cluster| {
        let pod = c.sim.get::<Deployment>(NAMESPACE, &pool).and_then(|deployment| deployment.spec.template.spec);
        format!("{:?}", pod.unwrap().affinity).contains("node9")
    };
    cluster.until("the pod's affinity names the new node", is_on_new_node).await;
    cluster.data_plane.restart(&pool);
    cluster.until("the volume is healthy", |c| c.phase("pvc-1") == "Healthy").await;
    assert_eq!(cluster.sim.get::<CStorPool>("", &pool).unwrap().spec.host_name, "node9");
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_orphaned_replica_is_reported_and_kept() {
    let (mut cluster, operator) = cluster(7, 3).await;
    operator.stop().await;
    // Simulates the restore of an old etcd backup.
    let strip = |volume: &mut CStorVolume| volume.metadata.finalizers = None;
    cluster.sim.edit::<CStorVolume>(NAMESPACE, "pvc-1", strip).unwrap();
    let id = cluster.sim.get::<CStorVolume>(NAMESPACE, "pvc-1").unwrap().uid().unwrap();
    cluster.sim.delete::<CStorVolume>(NAMESPACE, "pvc-1");
    let operator = cluster.start();
    let reporting_pools = |c: &Cluster| {
        let orphaned = |pool: &CStorPool| {
            let status = pool.status.clone().unwrap_or_default();
            status.conditions.iter().any(|condition| condition.reason == "NoVolume" && condition.message.contains(&id))
        };
        c.pools().iter().filter(|pool| orphaned(pool)).count()
    };
    cluster.until("all pools report the orphan", |c| reporting_pools(c) == 3).await;
    tokio::time::sleep(Duration::from_secs(600)).await;
    assert_eq!(cluster.data_plane.replica_count(), 3);
    // A blank volume with the same name would look like the same disk, and would be formatted.
    cluster.volume("pvc-1", 3);
    let volume = |c: &Cluster| c.sim.get::<CStorVolume>(NAMESPACE, "pvc-1").unwrap().status.unwrap_or_default();
    cluster.until("the new volume is refused", |c| volume(c).message.contains("another volume with this name")).await;
    // Deleting a pool must not wipe the orphaned data either.
    let terminating = cluster.pools()[1].name_any();
    cluster.sim.delete::<CStorPool>("", &terminating);
    tokio::time::sleep(Duration::from_secs(600)).await;
    assert!(cluster.sim.get::<CStorPool>("", &terminating).is_some() && !volume(&cluster).formed);
    assert_eq!(cluster.data_plane.replica_count(), 3);
    assert!(cluster.replicas("pvc-1").is_empty(), "the pool controller must finalize ownerless replicas");
    let pool = cluster.pools()[0].name_any();
    cluster.annotate(&pool, &format!("{}{id}", labels::PENDING_DELETION), Some("true"));
    cluster
        .until("the annotated pool deletes its replica", |c| {
            c.data_plane.replica_count() == 2 && reporting_pools(c) == 2
        })
        .await;
    cluster.annotate(&terminating, &format!("{}{id}", labels::PENDING_DELETION), Some("true"));
    cluster.until("the pool is deleted", |c| c.sim.get::<CStorPool>("", &terminating).is_none()).await;
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn unresponsive_pools_are_not_wiped_when_stale_objects_show_them_empty() {
    let (mut cluster, operator) = cluster(13, 3).await;
    operator.stop().await;
    let pools: Vec<String> = cluster.pools().iter().map(|pool| pool.name_any()).collect();
    for pool in &pools {
        cluster.data_plane.stop(pool);
        cluster.sim.edit::<CStorPool>("", pool, |pool| pool.status.as_mut().unwrap().replicas = 0).unwrap();
    }
    for replica in cluster.replicas("pvc-1") {
        let strip = |replica: &mut CStorVolumeReplica| replica.metadata.finalizers = None;
        cluster.sim.edit::<CStorVolumeReplica>(NAMESPACE, &replica.name_any(), strip).unwrap();
        cluster.sim.delete::<CStorVolumeReplica>(NAMESPACE, &replica.name_any());
    }
    let strip = |volume: &mut CStorVolume| volume.metadata.finalizers = None;
    cluster.sim.edit::<CStorVolume>(NAMESPACE, "pvc-1", strip).unwrap();
    cluster.sim.delete::<CStorVolume>(NAMESPACE, "pvc-1");
    cluster.sim.delete::<StoragePoolClaim>("", "cstor-pool");
    let operator = cluster.start();
    tokio::time::sleep(Duration::from_secs(120)).await;
    let released = |c: &Cluster| {
        let state = |device: BlockDevice| device.status.unwrap_or_default().claim_state;
        c.sim.list::<BlockDevice>().into_iter().map(state).filter(|state| state == "Released").count()
    };
    assert_eq!((cluster.pools().len(), released(&cluster)), (3, 0));
    // The pools are also kept once they respond. A permanently lost pool is deleted only by force.
    cluster.data_plane.restart(&pools[0]);
    cluster.data_plane.restart(&pools[1]);
    cluster.annotate(&pools[2], labels::FORCE_DELETE, Some("true"));
    cluster.until("the forced pool is deleted", |c| c.sim.get::<CStorPool>("", &pools[2]).is_none()).await;
    tokio::time::sleep(Duration::from_secs(120)).await;
    assert_eq!((cluster.pools().len(), released(&cluster)), (2, 1));
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn stale_objects_cause_no_id_reuse_and_no_second_group() {
    let (mut cluster, operator) = cluster(14, 6).await;
    // Replica 4 replaces one of the first three.
    let moved = cluster.replicas("pvc-1")[0].name_any();
    cluster.sim.delete::<CStorVolumeReplica>(NAMESPACE, &moved);
    let healthy = |c: &Cluster| c.phase("pvc-1") == "Healthy" && c.replicas("pvc-1").len() == 3;
    cluster
        .until("the replica has moved", |c| c.sim.get::<CStorVolumeReplica>(NAMESPACE, &moved).is_none() && healthy(c))
        .await;
    operator.stop().await;
    let sim = cluster.sim.clone();
    let edit = |edit: &dyn Fn(&mut CStorVolume)| sim.edit::<CStorVolume>(NAMESPACE, "pvc-1", edit).unwrap();
    // The status is rolled back to three ids; the next replica must still get an unused id.
    edit(&|volume| volume.status.as_mut().unwrap().last_replica_id = 3);
    let operator = cluster.start();
    let moved = cluster.replicas("pvc-1")[0].name_any();
    cluster.sim.delete::<CStorVolumeReplica>(NAMESPACE, &moved);
    cluster
        .until("the second replica has moved", |c| {
            c.sim.get::<CStorVolumeReplica>(NAMESPACE, &moved).is_none() && healthy(c)
        })
        .await;
    assert!(cluster.data_plane.voters("pvc-1").contains(&5), "{:?}", cluster.data_plane.voters("pvc-1"));
    operator.stop().await;
    // The status is rolled back to before the volume's creation.
    let voters = cluster.data_plane.voters("pvc-1");
    edit(&|volume| volume.status = Some(CStorVolumeStatus::default()));
    for replica in cluster.replicas("pvc-1") {
        let strip = |replica: &mut CStorVolumeReplica| replica.metadata.finalizers = None;
        cluster.sim.edit::<CStorVolumeReplica>(NAMESPACE, &replica.name_any(), strip).unwrap();
        cluster.sim.delete::<CStorVolumeReplica>(NAMESPACE, &replica.name_any());
    }
    let operator = cluster.start();
    let message =
        |c: &Cluster| c.sim.get::<CStorVolume>(NAMESPACE, "pvc-1").unwrap().status.unwrap_or_default().message;
    cluster.until("the status reports the existing data", |c| message(c).contains("holds data of this volume")).await;
    tokio::time::sleep(Duration::from_secs(120)).await;
    assert_eq!((cluster.data_plane.voters("pvc-1"), cluster.data_plane.replica_count()), (voters, 3));
    assert_eq!(cluster.data_plane.violations(), Vec::<String>::new());
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_volume_with_invalid_settings_is_still_repaired() {
    let (cluster, operator) = cluster(15, 4).await;
    let config = "[{name: StoragePoolClaim, value: cstor-pool}, {name: TargetReplicas, value: 3}]";
    let edit = |volume: &mut CStorVolume| {
        volume.annotations_mut().insert(labels::CONFIG.to_owned(), config.to_owned());
    };
    cluster.sim.edit::<CStorVolume>(NAMESPACE, "pvc-1", edit).unwrap();
    let message = |c: &Cluster| c.sim.get::<CStorVolume>(NAMESPACE, "pvc-1").unwrap().status.unwrap().message;
    cluster.until("the status names the invalid setting", |c| message(c).contains("TargetReplicas")).await;
    assert_eq!(cluster.phase("pvc-1"), "Healthy");
    let lost = pools_of(&cluster, "pvc-1")[0].clone();
    cluster.data_plane.stop(&lost);
    cluster.until("the volume is degraded", |c| c.phase("pvc-1") == "Degraded").await;
    cluster
        .until("the volume is healthy", |c| c.phase("pvc-1") == "Healthy" && !pools_of(c, "pvc-1").contains(&lost))
        .await;
    assert_eq!(cluster.data_plane.violations(), Vec::<String>::new());
    operator.stop().await;
}

/// Real causes of such a rejection include a quota, an admission policy and an invalid toleration.
#[tokio::test(start_paused = true)]
async fn a_volume_whose_target_objects_are_rejected_is_still_repaired() {
    let mut cluster = Cluster::new(19, 4);
    cluster.sim.fault(Fault::every(1).status(422).kind("deployments").named("pvc-1-target").writes());
    let operator = cluster.start();
    cluster.claim("cstor-pool", 4);
    cluster.until_pools(4).await;
    cluster.volume("pvc-1", 3);
    cluster.until("the volume has three voters", |c| c.data_plane.voters("pvc-1").len() == 3).await;
    let message = |c: &Cluster| c.sim.get::<CStorVolume>(NAMESPACE, "pvc-1").unwrap().status.unwrap().message;
    cluster.until("the status reports the rejection", |c| message(c).contains("the API server rejected")).await;
    let lost = pools_of(&cluster, "pvc-1")[0].clone();
    cluster.data_plane.stop(&lost);
    cluster.sim.fault(Fault::every(1).status(403).kind("configmaps").named("pvc-1-target").writes());
    cluster.until("another pool has the replica", |c| !pools_of(c, "pvc-1").contains(&lost)).await;
    cluster.sim.clear_faults();
    cluster.until("the volume is healthy", |c| c.phase("pvc-1") == "Healthy").await;
    assert_eq!(cluster.data_plane.violations(), Vec::<String>::new());
    operator.stop().await;
}

/// Such a volume never becomes healthy, and must not block node drains.
#[tokio::test(start_paused = true)]
async fn a_volume_that_cannot_be_created_does_not_block_evictions() {
    let (cluster, operator) = cluster(20, 3).await;
    cluster.volume("pvc-2", 5);
    cluster.until("the budget allows one eviction", |c| max_unavailable(c) == Some(1)).await;
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!((cluster.phase("pvc-2") == "Healthy", max_unavailable(&cluster)), (false, Some(1)));
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_deleted_claim_of_a_device_in_use_is_recreated() {
    let (cluster, operator) = cluster(16, 3).await;
    let claim = |c: &Cluster| c.sim.get::<BlockDeviceClaim>(NAMESPACE, "bdc-sparse-node1");
    let old = claim(&cluster).unwrap().uid();
    cluster.sim.delete::<BlockDeviceClaim>(NAMESPACE, "bdc-sparse-node1");
    let bound = |c: &Cluster| {
        let device = c.sim.get::<BlockDevice>(NAMESPACE, "sparse-node1").unwrap();
        let reference = device.spec.claim_ref.map(|reference| reference.uid);
        claim(c).is_some_and(|claim| claim.uid() != old && claim.uid() == reference)
    };
    cluster.until("a new claim is bound to the device", bound).await;
    cluster.until_pools(3).await;
    assert_eq!((cluster.phase("pvc-1").as_str(), cluster.data_plane.replica_count()), ("Healthy", 3));
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_restarted_operator_restarts_no_pool_until_it_observes_healthy_volumes() {
    let (mut cluster, operator) = cluster(17, 3).await;
    operator.stop().await;
    cluster.image = String::from("ballast:2");
    // Avoid the leader, which is the replica with the lowest id.
    let last = cluster.replicas("pvc-1").into_iter().max_by_key(|replica| replica.spec.replicaid.clone()).unwrap();
    let behind = last.labels()[labels::REPLICA_POOL_NAME].clone();
    cluster.data_plane.set_behind(&behind, true);
    let operator = cluster.start();
    let upgraded = |c: &Cluster| {
        let image = |pool: &CStorPool| {
            let deployment = c.sim.get::<Deployment>(NAMESPACE, &pool.name_any()).unwrap();
            deployment.spec.template.spec.unwrap().containers[0].image.clone().unwrap()
        };
        c.pools().iter().filter(|pool| image(pool) == "ballast:2").count()
    };
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!(upgraded(&cluster), 0);
    cluster.data_plane.set_behind(&behind, false);
    cluster.until("all pools are restarted", |c| upgraded(c) == 3).await;
    operator.stop().await;
}
