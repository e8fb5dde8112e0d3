//! What administrators do to pools that are in use: drain, replace devices, extend, evict pods.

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

/// Pools on so many nodes, and a healthy volume with three replicas.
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

/// How many pool pods may be evicted.
fn may_go(cluster: &Cluster) -> Option<i32> {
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
    cluster.world.lose_replicas(&pools[0]);
    cluster.until("the loss is noticed", |c| c.phase("pvc-1") != "Healthy").await;
    cluster.until("it is rebuilt", |c| c.world.replica_count() == 3 && c.phase("pvc-1") == "Healthy").await;
    assert_eq!(pools_of(&cluster, "pvc-1"), pools);
    assert_eq!(cluster.world.violations(), Vec::<String>::new());
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn lag_in_bytes_closes_the_disruption_budget() {
    let (cluster, operator) = cluster(1, 3).await;
    cluster.until("the budget is open", |c| may_go(c) == Some(1)).await;
    cluster.world.set_lagging(&pools_of(&cluster, "pvc-1"));
    cluster.until("the budget is closed", |c| may_go(c) == Some(0) && c.phase("pvc-1") == "Degraded").await;
    cluster.world.set_lagging(&[]);
    cluster.until("the budget is open again", |c| may_go(c) == Some(1)).await;
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_pool_is_drained_and_taken_back() {
    let (cluster, operator) = cluster(1, 4).await;
    let drained = pools_of(&cluster, "pvc-1")[0].clone();
    cluster.annotate(&drained, labels::DRAIN, Some("true"));
    cluster
        .until("its replica has moved", |c| {
            !pools_of(c, "pvc-1").contains(&drained) && c.world.replica_count() == 3 && c.phase("pvc-1") == "Healthy"
        })
        .await;
    cluster.until("the pool says so", |c| schedulable(c, &drained) == "Drained").await;
    // It gets nothing while it is closed, and something when it is open again.
    cluster.annotate(&drained, labels::DRAIN, None);
    cluster.annotate(&drained, labels::CORDON, Some("true"));
    cluster.until("it says that it is cordoned", |c| schedulable(c, &drained) == "Cordoned").await;
    cluster.volume("pvc-2", 3);
    cluster.until("the second volume is healthy", |c| c.phase("pvc-2") == "Healthy").await;
    assert!(!pools_of(&cluster, "pvc-2").contains(&drained));
    cluster.annotate(&drained, labels::CORDON, None);
    cluster.volume("pvc-3", 3);
    cluster.until("the third volume is healthy", |c| c.phase("pvc-3") == "Healthy").await;
    assert!(pools_of(&cluster, "pvc-3").contains(&drained));
    assert_eq!(cluster.world.violations(), Vec::<String>::new());
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn replicas_stay_in_a_drained_pool_while_there_is_no_other() {
    let (cluster, operator) = cluster(2, 3).await;
    let pool = pools_of(&cluster, "pvc-1")[0].clone();
    cluster.annotate(&pool, labels::DRAIN, Some("true"));
    tokio::time::sleep(Duration::from_secs(120)).await;
    assert_eq!((cluster.world.replica_count(), cluster.world.voters("pvc-1").len()), (3, 3));
    assert_eq!(schedulable(&cluster, &pool), "Draining");
    let message = cluster.sim.get::<CStorVolume>(NAMESPACE, "pvc-1").unwrap().status.unwrap().message;
    assert!(message.contains("not enough pools available"), "{message}");
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_new_volume_keeps_away_from_a_cordoned_node() {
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
    cluster.until("one may go", |c| may_go(c) == Some(1)).await;
    let pool = pools_of(&cluster, "pvc-1")[0].clone();
    cluster.world.stop(&pool);
    cluster.until("no other may go", |c| may_go(c) == Some(0)).await;
    cluster.world.restart(&pool);
    cluster.until("one may go again", |c| may_go(c) == Some(1)).await;
    assert_eq!(cluster.phase("pvc-1"), "Healthy");
    // The budget goes with the claim.
    cluster.sim.delete::<CStorVolume>(NAMESPACE, "pvc-1");
    cluster.sim.delete::<StoragePoolClaim>("", "cstor-pool");
    cluster.until("all is gone", |c| c.pools().is_empty() && c.sim.list::<StoragePoolClaim>().is_empty()).await;
    cluster.sim.collect();
    assert_eq!(may_go(&cluster), None);
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_device_is_replaced_by_editing_the_claim() {
    let (cluster, operator) = cluster(5, 3).await;
    cluster.device("sparse-node1-new", "node1");
    let old = cluster.pools().into_iter().find(|pool| pool.spec.host_name == "node1").unwrap().name_any();
    // No fourth node is there: the successor on the same node takes the replica.
    cluster.list("cstor-pool", &["sparse-node1-new", "sparse-node2", "sparse-node3"]);
    cluster.until("the old pool is gone", |c| c.sim.get::<CStorPool>("", &old).is_none()).await;
    let pools = cluster.pools();
    assert_eq!(pools.len(), 3);
    let new = pools.iter().find(|pool| pool.spec.host_name == "node1").unwrap();
    assert_eq!(new.spec.group[0].block_device[0].name, "sparse-node1-new");
    assert!(pools_of(&cluster, "pvc-1").contains(&new.name_any()));
    cluster.until("the volume is healthy", |c| c.phase("pvc-1") == "Healthy").await;
    assert_eq!((cluster.world.voters("pvc-1"), cluster.world.replica_count()).1, 3);
    let state = |c: &Cluster| c.sim.get::<BlockDevice>(NAMESPACE, "sparse-node1").unwrap().status.unwrap().claim_state;
    assert_eq!(state(&cluster), "Released");
    assert_eq!(cluster.world.violations(), Vec::<String>::new());
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_side_of_a_mirror_is_replaced_by_editing_the_claim() {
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
    cluster.until("the old device is given back", |c| state(c) == "Released").await;
    // The same pool, with its replicas, and the new device in the place of the old one.
    assert_eq!(group(&cluster), ["sparse-node1-new", "sparse-node1-b"]);
    assert_eq!((of_node_1(&cluster).name_any(), cluster.world.replica_count()), (pool.clone(), 3));
    let (new, other) = ("/var/openebs/sparse/sparse-node1-new.img", "/var/openebs/sparse/sparse-node1-b.img");
    let wanted = format!("--device {new} --device {other} --sides 2 --listen");
    let args = |c: &Cluster| {
        let pod = c.sim.get::<Deployment>(NAMESPACE, &pool).unwrap().spec.template.spec.unwrap();
        pod.containers[0].args.clone().unwrap().join(" ")
    };
    cluster.until("its process is started without the old one", |c| args(c).contains(&wanted)).await;
    assert_eq!(cluster.world.violations(), Vec::<String>::new());
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_replica_has_its_progress_in_its_status_only_during_its_rebuild() {
    let (cluster, operator) = cluster(12, 4).await;
    let has_progress = |c: &Cluster| {
        c.sim.snapshot(&["cstorvolumereplicas"]).iter().any(|replica| replica["status"]["progress"]["percent"].is_u64())
    };
    assert!(!has_progress(&cluster));
    cluster.world.stop(&pools_of(&cluster, "pvc-1")[0]);
    cluster.until("the replacement shows its progress", has_progress).await;
    cluster.until("the volume is healthy again", |c| c.phase("pvc-1") == "Healthy" && !has_progress(c)).await;
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_pool_over_its_threshold_is_told() {
    let (cluster, operator) = cluster(12, 3).await;
    let pool = cluster.pools()[0].name_any();
    let read_only = |c: &Cluster| c.sim.get::<CStorPool>("", &pool).unwrap().status.unwrap().read_only;
    let events = |c: &Cluster| {
        let of_pool = |event: &Event| event.regarding.as_ref().is_some_and(|on| on.name.as_ref() == Some(&pool));
        let events = c.sim.list::<Event>().into_iter().filter(of_pool).filter_map(|event| event.reason);
        events.filter(|reason| ["ReadOnly", "Writable"].contains(&reason.as_str())).collect::<Vec<_>>()
    };
    assert!(!read_only(&cluster));
    cluster.world.set_read_only(&pool, true);
    cluster.until("it says that it is full", |c| read_only(c) && events(c) == ["ReadOnly"]).await;
    let is_refusing = |c: &Cluster| {
        let volume = c.sim.get::<CStorVolume>(NAMESPACE, "pvc-1").unwrap();
        ballast_api::k8s::conditions::is_read_only(&volume.status.unwrap().conditions)
    };
    cluster.until("the volume has the condition ReadOnly", |c| is_refusing(c) == Some(true)).await;
    cluster.world.set_read_only(&pool, false);
    cluster.until("it says that there is room", |c| !read_only(c) && events(c).len() == 2).await;
    cluster.until("the volume's condition is cleared", |c| is_refusing(c) == Some(false)).await;
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn pools_are_extended_by_editing_the_claim_one_after_the_other() {
    let (cluster, operator) = cluster(6, 3).await;
    let listed: Vec<String> =
        (1..=3).flat_map(|n| [format!("sparse-node{n}"), format!("sparse-node{n}-new")]).collect();
    for number in 1..=3 {
        cluster.device(&format!("sparse-node{number}-new"), &format!("node{number}"));
    }
    cluster.list("cstor-pool", &listed.iter().map(String::as_str).collect::<Vec<_>>());
    let larger = |c: &Cluster| {
        let capacity = |pool: &CStorPool| pool.status.clone().unwrap_or_default().capacity.total;
        c.pools().iter().filter(|pool| capacity(pool) == "2G").count()
    };
    let mut seen = Vec::new();
    for _ in 0..200 {
        seen.push(larger(&cluster));
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    seen.dedup();
    // Each of them restarts for it, so never two at a time.
    assert_eq!(seen, [0, 1, 2, 3], "{}", cluster.dump());
    assert_eq!((cluster.pools().len(), cluster.world.replica_count()), (3, 3));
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
    let before = cluster.world.blocks("pvc-1").0;
    assert!(before > 0);
    set(&cluster, "64Gi");
    let grown = 64 << 18;
    cluster.until("it has grown", |c| c.world.blocks("pvc-1") == (grown, grown) && size(c) == "64Gi").await;
    set(&cluster, "1Gi");
    let message = |c: &Cluster| c.sim.get::<CStorVolume>(NAMESPACE, "pvc-1").unwrap().status.unwrap().message;
    cluster.until("it says why it does not shrink", |c| message(c).contains("cannot be shrunk")).await;
    assert_eq!((cluster.world.blocks("pvc-1"), size(&cluster).as_str()), ((grown, grown), "64Gi"));
    // A replica that is made anew has the group's size, not the object's.
    let moved = cluster.replicas("pvc-1")[0].name_any();
    cluster.sim.delete::<CStorVolumeReplica>(NAMESPACE, &moved);
    cluster
        .until("it has moved", |c| {
            c.sim.get::<CStorVolumeReplica>(NAMESPACE, &moved).is_none() && c.phase("pvc-1") == "Healthy"
        })
        .await;
    assert_eq!(cluster.world.violations(), Vec::<String>::new());
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_upgrade_restarts_one_pool_after_the_other() {
    let (mut cluster, operator) = cluster(8, 3).await;
    operator.stop().await;
    cluster.image = String::from("ballast:2");
    let away = pools_of(&cluster, "pvc-1")[0].clone();
    cluster.world.stop(&away);
    let operator = cluster.start();
    let new = |c: &Cluster, names: &[String]| {
        let image = |name: &String| {
            let deployment = c.sim.get::<Deployment>(NAMESPACE, name).unwrap();
            deployment.spec.template.spec.unwrap().containers[0].image.clone().unwrap()
        };
        names.iter().filter(|name| image(name) == "ballast:2").count()
    };
    // While one is away no other is restarted; the one that does not run anyway is changed at once.
    let others: Vec<String> = pools_of(&cluster, "pvc-1").into_iter().filter(|name| *name != away).collect();
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!((new(&cluster, std::slice::from_ref(&away)), new(&cluster, &others)), (1, 0));
    cluster.world.restart(&away);
    cluster.until("the next one is restarted", |c| new(c, &others) == 1).await;
    tokio::time::sleep(Duration::from_secs(10)).await;
    assert_eq!(new(&cluster, &others), 1, "the trouble of a restart shows first");
    cluster.until("all are", |c| new(c, &others) == 2).await;
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_pool_goes_where_its_disks_are() {
    let (cluster, operator) = cluster(9, 3).await;
    let pool = cluster.pools()[0].name_any();
    cluster.world.stop(&pool);
    cluster.sim.edit::<CStorPool>("", &pool, |pool| pool.spec.host_name = String::from("node9")).unwrap();
    let runs_there = |c: &Cluster| {
        let pod = c.sim.get::<Deployment>(NAMESPACE, &pool).and_then(|deployment| deployment.spec.template.spec);
        format!("{:?}", pod.unwrap().affinity).contains("node9")
    };
    cluster.until("its pod is for the other node", runs_there).await;
    cluster.world.restart(&pool);
    cluster.until("the volume is healthy", |c| c.phase("pvc-1") == "Healthy").await;
    assert_eq!(cluster.sim.get::<CStorPool>("", &pool).unwrap().spec.host_name, "node9");
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_replica_whose_volume_is_lost_is_told_and_kept() {
    let (mut cluster, operator) = cluster(7, 3).await;
    operator.stop().await;
    // As after the restoration of an old state of the API server.
    let strip = |volume: &mut CStorVolume| volume.metadata.finalizers = None;
    cluster.sim.edit::<CStorVolume>(NAMESPACE, "pvc-1", strip).unwrap();
    let id = cluster.sim.get::<CStorVolume>(NAMESPACE, "pvc-1").unwrap().uid().unwrap();
    cluster.sim.delete::<CStorVolume>(NAMESPACE, "pvc-1");
    let operator = cluster.start();
    let told = |c: &Cluster| {
        let orphaned = |pool: &CStorPool| {
            let status = pool.status.clone().unwrap_or_default();
            status.conditions.iter().any(|condition| condition.reason == "NoVolume" && condition.message.contains(&id))
        };
        c.pools().iter().filter(|pool| orphaned(pool)).count()
    };
    cluster.until("all pools tell", |c| told(c) == 3).await;
    tokio::time::sleep(Duration::from_secs(600)).await;
    assert_eq!(cluster.world.replica_count(), 3);
    // A blank volume under its name would look like the same disk, and be formatted.
    cluster.volume("pvc-1", 3);
    let volume = |c: &Cluster| c.sim.get::<CStorVolume>(NAMESPACE, "pvc-1").unwrap().status.unwrap_or_default();
    cluster.until("it is refused", |c| volume(c).message.contains("another volume with this name")).await;
    // Nor is the data wiped with its pool.
    let going = cluster.pools()[1].name_any();
    cluster.sim.delete::<CStorPool>("", &going);
    tokio::time::sleep(Duration::from_secs(600)).await;
    assert!(cluster.sim.get::<CStorPool>("", &going).is_some() && !volume(&cluster).formed);
    assert_eq!(cluster.world.replica_count(), 3);
    assert!(cluster.replicas("pvc-1").is_empty(), "nobody else would let their objects go");
    let pool = cluster.pools()[0].name_any();
    cluster.annotate(&pool, &format!("{}{id}", labels::PENDING_DELETION), Some("true"));
    cluster.until("the data is deleted as asked for", |c| c.world.replica_count() == 2 && told(c) == 2).await;
    cluster.annotate(&going, &format!("{}{id}", labels::PENDING_DELETION), Some("true"));
    cluster.until("the pool goes", |c| c.sim.get::<CStorPool>("", &going).is_none()).await;
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn silent_pools_are_not_wiped_because_old_objects_say_that_they_are_empty() {
    let (mut cluster, operator) = cluster(13, 3).await;
    operator.stop().await;
    let pools: Vec<String> = cluster.pools().iter().map(|pool| pool.name_any()).collect();
    for pool in &pools {
        cluster.world.stop(pool);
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
    // Nor when they answer; and the one that is lost for good goes when somebody says so.
    cluster.world.restart(&pools[0]);
    cluster.world.restart(&pools[1]);
    cluster.annotate(&pools[2], labels::FORCE_DELETE, Some("true"));
    cluster.until("that one goes", |c| c.sim.get::<CStorPool>("", &pools[2]).is_none()).await;
    tokio::time::sleep(Duration::from_secs(120)).await;
    assert_eq!((cluster.pools().len(), released(&cluster)), (2, 1));
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn objects_of_a_time_before_the_data_make_no_second_group() {
    let (mut cluster, operator) = cluster(14, 6).await;
    // Replica 4 comes for one of the first three.
    let moved = cluster.replicas("pvc-1")[0].name_any();
    cluster.sim.delete::<CStorVolumeReplica>(NAMESPACE, &moved);
    let healthy = |c: &Cluster| c.phase("pvc-1") == "Healthy" && c.replicas("pvc-1").len() == 3;
    cluster.until("it has moved", |c| c.sim.get::<CStorVolumeReplica>(NAMESPACE, &moved).is_none() && healthy(c)).await;
    operator.stop().await;
    let sim = cluster.sim.clone();
    let edit = |edit: &dyn Fn(&mut CStorVolume)| sim.edit::<CStorVolume>(NAMESPACE, "pvc-1", edit).unwrap();
    // An object that knows of three: the next one gets no number that was given.
    edit(&|volume| volume.status.as_mut().unwrap().last_replica_id = 3);
    let operator = cluster.start();
    let moved = cluster.replicas("pvc-1")[0].name_any();
    cluster.sim.delete::<CStorVolumeReplica>(NAMESPACE, &moved);
    cluster
        .until("the next one has moved", |c| c.sim.get::<CStorVolumeReplica>(NAMESPACE, &moved).is_none() && healthy(c))
        .await;
    assert!(cluster.world.voters("pvc-1").contains(&5), "{:?}", cluster.world.voters("pvc-1"));
    operator.stop().await;
    // One that knows of none.
    let voters = cluster.world.voters("pvc-1");
    edit(&|volume| volume.status = Some(CStorVolumeStatus::default()));
    for replica in cluster.replicas("pvc-1") {
        let strip = |replica: &mut CStorVolumeReplica| replica.metadata.finalizers = None;
        cluster.sim.edit::<CStorVolumeReplica>(NAMESPACE, &replica.name_any(), strip).unwrap();
        cluster.sim.delete::<CStorVolumeReplica>(NAMESPACE, &replica.name_any());
    }
    let operator = cluster.start();
    let message =
        |c: &Cluster| c.sim.get::<CStorVolume>(NAMESPACE, "pvc-1").unwrap().status.unwrap_or_default().message;
    cluster.until("it says why", |c| message(c).contains("holds data of this volume")).await;
    tokio::time::sleep(Duration::from_secs(120)).await;
    assert_eq!((cluster.world.voters("pvc-1"), cluster.world.replica_count()), (voters, 3));
    assert_eq!(cluster.world.violations(), Vec::<String>::new());
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_volume_with_wrong_settings_is_repaired_all_the_same() {
    let (cluster, operator) = cluster(15, 4).await;
    let config = "[{name: StoragePoolClaim, value: cstor-pool}, {name: TargetReplicas, value: 3}]";
    let edit = |volume: &mut CStorVolume| {
        volume.annotations_mut().insert(labels::CONFIG.to_owned(), config.to_owned());
    };
    cluster.sim.edit::<CStorVolume>(NAMESPACE, "pvc-1", edit).unwrap();
    let message = |c: &Cluster| c.sim.get::<CStorVolume>(NAMESPACE, "pvc-1").unwrap().status.unwrap().message;
    cluster.until("it says what is wrong", |c| message(c).contains("TargetReplicas")).await;
    assert_eq!(cluster.phase("pvc-1"), "Healthy");
    let lost = pools_of(&cluster, "pvc-1")[0].clone();
    cluster.world.stop(&lost);
    cluster.until("it notices", |c| c.phase("pvc-1") == "Degraded").await;
    cluster.until("it is healthy", |c| c.phase("pvc-1") == "Healthy" && !pools_of(c, "pvc-1").contains(&lost)).await;
    assert_eq!(cluster.world.violations(), Vec::<String>::new());
    operator.stop().await;
}

/// A quota, a policy, a toleration that is none.
#[tokio::test(start_paused = true)]
async fn a_volume_whose_target_is_refused_is_repaired_all_the_same() {
    let mut cluster = Cluster::new(19, 4);
    cluster.sim.fault(Fault::every(1).status(422).kind("deployments").named("pvc-1-target").writes());
    let operator = cluster.start();
    cluster.claim("cstor-pool", 4);
    cluster.until_pools(4).await;
    cluster.volume("pvc-1", 3);
    cluster.until("it has its replicas", |c| c.world.voters("pvc-1").len() == 3).await;
    let message = |c: &Cluster| c.sim.get::<CStorVolume>(NAMESPACE, "pvc-1").unwrap().status.unwrap().message;
    cluster.until("it says what is wrong", |c| message(c).contains("the API server rejected")).await;
    let lost = pools_of(&cluster, "pvc-1")[0].clone();
    cluster.world.stop(&lost);
    cluster.sim.fault(Fault::every(1).status(403).kind("configmaps").named("pvc-1-target").writes());
    cluster.until("another pool has the replica", |c| !pools_of(c, "pvc-1").contains(&lost)).await;
    cluster.sim.clear_faults();
    cluster.until("it is healthy", |c| c.phase("pvc-1") == "Healthy").await;
    assert_eq!(cluster.world.violations(), Vec::<String>::new());
    operator.stop().await;
}

/// It never becomes healthy, and must not keep nodes from being drained.
#[tokio::test(start_paused = true)]
async fn a_volume_that_cannot_be_made_closes_no_budget() {
    let (cluster, operator) = cluster(20, 3).await;
    cluster.volume("pvc-2", 5);
    cluster.until("one may go", |c| may_go(c) == Some(1)).await;
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!((cluster.phase("pvc-2") == "Healthy", may_go(&cluster)), (false, Some(1)));
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_deleted_claim_of_a_device_in_use_is_made_anew() {
    let (cluster, operator) = cluster(16, 3).await;
    let claim = |c: &Cluster| c.sim.get::<BlockDeviceClaim>(NAMESPACE, "bdc-sparse-node1");
    let old = claim(&cluster).unwrap().uid();
    cluster.sim.delete::<BlockDeviceClaim>(NAMESPACE, "bdc-sparse-node1");
    let bound = |c: &Cluster| {
        let device = c.sim.get::<BlockDevice>(NAMESPACE, "sparse-node1").unwrap();
        let reference = device.spec.claim_ref.map(|reference| reference.uid);
        claim(c).is_some_and(|claim| claim.uid() != old && claim.uid() == reference)
    };
    cluster.until("a new one has the device", bound).await;
    cluster.until_pools(3).await;
    assert_eq!((cluster.phase("pvc-1").as_str(), cluster.world.replica_count()), ("Healthy", 3));
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_new_operator_restarts_no_pool_before_it_has_looked_at_the_volumes() {
    let (mut cluster, operator) = cluster(17, 3).await;
    operator.stop().await;
    cluster.image = String::from("ballast:2");
    // Not that of the leader, which is the first.
    let last = cluster.replicas("pvc-1").into_iter().max_by_key(|replica| replica.spec.replicaid.clone()).unwrap();
    let behind = last.labels()[labels::REPLICA_POOL_NAME].clone();
    cluster.world.set_behind(&behind, true);
    let operator = cluster.start();
    let new = |c: &Cluster| {
        let image = |pool: &CStorPool| {
            let deployment = c.sim.get::<Deployment>(NAMESPACE, &pool.name_any()).unwrap();
            deployment.spec.template.spec.unwrap().containers[0].image.clone().unwrap()
        };
        c.pools().iter().filter(|pool| image(pool) == "ballast:2").count()
    };
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!(new(&cluster), 0);
    cluster.world.set_behind(&behind, false);
    cluster.until("all are restarted", |c| new(c) == 3).await;
    operator.stop().await;
}
