//! The controllers in a simulated cluster.

mod continuous;
mod csi;
mod groups;
mod locations;
mod revert;
mod safety;
mod sources;
mod standby;
mod world;

use std::time::Duration;

use ballast_api::k8s::backup::RESTORING;
use ballast_api::k8s::backup::extended::{VolumeBackup, VolumeBackupLocation, VolumeRestore, VolumeSchedule};
use ballast_api::k8s::records::volume_id;
use ballast_apisim::Fault;
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::api::{ApiResource, DynamicObject, GroupVersionKind, ListParams, Patch, PatchParams};
use kube::{Api, ResourceExt as _};
use serde_json::{Value, json};
use tokio::time::sleep;

use self::world::{OWN, SHOP, World};

const MINUTE: Duration = Duration::from_secs(60);

impl World {
    fn request_backup(&self, name: &str) {
        self.add::<VolumeBackup>(SHOP, name, json!({"spec": {"claimName": "db", "location": "s3"}}));
    }

    /// Returns the stored name.
    async fn back_up(&self, name: &str) -> String {
        self.request_backup(name);
        self.until("the backup completes", || self.status::<VolumeBackup>(SHOP, name)["phase"] == "Completed").await;
        self.status::<VolumeBackup>(SHOP, name)["storedName"].as_str().unwrap().to_owned()
    }

    /// Returns the status once it has this phase, and a message unless it has completed.
    async fn restore(&self, (namespace, claim): (&str, &str), stored: &str, phase: &str) -> Value {
        let spec = json!({"claimName": claim, "location": "s3", "storedName": stored});
        self.add::<VolumeRestore>(namespace, claim, json!({"spec": spec}));
        let status = || self.status::<VolumeRestore>(namespace, claim);
        self.until(phase, || status()["phase"] == phase && (phase == "Completed" || status()["message"] != "")).await;
        status()
    }

    fn purge(&self, name: &str) {
        self.sim.edit(SHOP, name, |backup: &mut VolumeBackup| backup.spec.purge = true).unwrap();
    }

    fn backups_in(&self, phase: &str) -> usize {
        self.sim.list::<VolumeBackup>().iter().filter(|backup| crate::model::phase_of(backup) == phase).count()
    }
}

fn says(status: &Value, text: &str) -> bool {
    status["message"].as_str().is_some_and(|message| message.contains(text))
}

