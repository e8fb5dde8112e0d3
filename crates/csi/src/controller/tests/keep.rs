//! Volumes that outlive their PVC.

use ballast_api::k8s::standby::DRILL;
use ballast_api::k8s::undelete::Kept;
use k8s_openapi::api::core::v1::PersistentVolume;

use super::*;
use crate::identity::DRIVER;

/// Volume `v` of PVC `db`, with a PersistentVolume in this phase.
async fn provisioned(phase: Option<&str>) -> World {
    let world = World::new();
    let claim = json!({
        "metadata": { "name": "db", "namespace": NS, "labels": { "app": "old" },
            "annotations": { "meta.helm.sh/release-name": "shop", "pv.kubernetes.io/bind-completed": "yes" } },
        "spec": { "resources": { "requests": { "storage": "64Mi" } }, "dataSource": { "kind": "K", "name": "n" } },
    });
    world.sim.insert::<PersistentVolumeClaim>(&from_value(claim).unwrap()).unwrap();
    let mut request = request("v");
    request.parameters.insert("keepDeleted".into(), "1h".into());
    request.parameters.insert("csi.storage.k8s.io/pvc/namespace".into(), NS.into());
    request.parameters.insert("csi.storage.k8s.io/pvc/name".into(), "db".into());
    create::create(&world.controller(), request).await.unwrap();
    if let Some(phase) = phase {
        let persistent = json!({
            "metadata": { "name": "v" },
            "spec": {
                "capacity": { "storage": "1Gi" },
                "csi": { "driver": DRIVER, "volumeHandle": "v" },
                "persistentVolumeReclaimPolicy": "Delete",
                "claimRef": { "namespace": NS, "name": "db" },
            },
            "status": { "phase": phase },
        });
        world.sim.insert::<PersistentVolume>(&from_value(persistent).unwrap()).unwrap();
    }
    world
}

#[tokio::test(start_paused = true)]
async fn a_kept_volume_has_its_claims_labels_and_outlives_its_last_snapshot() {
    let world = provisioned(Some("Released")).await;
    let relabel = |claim: &mut PersistentVolumeClaim| _ = claim.labels_mut().insert("app".into(), "new".into());
    world.sim.edit(NS, "db", relabel).unwrap();
    world.publish("a", Mode::SingleNodeWriter).await.unwrap();
    world.unpublish("a").await.unwrap();
    world.snapshot("s").await.unwrap();
    delete::volume(&world.controller(), "v").await.unwrap();
    delete::snapshot(&world.controller(), "v@s").await.unwrap();
    delete::volume(&world.controller(), "v").await.unwrap();

    let kept = Kept::of(&world.volume("v")).unwrap().unwrap();
    assert_eq!((kept.keep_s, kept.persistent_volume.uid()), (3600, None));
    assert_eq!(kept.claim.labels()["app"], "new");
    assert_eq!(json!(kept.claim.annotations()), json!({ "meta.helm.sh/release-name": "shop" }));
    assert_eq!(json!(kept.claim)["spec"]["dataSource"]["name"], "n");
    assert_eq!(json!(kept.claim)["spec"]["resources"]["requests"]["storage"], "64Mi");
    assert_eq!(world.publish("a", Mode::SingleNodeWriter).await.unwrap_err().code(), Code::NotFound);
}

#[tokio::test(start_paused = true)]
async fn unbound_temporary_and_partly_restored_volumes_are_not_kept() {
    let restoring = provisioned(Some("Released")).await;
    let mark = |volume: &mut CStorVolume| _ = volume.annotations_mut().insert(RESTORING.into(), "uid".into());
    restoring.sim.edit(NS, "v", mark).unwrap();
    let drill = provisioned(Some("Released")).await;
    let label = |claim: &mut PersistentVolumeClaim| _ = claim.labels_mut().insert(DRILL.into(), "drill".into());
    drill.sim.edit(NS, "db", label).unwrap();
    drill.publish("a", Mode::SingleNodeWriter).await.unwrap();
    drill.unpublish("a").await.unwrap();
    for world in [restoring, drill, provisioned(None).await] {
        delete::volume(&world.controller(), "v").await.unwrap();
        assert!(world.controller().find("v").await.unwrap().is_none());
    }
}

#[tokio::test(start_paused = true)]
async fn a_late_deletion_spares_a_volume_that_is_bound_again() {
    for phase in ["Pending", "Available", "Bound"] {
        let world = provisioned(Some(phase)).await;
        assert_eq!(delete::volume(&world.controller(), "v").await.unwrap_err().code(), Code::FailedPrecondition);
        assert!(records::is_live(&world.volume("v")));
    }
}

