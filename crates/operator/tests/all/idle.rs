//! The target of a detached CSI volume stops, and returns when it is needed.

use std::time::Duration;

use ballast_api::k8s::CStorVolume;
use ballast_api::k8s::attachments::{Publication, Published, TARGET_STOPPED};
use ballast_api::k8s::records::{REQUIRE_ATTACHMENT, Record as _};
use k8s_openapi::api::apps::v1::Deployment;
use kube::ResourceExt as _;
use tokio::time::sleep;

use crate::placement::{healthy, racks};
use crate::support::{Cluster, NAMESPACE, Operator};

const TIMEOUT: Duration = Duration::from_secs(100);

fn has_target(cluster: &Cluster, volume: &str) -> bool {
    cluster.sim.get::<Deployment>(NAMESPACE, &format!("{volume}-target")).is_some()
}

fn publish(cluster: &Cluster, node: Option<&str>) {
    let mut record = Published::default();
    record.nodes.extend(node.map(|node| (node.into(), Publication::new("user".into(), false, false))));
    cluster.sim.edit(NAMESPACE, "csi", |volume: &mut CStorVolume| record.write(volume)).unwrap();
}

async fn stopped() -> (Cluster, Operator) {
    let (cluster, operator) = racks("abcd", |cluster| cluster.features.idle_target_timeout = Some(TIMEOUT)).await;
    healthy(&cluster, "in-tree", 3, "").await;
    healthy(&cluster, "csi", 3, "").await;
    let require =
        |volume: &mut CStorVolume| _ = volume.annotations_mut().insert(REQUIRE_ATTACHMENT.into(), "true".into());
    cluster.sim.edit(NAMESPACE, "csi", require).unwrap();
    cluster.data_plane.admit("csi", "left by an interrupted detach");
    cluster.until("the target stops", |c| !has_target(c, "csi")).await;
    assert_eq!(cluster.data_plane.admitted("csi"), [""; 0]);
    (cluster, operator)
}

#[tokio::test(start_paused = true)]
async fn a_target_runs_from_the_attach_until_the_timeout_after_the_detach() {
    let (cluster, operator) = stopped().await;
    publish(&cluster, Some("node1"));
    for _ in 0..2 * TIMEOUT.as_secs() {
        sleep(Duration::from_secs(1)).await;
        assert!(has_target(&cluster, "csi") && cluster.phase("csi") == "Healthy");
    }
    assert!(!cluster.sim.get::<CStorVolume>(NAMESPACE, "csi").unwrap().annotations().contains_key(TARGET_STOPPED));
    publish(&cluster, None);
    sleep(TIMEOUT * 9 / 10).await;
    assert!(has_target(&cluster, "csi"));
    cluster.until("the target stops again", |c| !has_target(c, "csi")).await;
    assert!(has_target(&cluster, "in-tree"));
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_volume_is_scaled_without_its_target_which_returns_when_the_setting_is_removed() {
    let (mut cluster, operator) = stopped().await;
    cluster.sim.edit::<CStorVolume>(NAMESPACE, "csi", |volume| volume.spec.replication_factor = 4).unwrap();
    cluster.until("it has four voters", |c| c.data_plane.voters("csi").len() == 4 && c.phase("csi") == "Healthy").await;
    assert!(!has_target(&cluster, "csi"));
    operator.stop().await;
    cluster.features.idle_target_timeout = None;
    let operator = cluster.start();
    cluster.until("the target returns", |c| has_target(c, "csi")).await;
    operator.stop().await;
}
