//! An operator whose workers are all busy still reaches every volume.

use std::time::Duration;

use tokio::time::sleep;

use crate::support::Cluster;

#[tokio::test(start_paused = true)]
async fn targets_that_time_out_starve_no_volume() {
    const VOLUMES: usize = 40;
    let mut cluster = Cluster::new(1, 1);
    let operator = cluster.start();
    cluster.claim("cstor-pool", 1);
    cluster.until_pools(1).await;
    cluster.data_plane.time_out_targets();
    (0..VOLUMES).for_each(|number| cluster.volume(&format!("pvc-{number}"), 1));
    sleep(Duration::from_secs(40)).await;
    cluster.data_plane.time_out_targets();
    sleep(Duration::from_secs(40)).await;
    assert_eq!(cluster.data_plane.time_out_targets(), VOLUMES);
    operator.stop().await;
}
