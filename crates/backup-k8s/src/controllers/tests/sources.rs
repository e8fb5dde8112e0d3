//! VolumeBackupSources, and the PVCs that they fill.

use std::time::Duration;

use ballast_api::k8s::backup::RESTORING;
use ballast_api::k8s::backup::extended::VolumeRestore;
use ballast_api::k8s::records::volume_id;
use ballast_api::k8s::{CStorVolume, VolumeBackupSource, labels};
use ballast_apisim::Fault;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim, Secret};
use k8s_openapi::api::storage::v1::StorageClass;
use kube::ResourceExt as _;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::world::{OWN, SHOP, World};
use crate::model::claim::{CSI_DRIVER, SELECTED_NODE};
use crate::model::names;

/// Several passes of the populator.
const PASSES: Duration = Duration::from_secs(35);

/// Returns the first status.
async fn add_source(world: &World, namespace: &str, name: &str, mut spec: Value) -> Value {
    spec["location"] = json!("s3");
    world.add::<VolumeBackupSource>(namespace, name, json!({"spec": spec}));
    sleep(Duration::from_secs(2)).await;
    world.status::<VolumeBackupSource>(namespace, name)
}

/// Replaces any PVC of this name.
fn add_claim(world: &World, name: &str, class: &str, mode: &str) -> PersistentVolumeClaim {
    world.sim.delete::<PersistentVolumeClaim>(SHOP, name);
    let spec = json!({
        "storageClassName": class, "volumeMode": mode, "resources": {"requests": {"storage": "1G"}},
        "dataSourceRef": {"apiGroup": "openebs.io", "kind": "VolumeBackupSource", "name": "latest"},
    });
    world.add(SHOP, name, json!({"spec": spec}))
}

fn add_late_class(world: &World) {
    let class = json!({"provisioner": CSI_DRIVER, "volumeBindingMode": "WaitForFirstConsumer"});
    world.add::<StorageClass>("", "late", class);
}

fn reserved_for(world: &World, claim: &PersistentVolumeClaim) -> Option<String> {
    let mut all = world.sim.list::<PersistentVolume>().into_iter();
    Some(all.find(|volume| json!(volume)["spec"]["claimRef"]["uid"] == json!(claim.uid()))?.name_any())
}

fn has_event(world: &World, text: &str) -> bool {
    json!(world.sim.snapshot(&["events"])).to_string().contains(text)
}

/// Completes the binding as Kubernetes would, and waits until the temporary objects are gone.
async fn populated(world: &World, claim: &PersistentVolumeClaim) -> CStorVolume {
    world.until("the volume is rebound", || reserved_for(world, claim).is_some()).await;
    let name = reserved_for(world, claim).unwrap();
    let volume: CStorVolume = world.sim.get(OWN, &name).unwrap();
    assert!(!volume.annotations().contains_key(RESTORING));
    assert_eq!(volume.labels()[labels::PERSISTENT_VOLUME_CLAIM], claim.name_any());
    let bind = |claim: &mut PersistentVolumeClaim| claim.spec.as_mut().unwrap().volume_name = Some(name);
    world.sim.edit(SHOP, &claim.name_any(), bind).unwrap();
    let temporary = names::temporary(&claim.uid().unwrap());
    world.until("it is cleaned up", || world.sim.get::<PersistentVolumeClaim>(SHOP, &temporary).is_none()).await;
    assert!(world.sim.list::<VolumeRestore>().is_empty());
    volume
}

#[tokio::test(start_paused = true)]
async fn a_source_lists_only_backups_that_its_namespace_may_restore() {
    let (world, _tasks) = World::start();
    world.back_up("first").await;
    let second = world.back_up("second").await;
    let shop = json!({"sourceNamespace": SHOP});
    for namespace in [SHOP, OWN] {
        let status = add_source(&world, namespace, "latest", shop.clone()).await;
        assert_eq!(status["claims"][0]["storedName"], second, "{status}");
    }
    assert_eq!(add_source(&world, "blog", "own", json!({})).await["claims"], json!([]));
    // Without the Secret, an attempt to read the bucket would give another message.
    world.sim.delete::<Secret>(OWN, "keys");
    let refused = add_source(&world, "blog", "foreign", shop).await;
    assert!(refused["message"].as_str().unwrap().contains("sharedRestores"), "{refused}");
    assert_eq!(refused["claims"], json!([]));
}