#[tokio::test(start_paused = true)]
async fn deleting_a_second_persistent_volume_spares_the_volume_of_the_first() {
    let world = provisioned(Some("Bound")).await;
    let mut second: PersistentVolume = world.sim.get("", "v").unwrap();
    second.metadata = kube::api::ObjectMeta { name: Some(String::from("copy")), ..Default::default() };
    second.status.as_mut().unwrap().phase = Some(String::from("Released"));
    world.sim.insert(&second).unwrap();
    delete::volume(&world.controller(), "v").await.unwrap();
    assert!(records::is_live(&world.volume("v")));
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_outlives_the_definition_of_volume_snapshots() {
    let world = provisioned(None).await;
    world.snapshot("s").await.unwrap();
    let mut definition = ballast_api::k8s::crds().remove(0);
    definition.metadata.name = Some(String::from("volumesnapshots.snapshot.storage.k8s.io"));
    definition.finalizers_mut().push(String::from("cleanup"));
    let api = kube::Api::all(world.sim.client("administrator"));
    api.create(&Default::default(), &definition).await.unwrap();
    api.delete(&definition.name_any(), &Default::default()).await.unwrap();
    delete::snapshot(&world.controller(), "v@s").await.unwrap();
    assert!(crate::controller::snapshots::find(&world.controller(), "v", "s").await.unwrap().is_some());
}

#[tokio::test(start_paused = true)]
async fn a_restored_copy_of_a_persistent_volume_deletes_nothing() {
    let world = provisioned(Some("Released")).await;
    let bind = |volume: &mut CStorVolume| {
        volume.annotations_mut().insert(ballast_kubeutil::internal::reclaim::BOUND_TO.into(), "the original".into());
    };
    world.sim.edit(NS, "v", bind).unwrap();
    delete::volume(&world.controller(), "v").await.unwrap();
    world.sim.delete::<PersistentVolume>("", "v");
    delete::volume(&world.controller(), "v").await.unwrap();
    world.publish("a", Mode::SingleNodeWriter).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_that_an_older_copy_of_its_volume_lacks_keeps_the_volume() {
    use kube::api::{ApiResource, DynamicObject, GroupVersionKind, Patch};

    let world = World::new();
    create::create(&world.controller(), request("v")).await.unwrap();
    let older = world.volume("v").metadata.annotations;
    world.snapshot("s").await.unwrap();
    world.sim.cluster_scoped("snapshot.storage.k8s.io", "volumesnapshotcontents");
    let kind = ApiResource::from_gvk(&GroupVersionKind::gvk("snapshot.storage.k8s.io", "v1", "VolumeSnapshotContent"));
    let contents = kube::Api::<DynamicObject>::all_with(world.sim.client("test"), &kind);
    contents.create(&Default::default(), &DynamicObject::new("content", &kind).data(json!({}))).await.unwrap();
    let status = Patch::Merge(json!({ "status": { "snapshotHandle": "v@s" } }));
    contents.patch_status("content", &Default::default(), &status).await.unwrap();
    world.sim.edit(NS, "v", |volume: &mut CStorVolume| volume.metadata.annotations.clone_from(&older)).unwrap();

    delete::volume(&world.controller(), "v").await.unwrap();
    let record = crate::controller::snapshots::find(&world.controller(), "v", "s").await.unwrap();
    assert!(record.is_some_and(|record| record.taken().is_some()));

    let forget = |volume: &mut CStorVolume| _ = volume.annotations_mut().remove("openebs.io/snapshots");
    world.sim.edit(NS, "v", forget).unwrap();
    delete::collect(&world.controller(), "v").await.unwrap();
    let record = crate::controller::snapshots::find(&world.controller(), "v", "s").await.unwrap();
    assert!(record.is_some(), "a copy that is applied after the volume's deletion loses no snapshot either");

    for is_needed in [true, false] {
        delete::snapshot(&world.controller(), "v@s").await.unwrap();
        let record = crate::controller::snapshots::find(&world.controller(), "v", "s").await.unwrap();
        assert_eq!(record.is_some(), is_needed, "the deletion of a copy leaves it to the remaining content");
        _ = contents.delete("content", &Default::default()).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_modification_records_the_claims_labels() {
    let world = provisioned(Some("Released")).await;
    let relabel = |claim: &mut PersistentVolumeClaim| _ = claim.labels_mut().insert("app".into(), "new".into());
    world.sim.edit(NS, "db", relabel).unwrap();
    let mutable_parameters = [("keepDeleted".into(), "2h".into())].into();
    let request = ControllerModifyVolumeRequest { volume_id: "v".into(), mutable_parameters };
    crate::controller::modify::modify(&world.controller(), &request).await.unwrap();
    delete::volume(&world.controller(), "v").await.unwrap();
    assert_eq!(Kept::of(&world.volume("v")).unwrap().unwrap().claim.labels()["app"], "new");
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_with_blocks_is_not_formatted_although_its_volume_is_recorded_as_blank() {
    let world = provisioned(None).await;
    for (name, mapped_blocks) in [("empty", 0), ("written", 9)] {
        world.storage.lock().unwrap().mapped_blocks = mapped_blocks;
        world.snapshot(name).await.unwrap();
        let record = crate::controller::snapshots::find(&world.controller(), "v", name).await.unwrap().unwrap();
        assert_eq!(
            (Content::of(&world.volume("v")), record.taken().unwrap().used),
            (Content::Blank, mapped_blocks > 0)
        );
    }
}
