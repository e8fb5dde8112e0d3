//! The data of a deleted CStorVolume stays while anything needs it, and the operator says what is left.

use std::time::Duration;

use ballast_api::k8s::records::{ADOPT, DISCARD_REFUSED, volume_id};
use ballast_api::k8s::{CStorPool, CStorVolume, CStorVolumeReplica, StoragePoolClaim, labels};
use ballast_apisim::Fault;
use ballast_operator::options::TlsOptions;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Secret};
use kube::ResourceExt as _;
use kube::api::{ApiResource, DynamicObject, GroupVersionKind, Patch};
use serde_json::json;
use tokio::time::sleep;

use crate::support::{Cluster, NAMESPACE, Operator};

const VOLUME: &str = "pvc-1";

async fn bound(reclaim_policy: &str) -> (Cluster, Operator) {
    bound_in(Cluster::new(1, 3), reclaim_policy).await
}

async fn bound_in(mut cluster: Cluster, reclaim_policy: &str) -> (Cluster, Operator) {
    let operator = cluster.start();
    cluster.claim("cstor-pool", 3);
    cluster.until_pools(3).await;
    cluster.volume(VOLUME, 3);
    cluster.bind(VOLUME, reclaim_policy);
    cluster.until("the volume is healthy", |c| c.phase(VOLUME) == "Healthy").await;
    sleep(Duration::from_secs(30)).await;
    (cluster, operator)
}

fn annotate(cluster: &Cluster, key: &str, value: &str) {
    let edit = |volume: &mut CStorVolume| _ = volume.annotations_mut().insert(key.to_owned(), value.to_owned());
    cluster.sim.edit(NAMESPACE, VOLUME, edit).unwrap();
}

fn release(cluster: &Cluster) {
    cluster.sim.delete::<PersistentVolumeClaim>("shop", "db");
    let edit = |persistent: &mut PersistentVolume| persistent.status.as_mut().unwrap().phase = Some("Released".into());
    cluster.sim.edit("", VOLUME, edit).unwrap();
}

fn unbind(cluster: &Cluster) {
    cluster.sim.delete::<PersistentVolumeClaim>("shop", "db");
    cluster.sim.delete::<PersistentVolume>("", VOLUME);
}

fn has_target(cluster: &Cluster) -> bool {
    cluster.sim.get::<Deployment>(NAMESPACE, "pvc-1-target").is_some()
}

