//! A volume that a VolumeRestore is filling.

use std::time::Duration;

use ballast_api::k8s::CStorVolume;
use ballast_api::k8s::backup::RESTORING;
use k8s_openapi::api::apps::v1::Deployment;
use kube::ResourceExt as _;

use crate::support::{Cluster, NAMESPACE};

#[tokio::test(start_paused = true)]
async fn a_volume_has_no_target_until_its_restore_completes() {
    let mut cluster = Cluster::new(1, 1);
    let operator = cluster.start();
    cluster.claim("cstor-pool", 1);
    cluster.until_pools(1).await;
    cluster.annotated_volume("pvc-1", 1, &[(RESTORING, "uid")]);
    cluster.until("the volume is healthy", |c| c.phase("pvc-1") == "Healthy").await;
    tokio::time::sleep(Duration::from_secs(30)).await;
    let has_target = |c: &Cluster| c.sim.get::<Deployment>(NAMESPACE, "pvc-1-target").is_some();
    assert!(!has_target(&cluster));
    let status = cluster.sim.get::<CStorVolume>(NAMESPACE, "pvc-1").unwrap().status.unwrap();
    assert!(status.message.contains("VolumeRestore"), "{}", status.message);

    let release = |volume: &mut CStorVolume| _ = volume.annotations_mut().remove(RESTORING);
    cluster.sim.edit(NAMESPACE, "pvc-1", release).unwrap();
    cluster.until("the target exists", has_target).await;
    operator.stop().await;
}
