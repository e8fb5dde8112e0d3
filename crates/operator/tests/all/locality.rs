//! A volume's leader follows its target.

use std::time::Duration;

use ballast_api::k8s::{CStorVolume, labels};
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt as _;
use serde_json::json;
use tokio::time::sleep;

use crate::support::{Cluster, NAMESPACE};

fn leader(cluster: &Cluster) -> Option<String> {
    cluster.sim.get::<CStorVolume>(NAMESPACE, "pvc-1")?.status?.leader
}

#[tokio::test(start_paused = true)]
async fn the_leader_moves_to_the_targets_node_once_the_pools_allow_it() {
    let mut cluster = Cluster::new(1, 3);
    let operator = cluster.start();
    cluster.claim("cstor-pool", 3);
    cluster.until_pools(3).await;
    cluster.volume("pvc-1", 3);
    cluster.until("the volume is healthy", |c| c.phase("pvc-1") == "Healthy").await;
    let first = leader(&cluster).unwrap();
    let local = cluster.pools().into_iter().find(|pool| pool.name_any() != first).unwrap();
    let target = cluster.sim.get::<Deployment>(NAMESPACE, "pvc-1-target").unwrap();
    let pod = json!({
        "metadata": { "name": "target", "namespace": NAMESPACE, "labels": target.spec.selector.match_labels },
        "spec": { "nodeName": local.spec.host_name, "containers": [] },
        "status": { "phase": "Running" },
    });
    cluster.sim.insert::<Pod>(&serde_json::from_value(pod).unwrap()).unwrap();

    sleep(Duration::from_secs(120)).await;
    assert_eq!(leader(&cluster).as_ref(), Some(&first), "an old pool cannot transfer");
    assert_eq!(cluster.phase("pvc-1"), "Healthy");

    cluster.annotate(&local.name_any(), labels::CORDON, Some("true"));
    cluster.data_plane.upgrade(&first);
    sleep(Duration::from_secs(660)).await;
    assert_eq!(leader(&cluster).as_ref(), Some(&first), "a cordoned pool does not take over");

    cluster.annotate(&local.name_any(), labels::CORDON, None);
    cluster.until("the local replica leads", |c| leader(c) == Some(local.name_any())).await;
    assert_eq!(cluster.phase("pvc-1"), "Healthy");
    assert_eq!(cluster.data_plane.violations(), [""; 0]);
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn the_leader_leaves_the_pool_that_it_must_avoid_and_then_stays() {
    let mut cluster = Cluster::new(1, 3);
    let operator = cluster.start();
    cluster.claim("cstor-pool", 3);
    cluster.until_pools(3).await;
    cluster.volume("pvc-1", 3);
    cluster.until("the volume is healthy", |c| c.phase("pvc-1") == "Healthy").await;
    let first = leader(&cluster).unwrap();
    let avoid = |volume: &mut CStorVolume| {
        volume.annotations_mut().insert(labels::LEADER_AVOIDS.to_owned(), first.clone());
    };
    assert!(cluster.sim.edit(NAMESPACE, "pvc-1", avoid).unwrap());

    sleep(Duration::from_secs(30)).await;
    assert_eq!(leader(&cluster).as_ref(), Some(&first), "an old pool cannot transfer");
    cluster.pools().iter().for_each(|pool| cluster.data_plane.upgrade(&pool.name_any()));
    cluster.until("another pool leads", |c| leader(c).is_some_and(|pool| pool != first)).await;
    let second = leader(&cluster);
    sleep(Duration::from_secs(1200)).await;
    assert_eq!(leader(&cluster), second);
    assert_eq!(cluster.data_plane.violations(), [""; 0]);
    operator.stop().await;
}
