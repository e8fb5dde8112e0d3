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
        "metadata": { "name": "db", "namespace": NS, "labels": { "app": "old" } },
        "spec": { "resources": { "requests": { "storage": "64Mi" } } },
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
