//! The rewind settings of a CStorVolume reach its leader, and the window is published.

use std::time::Duration;

use ballast_api::k8s::history::{Phase, VolumeHistoryStatus};
use ballast_api::k8s::{CStorVolume, VolumeHistory, labels};
use ballast_api::rewind::{STATUS_ANNOTATION, Window};
use ballast_apisim::Fault;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use kube::ResourceExt as _;
use serde_json::{from_value, json};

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

/// The PVC `shop/data` is bound to `pvc-1`, and `shop/other` only names it.
fn bind(cluster: &Cluster) {
    cluster.sim.namespace("shop").unwrap();
    cluster.sim.cluster_scoped("snapshot.storage.k8s.io", "volumesnapshotclasses");
    let [uid, _] = ["data", "other"].map(|name| {
        let claim = json!({"metadata": {"name": name, "namespace": "shop"}, "spec": {"volumeName": "pv"}});
        cluster.sim.insert::<PersistentVolumeClaim>(&from_value(claim).unwrap()).unwrap().uid()
    });
    let spec = json!({"claimRef": {"uid": uid}, "csi": {"driver": "cstor.csi.openebs.io", "volumeHandle": "pvc-1"}});
    let volume = json!({"metadata": {"name": "pv"}, "spec": spec});
    cluster.sim.insert::<PersistentVolume>(&from_value(volume).unwrap()).unwrap();
}

async fn ask(cluster: &Cluster, name: &str, claim: &str, freeze: bool) -> VolumeHistoryStatus {
    let new = json!({"metadata": {"name": name, "namespace": "shop"}, "spec": {"claimName": claim, "freeze": freeze}});
    cluster.sim.insert::<VolumeHistory>(&from_value(new).unwrap()).unwrap();
    let read = || cluster.sim.get::<VolumeHistory>("shop", name).unwrap();
    cluster.until("the operator responds", |_| read().phase() != Phase::Pending).await;
    read().status.unwrap()
}

#[tokio::test(start_paused = true)]
async fn history_is_frozen_until_its_last_holder_is_deleted() {
    let mut cluster = Cluster::new(1, 1);
    let operator = cluster.start();
    cluster.claim("cstor-pool", 1);
    cluster.until_pools(1).await;
    cluster.data_plane.upgrade(&cluster.pools()[0].name_any());
    cluster.volume("pvc-1", 1);
    cluster.until("the volume is healthy", |c| c.phase("pvc-1") == "Healthy").await;
    bind(&cluster);
    for (claim, why) in [("data", "no rewind window"), ("other", "not bound"), ("absent", "does not exist")] {
        let status = ask(&cluster, claim, claim, true).await;
        assert!(status.phase == Phase::Failed && status.message.contains(why), "{status:?}");
    }

    configure(&cluster, "1h");
    cluster.until("the window is set", |c| window(c).is_some()).await;
    for content in ["blank", "used"] {
        assert_eq!(ask(&cluster, content, "data", false).await.first_use, None);
        let set = |one: &mut CStorVolume| _ = one.annotations_mut().insert("openebs.io/content".into(), content.into());
        cluster.sim.edit(NAMESPACE, "pvc-1", set).unwrap();
        tokio::time::sleep(Duration::from_secs(5)).await;
    }
    let read = ask(&cluster, "read", "data", false).await;
    assert!(read.first_use.is_some());
    assert_eq!((read.frozen, read.seconds), (false, vec![[90, 1, 2]]));
    assert!(ask(&cluster, "a", "data", true).await.frozen && ask(&cluster, "b", "data", true).await.frozen);
    cluster.sim.delete::<VolumeHistory>("shop", "a");
    configure(&cluster, "none");
    cluster.until("the window stays", |c| c.message("pvc-1").contains("frozen history is released")).await;

    operator.stop().await;
    cluster.sim.fault(Fault::every(1).kind("volumehistories").status(403));
    let operator = cluster.start();
    tokio::time::sleep(Duration::from_secs(30)).await;
    assert_eq!(window(&cluster), Some(3600), "an operator that cannot see the holders releases nothing");
    cluster.sim.clear_faults();
    tokio::time::sleep(Duration::from_secs(400)).await;
    assert!(cluster.sim.get::<VolumeHistory>("shop", "read").is_none() && window(&cluster).is_some());
    operator.stop().await;
    let mut volume: CStorVolume = cluster.sim.get(NAMESPACE, "pvc-1").unwrap();
    cluster.sim.edit(NAMESPACE, "pvc-1", |volume: &mut CStorVolume| volume.finalizers_mut().clear()).unwrap();
    cluster.sim.delete::<CStorVolume>(NAMESPACE, "pvc-1");
    let operator = cluster.start();
    cluster.until("the orphan is published", |c| c.orphans().len() == 1 && c.replicas("pvc-1").is_empty()).await;
    let orphan = cluster.orphans().remove(0);
    assert_eq!(Vec::from_iter(orphan.all("VolumeHistory").map(|hold| &hold["metadata"]["name"])), ["b"]);
    volume = from_value(ballast_api::k8s::internal::orphan::portable(&volume)).unwrap();
    volume.annotations_mut().insert(ballast_api::k8s::records::ADOPT.to_owned(), orphan.volume.unwrap().id.to_string());
    cluster.sim.insert(&volume).unwrap();
    cluster.until("it is adopted", |c| c.phase("pvc-1") == "Healthy" && window(c).is_some()).await;
    cluster.sim.delete::<VolumeHistory>("shop", "b");
    cluster.until("the window is removed", |c| window(c).is_none()).await;
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_pools_condition_names_the_node_whose_clock_is_wrong() {
    let mut cluster = Cluster::new(1, 1);
    let operator = cluster.start();
    cluster.claim("cstor-pool", 1);
    cluster.until_pools(1).await;
    let says = |cluster: &Cluster, text| json!(cluster.pools()[0].status).to_string().contains(text);
    cluster.data_plane.set_clock_offset(-299_900);
    cluster.until("the node is named", |c| says(c, "node node1 is 300 s behind")).await;
    cluster.data_plane.set_clock_offset(2000);
    cluster.until("the condition ends", |c| !says(c, "ClockWrong")).await;
    operator.stop().await;
}
