//! Lowering the replica count must not remove the only good copy of a block.

use std::time::Duration;

use ballast_api::k8s::CStorVolume;

use crate::support::{Cluster, NAMESPACE};

#[tokio::test(start_paused = true)]
async fn a_damaged_volume_keeps_its_replicas_until_it_is_repaired() {
    let mut cluster = Cluster::new(1, 3);
    let operator = cluster.start();
    cluster.claim("cstor-pool", 3);
    cluster.until_pools(3).await;
    cluster.volume("pvc-1", 3);
    cluster.until("the volume is healthy", |c| c.phase("pvc-1") == "Healthy").await;
    cluster.data_plane.set_damaged_blocks(1);
    tokio::time::sleep(Duration::from_secs(10)).await;

    cluster.sim.edit(NAMESPACE, "pvc-1", |volume: &mut CStorVolume| volume.spec.replication_factor = 1).unwrap();
    tokio::time::sleep(Duration::from_secs(30)).await;
    assert_eq!(cluster.data_plane.replica_count(), 3);

    cluster.data_plane.set_damaged_blocks(0);
    cluster.until("one replica remains", |c| c.data_plane.replica_count() == 1).await;
    operator.stop().await;
}
