//! The rewind settings of a CStorVolume reach its leader, and the window is published.

use ballast_api::k8s::{CStorVolume, labels};
use ballast_api::rewind::{STATUS_ANNOTATION, Window};
use kube::ResourceExt as _;

use crate::support::{Cluster, NAMESPACE};

fn configure(cluster: &Cluster, window: &str) {
    let config = format!("[{{name: StoragePoolClaim, value: cstor-pool}}, {{name: RewindWindow, value: {window}}}]");
    let edit = |volume: &mut CStorVolume| _ = volume.annotations_mut().insert(labels::CONFIG.into(), config.clone());
    cluster.sim.edit(NAMESPACE, "pvc-1", edit).unwrap();
}

fn window(cluster: &Cluster) -> Option<u32> {
    let volume = cluster.sim.get::<CStorVolume>(NAMESPACE, "pvc-1").unwrap();
    Some(serde_json::from_str::<Window>(volume.annotations().get(STATUS_ANNOTATION)?).unwrap().window_s)
}

#[tokio::test(start_paused = true)]
async fn the_window_follows_the_setting_and_survives_a_bad_value() {
    let mut cluster = Cluster::new(1, 1);
    let operator = cluster.start();
    cluster.claim("cstor-pool", 1);
    cluster.until_pools(1).await;
    cluster.volume("pvc-1", 1);
    cluster.until("the volume is healthy", |c| c.phase("pvc-1") == "Healthy").await;

    configure(&cluster, "1h");
    cluster.until("the old pool is reported", |c| c.message("pvc-1").contains("cannot set the rewind window")).await;
    cluster.data_plane.upgrade(&cluster.pools()[0].name_any());
    cluster.until("the window is set", |c| window(c) == Some(3600) && !c.message("pvc-1").contains("rewind")).await;

    configure(&cluster, "long");
    cluster.until("the bad setting is named", |c| c.message("pvc-1").contains("RewindWindow")).await;
    assert_eq!(window(&cluster), Some(3600));

    configure(&cluster, "none");
    cluster.until("the window is removed", |c| window(c).is_none()).await;
    operator.stop().await;
}