#[tokio::test(start_paused = true)]
async fn the_data_goes_only_if_nothing_needs_it_or_the_administrator_insists() {
    type Case = (&'static str, &'static str, fn(&Cluster), bool);
    let cases: [Case; 11] = [
        ("bound", "Delete", |_| {}, true),
        ("retained", "Retain", release, true),
        ("a lost PVC", "Delete", |c| _ = c.sim.delete::<PersistentVolume>("", VOLUME), true),
        ("a snapshot", "Delete", |c| (unbind(c), annotate(c, "openebs.io/snapshots", r#"{"s":{}}"#)).1, true),
        ("its CRD", "Delete", |c| (unbind(c), c.set_terminating(&["cstorvolumes.openebs.io".into()], true)).1, true),
        (
            "no right",
            "Delete",
            |c| (unbind(c), c.sim.fault(Fault::every(1).kind("customresourcedefinitions").status(403))).1,
            true,
        ),
        ("a restored copy", "Delete", |c| (unbind(c), c.bind(VOLUME, "Delete"), release(c)).2, true),
        ("kept", "Delete", |c| (unbind(c), annotate(c, "openebs.io/kept", r#"{"deletedS":1}"#)).1, true),
        ("reclaimed", "Delete", release, false),
        ("unbound", "Retain", unbind, false),
        ("forced", "Retain", |c| annotate(c, labels::FORCE_DELETE, "true"), false),
    ];
    for (name, reclaim_policy, prepare, stays) in cases {
        let (cluster, operator) = bound(reclaim_policy).await;
        annotate(&cluster, labels::PVC_NAMESPACE, "shop");
        annotate(&cluster, labels::PERSISTENT_VOLUME_CLAIM, "db");
        prepare(&cluster);
        cluster.sim.delete::<CStorVolume>(NAMESPACE, VOLUME);
        cluster.until("the object is gone", |c| c.phase(VOLUME) == "none").await;
        sleep(Duration::from_secs(30)).await;
        let left = (cluster.data_plane.replica_count(), cluster.orphans().len(), has_target(&cluster));
        assert_eq!(left, if stays { (3, 1, true) } else { (0, 0, false) }, "{name}");
        operator.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_that_its_volume_does_not_list_keeps_the_data() {
    let (cluster, operator) = bound("Delete").await;
    cluster.sim.cluster_scoped("snapshot.storage.k8s.io", "volumesnapshotcontents");
    let kind = ApiResource::from_gvk(&GroupVersionKind::gvk("snapshot.storage.k8s.io", "v1", "VolumeSnapshotContent"));
    let contents = kube::Api::<DynamicObject>::all_with(cluster.sim.client("test"), &kind);
    contents.create(&Default::default(), &DynamicObject::new("content", &kind).data(json!({}))).await.unwrap();
    let status = Patch::Merge(json!({"status": {"snapshotHandle": "pvc-1@s"}}));
    contents.patch_status("content", &Default::default(), &status).await.unwrap();
    unbind(&cluster);
    cluster.sim.delete::<CStorVolume>(NAMESPACE, VOLUME);
    cluster.until("the object is gone", |c| c.phase(VOLUME) == "none").await;
    sleep(Duration::from_secs(30)).await;
    assert_eq!((cluster.data_plane.replica_count(), cluster.orphans().len()), (3, 1));
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn the_pools_describe_a_volume_that_has_vanished_and_it_is_adopted() {
    let (mut cluster, operator) = bound("Delete").await;
    annotate(&cluster, "example.com/note", "kept");
    sleep(Duration::from_secs(10)).await;
    operator.stop().await;
    cluster.sim.edit(NAMESPACE, VOLUME, |volume: &mut CStorVolume| volume.finalizers_mut().clear()).unwrap();
    cluster.sim.delete::<CStorVolume>(NAMESPACE, VOLUME);
    unbind(&cluster);
    let operator = cluster.start();
    cluster.until("the orphan is published", |c| c.orphans().len() == 1 && c.replicas(VOLUME).is_empty()).await;
    let orphan = cluster.orphans().remove(0);
    let kinds = Vec::from_iter(orphan.objects.iter().map(|object| object["kind"].as_str().unwrap()));
    assert_eq!(kinds, ["CStorVolume", "PersistentVolume", "PersistentVolumeClaim"]);
    assert_eq!(orphan.objects[2]["metadata"]["labels"]["app"], "db");

    let mut volume: CStorVolume = serde_json::from_value(orphan.objects[0].clone()).unwrap();
    assert_eq!(volume.annotations()["example.com/note"], "kept");
    volume.annotations_mut().insert(ADOPT.to_owned(), orphan.volume.unwrap().id.to_string());
    cluster.sim.insert(&volume).unwrap();
    cluster.until("it is adopted", |c| c.phase(VOLUME) == "Healthy" && c.orphans().is_empty()).await;
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_applied_copy_leaves_the_certificate_of_its_orphans_target_alone() {
    let mut cluster = Cluster::new(1, 3);
    cluster.features.tls = Some(TlsOptions::default());
    let (cluster, operator) = bound_in(cluster, "Delete").await;
    let certificate = || cluster.sim.get::<Secret>(NAMESPACE, "pvc-1-target-tls")?.data?.remove("tls.crt");
    let issued = certificate().unwrap();
    let mut copy = cluster.sim.get::<CStorVolume>(NAMESPACE, VOLUME).unwrap();
    (copy.metadata.uid, copy.metadata.resource_version, copy.status) = (None, None, None);

    cluster.sim.delete::<CStorVolume>(NAMESPACE, VOLUME);
    let is_orphan = |c: &Cluster| c.orphans().len() == 1 && c.sim.get::<CStorVolume>(NAMESPACE, VOLUME).is_none();
    cluster.until("the orphan is published", is_orphan).await;
    cluster.sim.insert(&copy).unwrap();
    sleep(Duration::from_secs(120)).await;
    assert!(has_target(&cluster) && certificate() == Some(issued));
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_purged_orphan_takes_its_target_and_its_record_along() {
    let (cluster, operator) = bound("Delete").await;
    cluster.sim.delete::<CStorVolume>(NAMESPACE, VOLUME);
    cluster.until("the object is gone", |c| c.phase(VOLUME) == "none").await;
    let found = cluster.orphans().remove(0).volume.unwrap();
    for pool in &found.pools {
        cluster.annotate(pool, &format!("{}{}", labels::PENDING_DELETION, found.id), Some("true"));
    }
    cluster.until("the record is gone", |c| c.orphans().is_empty()).await;
    cluster.assert_no_volume_remains();
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn pools_and_targets_outlive_all_definitions() {
    let (cluster, operator) = bound("Delete").await;
    let names = Vec::from_iter(ballast_api::k8s::crds().iter().map(|crd| crd.name_any()));
    cluster.set_terminating(&names, true);
    let volume: CStorVolume = cluster.sim.get(NAMESPACE, VOLUME).unwrap();
    cluster.pools().iter().for_each(|pool| _ = cluster.sim.delete::<CStorPool>("", &pool.name_any()));
    cluster
        .replicas(VOLUME)
        .iter()
        .for_each(|one| _ = cluster.sim.delete::<CStorVolumeReplica>(NAMESPACE, &one.name_any()));
    cluster.sim.delete::<CStorVolume>(NAMESPACE, VOLUME);
    cluster.sim.delete::<StoragePoolClaim>("", "cstor-pool");
    sleep(Duration::from_secs(60)).await;
    assert_eq!(
        cluster.sim.snapshot(&["cstorpools", "cstorvolumes", "cstorvolumereplicas", "storagepoolclaims"]).len(),
        0
    );
    assert!(cluster.data_plane.can_write(&volume), "{}", cluster.dump());
    assert_eq!(cluster.orphans().len(), 5);
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn members_whose_objects_were_removed_are_recorded_again() {
    let (cluster, operator) = bound("Delete").await;
    let voters = cluster.data_plane.voters(VOLUME);
    for count in [1, 3] {
        for name in cluster.replicas(VOLUME).iter().take(count).map(|replica| replica.name_any()) {
            cluster
                .sim
                .edit(NAMESPACE, &name, |replica: &mut CStorVolumeReplica| replica.finalizers_mut().clear())
                .unwrap();
            cluster.sim.delete::<CStorVolumeReplica>(NAMESPACE, &name);
        }
        cluster.until("all are back", |c| c.replicas(VOLUME).len() == 3 && c.phase(VOLUME) == "Healthy").await;
        assert_eq!(cluster.data_plane.voters(VOLUME), voters);
    }
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_request_to_delete_a_working_replica_is_withdrawn() {
    let (cluster, operator) = bound("Delete").await;
    let id = volume_id(&cluster.sim.get(NAMESPACE, VOLUME).unwrap()).unwrap();
    let key = format!("{}{id}", labels::PENDING_DELETION);
    cluster.pools().iter().for_each(|pool| cluster.annotate(&pool.name_any(), &key, Some("true")));
    cluster
        .until("all are refused", |c| c.pools().iter().all(|pool| pool.annotations().contains_key(DISCARD_REFUSED)))
        .await;
    assert!(cluster.pools().iter().all(|pool| !pool.annotations().contains_key(&key)));
    assert_eq!(cluster.data_plane.replica_count(), 3);
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_lost_persistent_volume_is_reported_and_can_be_adopted() {
    let (cluster, operator) = bound("Delete").await;
    annotate(&cluster, labels::PVC_NAMESPACE, "shop");
    annotate(&cluster, labels::PERSISTENT_VOLUME_CLAIM, "its-first-name");
    cluster.sim.delete::<PersistentVolume>("", VOLUME);
    cluster.until("it is reported", |c| c.phase(VOLUME) == "Offline" && c.orphans().len() == 1).await;
    assert_eq!(cluster.orphans()[0].all("PersistentVolume").count(), 1);
    cluster.sim.delete::<PersistentVolumeClaim>("shop", "db");
    cluster.bind(VOLUME, "Delete");
    cluster.until("it is bound", |c| c.phase(VOLUME) == "Healthy" && c.orphans().is_empty()).await;
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_deleted_claim_leaves_the_pools_of_an_orphan_alone() {
    let (cluster, operator) = bound("Delete").await;
    cluster.sim.delete::<CStorVolume>(NAMESPACE, VOLUME);
    cluster.sim.delete::<StoragePoolClaim>("", "cstor-pool");
    sleep(Duration::from_secs(300)).await;
    let pools = cluster.sim.list::<CStorPool>();
    assert!(pools.len() == 3 && pools.iter().all(|pool| pool.metadata.deletion_timestamp.is_none()));
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_released_persistent_volume_does_not_hide_the_claim_of_the_bound_one() {
    let (cluster, operator) = bound("Delete").await;
    let mut earlier: PersistentVolume = cluster.sim.get("", VOLUME).unwrap();
    earlier.metadata = kube::api::ObjectMeta { name: Some("earlier".into()), ..Default::default() };
    earlier.spec.as_mut().unwrap().claim_ref.as_mut().unwrap().name = Some("gone".into());
    earlier.status.as_mut().unwrap().phase = Some("Released".into());
    cluster.sim.insert(&earlier).unwrap();
    sleep(Duration::from_secs(60)).await;
    cluster.sim.delete::<CStorVolume>(NAMESPACE, VOLUME);
    cluster.until("the orphan is published", |c| c.orphans().len() == 1).await;
    assert_eq!(cluster.orphans()[0].all("PersistentVolumeClaim").count(), 1);
    operator.stop().await;
}

#[tokio::test(start_paused = true)]
async fn the_garbage_collector_cannot_delete_the_pools_of_a_claim() {
    let (cluster, operator) = bound("Delete").await;
    let is_unowned = |c: &Cluster| c.pools().iter().all(|pool| pool.owner_references().is_empty());
    assert!(is_unowned(&cluster));
    // As an earlier release has created it.
    let owner = kube::Resource::owner_ref(&cluster.sim.get::<StoragePoolClaim>("", "cstor-pool").unwrap(), &());
    let own = |pool: &mut CStorPool| pool.owner_references_mut().extend(owner.clone());
    cluster.sim.edit("", &cluster.pools()[0].name_any(), own).unwrap();
    cluster.until("the reference is removed", is_unowned).await;
    operator.stop().await;
}