#[tokio::test(start_paused = true)]
async fn populating_survives_a_kill_after_every_write() {
    for point in 1.. {
        let (world, _tasks) = World::start();
        let stored = world.back_up("first").await;
        world.sim.fault(Fault::nth(point).writes().freeze().applied());
        let claim = add_claim(&world, "db", "fast", "Filesystem");
        add_source(&world, SHOP, "latest", json!({})).await;
        let volume = populated(&world, &claim).await;
        assert_eq!(world.data().restored[&volume_id(&volume).unwrap()], stored);
        if world.sim.faults_injected() == 0 {
            assert!(point > 10, "only {point} kill points");
            break;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_claim_starts_empty_only_if_that_is_allowed_and_the_repository_is_readable() {
    let (world, _tasks) = World::start();
    world.back_up("first").await;
    let claim = add_claim(&world, "new", "fast", "Filesystem");
    add_source(&world, SHOP, "latest", json!({})).await;
    world.until("it reports the missing backup", || has_event(&world, "has no backup")).await;
    world.sim.delete::<Secret>(OWN, "keys");
    world.sim.edit(SHOP, "latest", |source: &mut VolumeBackupSource| source.spec.allow_empty = true).unwrap();
    sleep(PASSES).await;
    assert!(world.sim.list::<VolumeRestore>().is_empty());
    world.add::<Secret>(OWN, "keys", json!({}));
    populated(&world, &claim).await;
    assert!(world.data().restored.is_empty() && has_event(&world, "StartedEmpty"));
}

#[tokio::test(start_paused = true)]
async fn a_claim_that_cannot_hold_its_backup_is_refused() {
    let (world, _tasks) = World::start();
    let stored = world.back_up("first").await;
    world.data().bucket.get_mut(&stored).unwrap().size = 2 << 30;
    let parameters = json!({"csi.storage.k8s.io/node-stage-secret-name": "${pvc.name}"});
    world.add::<StorageClass>("", "keyed", json!({"provisioner": CSI_DRIVER, "parameters": parameters}));
    add_source(&world, SHOP, "latest", json!({"allowEmpty": true})).await;
    for (class, mode, reason) in
        [("fast", "Block", "volumeMode"), ("fast", "Filesystem", "2Gi"), ("keyed", "Filesystem", "takes a parameter")]
    {
        add_claim(&world, "db", class, mode);
        world.until(reason, || has_event(&world, reason)).await;
        assert!(world.sim.list::<VolumeRestore>().is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn a_claim_waits_for_its_consumer_and_for_a_restore_that_succeeds() {
    let (world, _tasks) = World::start();
    world.back_up("first").await;
    add_late_class(&world);
    let claim = add_claim(&world, "db", "late", "Filesystem");
    add_source(&world, SHOP, "latest", json!({})).await;
    sleep(PASSES).await;
    assert!(world.sim.list::<VolumeRestore>().is_empty());
    world.data().jobs_fail = true;
    let select =
        |claim: &mut PersistentVolumeClaim| _ = claim.annotations_mut().insert(SELECTED_NODE.into(), "a".into());
    world.sim.edit(SHOP, "db", select).unwrap();
    world.until("it reports the failure", || has_event(&world, "to try again")).await;
    assert_eq!(reserved_for(&world, &claim), None);
    let name = names::temporary(&claim.uid().unwrap());
    assert_eq!(world.sim.get::<PersistentVolumeClaim>(SHOP, &name).unwrap().annotations()[SELECTED_NODE], "a");
    world.data().jobs_fail = false;
    world.sim.delete::<VolumeRestore>(SHOP, &name);
    populated(&world, &claim).await;
}

#[tokio::test(start_paused = true)]
async fn a_volume_that_the_temporary_claim_only_names_is_not_rebound() {
    let (world, _tasks) = World::start();
    let claim = add_claim(&world, "new", "fast", "Filesystem");
    let name = names::temporary(&claim.uid().unwrap());
    let restore: VolumeRestore = world.add(SHOP, &name, json!(crate::model::populate::restore(&claim, "s3", None)));
    let mut temporary = json!(crate::model::populate::temporary(&claim, &restore));
    temporary["spec"]["volumeName"] = json!("pvc-db");
    temporary["status"] = json!({"phase": "Bound"});
    world.add::<PersistentVolumeClaim>(SHOP, &name, temporary);
    add_source(&world, SHOP, "latest", json!({})).await;
    world.until("it waits", || has_event(&world, "is not bound yet")).await;
    assert_eq!(reserved_for(&world, &claim), None);
}

#[tokio::test(start_paused = true)]
async fn a_restore_with_metadata_needs_no_pod() {
    let (world, _tasks) = World::start();
    let stored = world.back_up("first").await;
    add_late_class(&world);
    world.add::<Node>("", "a", json!({}));
    world.data().needs_node = true;
    let spec = json!({
        "claimName": "copy", "location": "s3", "storedName": stored, "storageClassName": "late", "restoreMetadata": true,
    });
    world.add::<VolumeRestore>(SHOP, "copy", json!({"spec": spec}));
    world.until("it completes", || world.status::<VolumeRestore>(SHOP, "copy")["phase"] == "Completed").await;
    assert!(world.sim.get::<PersistentVolumeClaim>(SHOP, "copy").unwrap().annotations().contains_key(SELECTED_NODE));
}