#[tokio::test(start_paused = true)]
async fn a_lifecycle_survives_a_kill_before_and_after_every_write() {
    for point in 2.. {
        let (world, _tasks) = World::start();
        let kill = Fault::nth(point / 2).writes().freeze();
        world.sim.fault(if point % 2 == 0 { kill } else { kill.applied() });
        world.back_up("first").await;
        let second = world.back_up("second").await;
        world.purge("first");
        world.restore((SHOP, "copy"), &second, "Completed").await;
        let is_clean = || world.sim.list::<Job>().is_empty() && world.sim.list::<VolumeBackup>().len() == 1;
        world.until("only the second backup is left", || is_clean() && world.snapshot_count() == 1).await;

        let copy = world.volume_of("copy");
        assert_eq!(world.data().restored[&volume_id(&copy).unwrap()], second);
        assert_eq!(json!(copy.annotations()), json!({"openebs.io/content": "used"}));
        assert!(world.sim.get::<PersistentVolumeClaim>(SHOP, "copy").unwrap().annotations().is_empty());
        assert_eq!(world.stored(), [second]);
        if world.sim.faults_injected() == 0 {
            assert!(point > 40, "only {point} kill points");
            break;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn deleting_objects_frees_jobs_and_snapshots_but_keeps_stored_backups() {
    let (world, _tasks) = World::start();
    let stored = world.back_up("first").await;
    world.data().jobs_hang = true;
    world.request_backup("second");
    world.request_backup("third");
    sleep(MINUTE).await;
    assert_eq!((world.backups_in("Running"), world.backups_in("Pending"), world.snapshot_count()), (1, 1, 3));
    for name in ["first", "second", "third"] {
        assert!(world.sim.delete::<VolumeBackup>(SHOP, name));
    }
    world.until("all is freed", || world.sim.list::<Job>().is_empty() && world.snapshot_count() == 0).await;
    assert_eq!(world.status::<VolumeBackupLocation>(OWN, "s3")["backups"], json!([&stored]));
    assert_eq!(world.stored(), [stored]);
}

#[tokio::test(start_paused = true)]
async fn a_failed_restore_never_releases_its_volume() {
    let (world, _tasks) = World::start();
    let stored = world.back_up("first").await;
    world.data().jobs_fail = true;
    assert!(says(&world.restore((SHOP, "copy"), &stored, "Failed").await, "bad luck"));
    world.data().jobs_fail = false;
    world.add::<VolumeBackup>(SHOP, "partial", json!({"spec": {"claimName": "copy", "location": "s3"}}));
    world.sim.delete::<VolumeRestore>(SHOP, "copy");
    sleep(MINUTE).await;
    assert!(world.volume_of("copy").annotations().contains_key(RESTORING));
    assert!(says(&world.status::<VolumeBackup>(SHOP, "partial"), "not been restored"));
}

#[tokio::test(start_paused = true)]
async fn a_restore_writes_only_to_a_volume_that_was_created_for_it() {
    let (world, _tasks) = World::start();
    let stored = world.back_up("first").await;
    assert!(says(&world.restore((SHOP, "db"), &stored, "Failed").await, "already exists"));
    assert!(says(&world.restore((SHOP, "typo"), "k8s.shop.db.0", "Failed").await, "no backup"));
    world.data().drops_annotation = true;
    assert!(says(&world.restore((SHOP, "copy"), &stored, "Failed").await, "does NOT hold the backup"));
    assert!(world.data().restored.is_empty());
}

#[tokio::test(start_paused = true)]
async fn another_namespace_gets_a_backup_only_when_it_is_shared() {
    let (world, _tasks) = World::start();
    let stored = world.back_up("first").await;
    assert!(says(&world.restore(("blog", "copy"), &stored, "Pending").await, "sharedRestores"));
    let claim = json!({"spec": {"volumeName": "pvc-db"}, "status": {"phase": "Bound"}});
    world.add::<PersistentVolumeClaim>("blog", "db", claim);
    let spec = json!({"claimName": "db", "location": "s3"});
    world.add::<VolumeBackup>("blog", "same-volume", json!({"spec": spec}));
    let purged = json!({"spec": spec, "status": {"phase": "Purging", "storedName": stored}});
    world.add::<VolumeBackup>("blog", "same-name", purged);
    sleep(MINUTE).await;
    assert!(says(&world.status::<VolumeBackup>("blog", "same-volume"), "not bound"));
    assert!(says(&world.status::<VolumeBackup>("blog", "same-name"), "another namespace"));
    assert!(world.sim.get::<PersistentVolumeClaim>("blog", "copy").is_none());

    let rule = serde_json::from_value(json!({"from": SHOP, "to": "blog"})).unwrap();
    world.sim.edit(OWN, "s3", |location: &mut VolumeBackupLocation| location.spec.shared_restores.push(rule)).unwrap();
    world.until("it is restored", || world.status::<VolumeRestore>("blog", "copy")["phase"] == "Completed").await;
    assert_eq!(world.stored(), [stored]);
}

#[tokio::test(start_paused = true)]
async fn failures_do_not_displace_good_backups() {
    let (world, _tasks) = World::start();
    let spec = json!({"schedule": "* * * * *", "keep": 2, "backup": {"location": "s3"}});
    world.add::<VolumeSchedule>(SHOP, "often", json!({"spec": spec}));
    world.until("the first run", || world.stored().len() == 1).await;
    let first = world.stored().remove(0);
    world.until("the first expires", || !world.stored().contains(&first)).await;
    let good = world.stored();
    assert_eq!(good.len(), 2);

    world.data().jobs_fail = true;
    sleep(6 * MINUTE).await;
    assert_eq!((world.stored(), world.backups_in("Completed"), world.backups_in("Failed")), (good, 2, 3));
    assert_eq!(world.snapshot_count(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_schedule_waits_for_its_last_run_and_keeps_the_newest() {
    let (world, _tasks) = World::start();
    let kind = ApiResource::from_gvk(&GroupVersionKind::gvk("snapshot.storage.k8s.io", "v1", "VolumeSnapshot"));
    let api = Api::<DynamicObject>::namespaced_with(world.sim.client("snapshot-controller"), SHOP, &kind);
    let names = async || Vec::from_iter(api.list(&ListParams::default()).await.unwrap().iter().map(|s| s.name_any()));
    world.add::<VolumeSchedule>(SHOP, "often", json!({"spec": {"schedule": "* * * * *", "keep": 1, "snapshot": {}}}));
    world.add::<VolumeSchedule>(SHOP, "typo", json!({"spec": {"schedule": "* * *", "keep": 1, "snapshot": {}}}));
    world.until("a run is skipped", || says(&world.status::<VolumeSchedule>(SHOP, "often"), "has not finished")).await;
    assert_eq!(world.status::<VolumeSchedule>(SHOP, "typo")["phase"], "Invalid");
    let [first] = names().await.try_into().unwrap();

    let ready = Patch::Merge(json!({"status": {"readyToUse": true}}));
    api.patch_status(&first, &PatchParams::default(), &ready).await.unwrap();
    sleep(2 * MINUTE).await;
    let [_, second] = names().await.try_into().unwrap();
    api.patch_status(&second, &PatchParams::default(), &ready).await.unwrap();
    sleep(MINUTE).await;
    assert_eq!(names().await[0], second);

    for name in ["adopted-1", "adopted-2"] {
        let mut adopted =
            DynamicObject::new(name, &kind).data(json!({"spec": {"source": {"volumeSnapshotContentName": name}}}));
        adopted.labels_mut().insert("openebs.io/schedule".into(), "often".into());
        api.create(&kube::api::PostParams::default(), &adopted).await.unwrap();
        api.patch_status(name, &PatchParams::default(), &ready).await.unwrap();
    }
    sleep(2 * MINUTE).await;
    assert_eq!(names().await[..2], ["adopted-1", "adopted-2"], "they may be of different volumes");
}

#[tokio::test(start_paused = true)]
async fn the_controllers_start_when_the_crds_appear() {
    let (world, _tasks) = World::start();
    world.sim.fault(Fault::every(1).kind("volumeschedules").status(404));
    world.request_backup("first");
    sleep(MINUTE).await;
    assert!(world.stored().is_empty());
    world.sim.clear_faults();
    world.until("the backup completes", || world.backups_in("Completed") == 1).await;
}
