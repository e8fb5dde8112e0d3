//! A volume that a VolumeRestore or a VolumeRevert is filling.

use std::time::Duration;

use ballast_api::Cause;
use ballast_api::k8s::backup::RESTORING;
use ballast_api::k8s::conditions::has_cause;
use ballast_api::k8s::{CStorVolume, VolumeRestore, VolumeRevert, labels};
use k8s_openapi::api::apps::v1::Deployment;
use kube::ResourceExt as _;

use crate::support::{Cluster, NAMESPACE};

fn has(cluster: &Cluster, cause: Cause) -> bool {
    let status = cluster.sim.get::<CStorVolume>(NAMESPACE, "pvc-1").unwrap().status.unwrap_or_default();
    status.phase == "Offline" && has_cause(&status.conditions, cause)
}

#[tokio::test(start_paused = true)]
async fn a_volume_has_no_target_until_its_restore_completes() {
    let mut cluster = Cluster::new(1, 1);
    let operator = cluster.start();
    cluster.claim("cstor-pool", 1);
    cluster.until_pools(1).await;
    cluster.bind("pvc-1", "Delete");
    let mut restore = VolumeRestore::new("fill", Default::default());
    restore.metadata.namespace = Some(String::from("shop"));
    let uid = cluster.sim.insert(&restore).unwrap().uid().unwrap();
    cluster.annotated_volume("pvc-1", 1, &[(RESTORING, &uid)]);
    cluster.until("it is being restored", |c| has(c, Cause::Restoring)).await;
    tokio::time::sleep(Duration::from_secs(30)).await;
    let has_target = |c: &Cluster| c.sim.get::<Deployment>(NAMESPACE, "pvc-1-target").is_some();
    assert!(!has_target(&cluster));
    let status = cluster.sim.get::<CStorVolume>(NAMESPACE, "pvc-1").unwrap().status.unwrap();
    assert!(status.message.contains("VolumeRestore"), "{}", status.message);
    let fail = |restore: &mut VolumeRestore| restore.status.get_or_insert_default().phase = String::from("Failed");
    cluster.sim.edit("shop", "fill", fail).unwrap();
    cluster.until("the failure shows", |c| has(c, Cause::RestoreFailed)).await;

    let release = |volume: &mut CStorVolume| _ = volume.annotations_mut().remove(RESTORING);
    cluster.sim.edit(NAMESPACE, "pvc-1", release).unwrap();
    cluster.until("the target exists", has_target).await;
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_abandoned_revert_names_the_revert_that_recovers_the_volume() {
    let mut cluster = Cluster::new(1, 1);
    let operator = cluster.start();
    cluster.claim("cstor-pool", 1);
    cluster.until_pools(1).await;
    cluster.bind("pvc-1", "Delete");
    let mut revert = VolumeRevert::new("back", Default::default());
    revert.metadata.namespace = Some(String::from("shop"));
    cluster.sim.insert(&revert).unwrap();
    let plan = ("openebs.io/revert-plan", r#"{"before": {"name": "earlier"}}"#);
    cluster.annotated_volume("pvc-1", 1, &[(labels::REVERTING, "shop/back"), (labels::REVERT_WRITING, ""), plan]);
    cluster.until("it is being reverted", |c| has(c, Cause::Reverting)).await;
    cluster.sim.delete::<VolumeRevert>("shop", "back");
    cluster.until("it is abandoned", |c| has(c, Cause::RevertAbandoned)).await;
    assert!(cluster.message("pvc-1").contains("`kubectl ballast revert db -n shop --snapshot earlier`"));
    operator.stop().await;
}
