//! Reverts. The volume's data is one word, `present`.

use std::collections::BTreeSet;

use ballast_api::control::{RewindStatus, SnapshotStatus, TimeRange};
use ballast_api::k8s::attachments::Published;
use ballast_api::k8s::records::Record as _;
use ballast_api::k8s::{CStorVolume, VolumeRevert, labels};
use ballast_input::time;
use k8s_openapi::api::core::v1::{PersistentVolume, Pod};
use k8s_openapi::api::storage::v1::VolumeAttachment;

use super::csi::{SNAPSHOTS, VolumeSnapshot};
use super::*;

impl World {
    /// Takes the snapshot `good` of that word, and then writes "bad".
    async fn make_a_mistake(&self) {
        self.data().present = "good".into();
        self.add::<VolumeSnapshot>(SHOP, "good", json!({"spec": {"source": {"persistentVolumeClaimName": "db"}}}));
        self.until("it is ready", || self.status::<VolumeSnapshot>(SHOP, "good")["readyToUse"] == true).await;
        self.data().present = "bad".into();
    }

    fn request_revert(&self, name: &str, mut spec: Value) {
        spec.as_object_mut().unwrap().entry("claimName").or_insert(json!("db"));
        self.add::<VolumeRevert>(SHOP, name, json!({"spec": spec}));
    }

    async fn reaches(&self, name: &str, phase: &str) -> Value {
        self.until(phase, || self.status::<VolumeRevert>(SHOP, name)["phase"] == phase).await;
        self.status::<VolumeRevert>(SHOP, name)
    }

    async fn revert(&self, name: &str, spec: Value, phase: &str) -> Value {
        self.request_revert(name, spec);
        self.reaches(name, phase).await
    }

    /// Starts the revert `r`, whose Job writes something and then hangs.
    async fn revert_halfway(&self, spec: Value) {
        self.until("no Job exists", || self.sim.list::<Job>().is_empty()).await;
        self.data().jobs_hang = true;
        self.request_revert("r", spec);
        self.until("its Job exists", || !self.sim.list::<Job>().is_empty()).await;
        let mut data = self.data();
        data.present = "partial".into();
        data.is_marked = true;
        data.is_unfenced = true;
    }

    /// Deletes the revert `r`, and waits until it is gone. A Job that hangs must be stopped.
    async fn cancel(&self) {
        let job = format!("revert-{}", self.sim.get::<VolumeRevert>(SHOP, "r").unwrap().uid().unwrap());
        self.sim.delete::<VolumeRevert>(SHOP, "r");
        self.until("its Job is gone", || self.sim.get::<Job>(OWN, &job).is_none()).await;
        self.data().jobs_hang = false;
        self.until("it is gone", || self.sim.get::<VolumeRevert>(SHOP, "r").is_none()).await;
    }

    /// The volume can be used as it was, and only the source's VolumeSnapshot exists.
    fn assert_unchanged(&self) {
        assert_eq!(self.data().present, "bad");
        assert!(!self.is_held() && !self.data().is_marked);
        assert_eq!(self.sim.list::<VolumeSnapshot>().len(), 1);
    }

    fn is_held(&self) -> bool {
        self.volume_of("db").annotations().contains_key(labels::REVERTING)
    }

    fn attach(&self, nodes: &str) {
        let set = |volume: &mut CStorVolume| _ = volume.annotations_mut().insert(Published::KEY.into(), nodes.into());
        self.sim.edit(OWN, "pvc-db", set).unwrap();
    }

    fn ago(&self, seconds: i64) -> String {
        time::format((self.sim.now().as_second() - seconds).cast_unsigned())
    }

    fn open_window(&self) {
        let now_s = self.sim.now().as_second().cast_unsigned();
        let available = vec![TimeRange { first_s: now_s - 600, last_s: now_s }];
        self.data().rewind = Some(RewindStatus { available, now_s, ..RewindStatus::default() });
        let id = volume_id(&self.volume_of("db")).unwrap();
        self.data().snapshots.entry(id).or_default();
    }
}

const ATTACHED: &str = r#"{"a": {"chapUser": "u", "multiNode": false, "readOnly": false}}"#;

#[tokio::test(start_paused = true)]
async fn a_rewind_survives_a_kill_before_and_after_every_write() {
    for point in 2.. {
        let (world, _tasks) = World::start_with_csi();
        world.sim.delete::<VolumeBackupLocation>(OWN, "s3");
        world.data().present = "bad".into();
        world.open_window();
        let kill = Fault::nth(point / 2).writes().freeze();
        world.sim.fault(if point % 2 == 0 { kill } else { kill.applied() });
        let time = world.ago(60);
        let status = world.revert("rewind", json!({"time": time, "keepBefore": false}), "Completed").await;
        assert_eq!((world.data().present.clone(), &status["beforeSnapshotName"]), (time.clone(), &Value::Null));
        let taken = BTreeSet::from_iter(world.data().images.values().cloned());
        assert_eq!(taken, [time, "bad".into()].into());

        world.until("the Job is gone", || world.sim.list::<Job>().is_empty()).await;
        let volume = world.volume_of("db");
        assert_eq!([world.sim.list::<VolumeSnapshot>().len(), world.snapshot_count(), volume.labels().len()], [0; 3]);
        assert_eq!(
            Vec::from_iter(volume.annotations().keys()),
            ["openebs.io/content", "openebs.io/revert-periods", SNAPSHOTS]
        );
        if world.sim.faults_injected() == 0 {
            assert!(point > 25, "only {point} kill points");
            break;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn reverts_wait_for_the_detach_and_then_run_in_order() {
    let (world, _tasks) = World::start_with_csi();
    world.make_a_mistake().await;
    world.open_window();
    world.attach(ATTACHED);
    let volumes = json!([{"name": "v", "persistentVolumeClaim": {"claimName": "db"}}]);
    world.add::<Pod>(SHOP, "mysql-0", json!({"spec": {"volumes": volumes}}));
    world.add::<VolumeAttachment>("", "a", json!({"spec": {"source": {"persistentVolumeName": "pvc-db"}}}));
    assert!(says(&world.revert("z", json!({"snapshotName": "good"}), "WaitingForDetach").await, "mysql-0"));
    sleep(MINUTE).await;
    let time = world.ago(90);
    world.request_revert("a", json!({"time": time}));
    world.attach("{}");
    sleep(MINUTE).await;
    let second = world.status::<VolumeRevert>(SHOP, "a");
    assert!(!world.is_held() && says(&second, "VolumeRevert z") && second["sourceSnapshotName"].is_string());

    world.sim.delete::<VolumeAttachment>("", "a");
    let before = world.reaches("a", "Completed").await["beforeSnapshotName"].take();
    assert_eq!(world.data().present, time);
    world.revert("undo", json!({"snapshotName": before}), "Completed").await;
    assert_eq!(world.data().present, "good");
}

#[tokio::test(start_paused = true)]
async fn a_failed_or_deleted_revert_is_undone_despite_a_kill_at_every_write() {
    for is_deleted in [false, true] {
        for point in 2.. {
            let (world, _tasks) = World::start_with_csi();
            world.sim.delete::<VolumeBackupLocation>(OWN, "s3");
            world.make_a_mistake().await;
            world.revert_halfway(json!({"snapshotName": "good"})).await;
            let kill = Fault::nth(point / 2).writes().freeze();
            world.sim.fault(if point % 2 == 0 { kill } else { kill.applied() });
            if is_deleted {
                world.cancel().await;
            } else {
                world.data().jobs_fail = true;
                world.data().jobs_hang = false;
                let failed = world.reaches("r", "Failed").await;
                assert!(says(&failed, "bad luck. This revert has changed nothing") && failed["startTime"].is_null());
                world.until("it is released", || !world.is_held()).await;
            }
            world.assert_unchanged();
            assert_eq!(world.snapshot_count(), 0, "a late rollback would find the base");
            world
                .until("only a failed Job is left", || world.sim.list::<Job>().len() == usize::from(!is_deleted))
                .await;
            if world.sim.faults_injected() == 0 {
                assert!(point > 20, "only {point} kill points");
                break;
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_revert_can_be_cancelled_at_any_time_before_it_completes() {
    for seconds in 0.. {
        let (world, _tasks) = World::start_with_csi();
        world.make_a_mistake().await;
        world.request_revert("r", json!({"snapshotName": "good", "keepBefore": false}));
        sleep(Duration::from_millis(1000 * seconds + 100)).await;
        if world.status::<VolumeRevert>(SHOP, "r")["phase"] == "Completed" {
            assert!(seconds > 4);
            break;
        }
        world.cancel().await;
        world.assert_unchanged();
    }
}

#[tokio::test(start_paused = true)]
async fn an_undo_keeps_a_newer_snapshot_and_needs_no_pvc() {
    let (world, _tasks) = World::start_with_csi();
    world.make_a_mistake().await;
    world.revert_halfway(json!({"snapshotName": "good"})).await;
    let newer = SnapshotStatus { name: "newer".into(), ..SnapshotStatus::default() };
    world.data().snapshots.values_mut().for_each(|held| held.push(newer.clone()));
    world.sim.delete::<PersistentVolumeClaim>(SHOP, "db");
    world.cancel().await;
    world.assert_unchanged();
    assert_eq!(Vec::from_iter(world.data().snapshots.values().flatten()), [&newer]);
}

#[tokio::test(start_paused = true)]
async fn a_kept_volume_is_undone_too() {
    use ballast_api::k8s::{records, undelete};
    let (world, _tasks) = World::start_with_csi();
    world.make_a_mistake().await;
    world.revert_halfway(json!({"snapshotName": "good"})).await;
    world.sim.delete::<PersistentVolumeClaim>(SHOP, "db");
    let kept =
        [(records::SNAPSHOTS_ONLY, "true"), (undelete::KEPT, "{}")].map(|(key, value)| (key.into(), value.into()));
    world.sim.edit(OWN, "pvc-db", |volume: &mut CStorVolume| volume.annotations_mut().extend(kept.clone())).unwrap();
    world.cancel().await;
    world.assert_unchanged();
}

#[tokio::test(start_paused = true)]
async fn a_backup_is_not_purged_while_a_revert_reads_it() {
    let (world, _tasks) = World::start_with_csi();
    world.make_a_mistake().await;
    world.back_up("first").await;
    world.add::<PersistentVolumeClaim>(SHOP, "new", json!({"spec": {}}));
    world.revert_halfway(json!({"claimName": "new", "backupName": "first"})).await;
    world.purge("first");
    sleep(MINUTE).await;
    assert!(says(&world.status::<VolumeBackup>(SHOP, "first"), "still needs") && world.sim.list::<Job>().len() == 1);
    world.cancel().await;
    world.until("it is purged", || world.stored().is_empty()).await;
}

#[tokio::test(start_paused = true)]
async fn a_rewind_that_does_not_fit_changes_nothing_and_keeps_its_second() {
    let (world, _tasks) = World::start_with_csi();
    world.data().present = "bad".into();
    world.open_window();
    world.data().pool_is_full = true;
    let time = world.ago(60);
    let refused = world.revert("r", json!({"time": time}), "Failed").await;
    assert!(says(&refused, "no space. This revert has changed nothing") && refused["beforeSnapshotName"].is_null());
    world.assert_unchanged();

    world.data().rewind = None;
    world.data().pool_is_full = false;
    world.revert("again", json!({"snapshotName": refused["sourceSnapshotName"]}), "Completed").await;
    assert_eq!(world.data().present, time);
}

#[tokio::test(start_paused = true)]
async fn a_revert_that_cannot_be_undone_keeps_the_volume_until_another_completes() {
    let (world, _tasks) = World::start_with_csi();
    world.make_a_mistake().await;
    world.data().undo_fails = true;
    world.data().jobs_fail = true;
    let failed = world.revert("r", json!({"snapshotName": "good", "keepBefore": false}), "Failed").await;
    assert!(says(&failed, "partly reverted") && world.data().present == "partial");
    assert_eq!(world.volume_of("db").annotations()[labels::REVERT_WRITING].split(',').count(), 2);
    world.request_backup("partial");
    sleep(MINUTE).await;
    assert!(says(&world.status::<VolumeBackup>(SHOP, "partial"), "being reverted"));
    let during = world.ago(5);
    let place = |volume: &mut CStorVolume| {
        let config = "[{name: StoragePoolClaim, value: pools}, {name: TargetNodeSelector, value: 'a: b'}]";
        volume.annotations_mut().insert(labels::CONFIG.into(), config.into());
    };
    world.sim.edit(OWN, "pvc-db", place).unwrap();

    world.data().jobs_hang = true;
    world.revert("deleted", json!({"snapshotName": "good"}), "Running").await;
    world.until("its Job exists", || world.sim.list::<Job>().len() == 3).await;
    let is_placed = |job: &Job| json!(job)["spec"]["template"]["spec"]["nodeSelector"] == json!({"a": "b"});
    assert!(world.sim.list::<Job>().iter().any(is_placed));
    let labels = world.sim.list::<Job>()[0].labels().clone();
    world.add::<Pod>(OWN, "late", json!({"metadata": {"labels": labels}, "status": {"phase": "Unknown"}}));
    assert!(world.sim.delete::<VolumeRevert>(SHOP, "deleted") && world.sim.delete::<VolumeRevert>(SHOP, "r"));
    sleep(MINUTE).await;
    assert!(world.is_held() && world.sim.list::<Job>().is_empty() && world.snapshot_count() == 0);

    world.data().jobs_hang = false;
    world.data().jobs_fail = false;
    world.request_revert("r", json!({"snapshotName": failed["beforeSnapshotName"], "keepBefore": false}));
    sleep(MINUTE).await;
    assert!(says(&world.status::<VolumeRevert>(SHOP, "r"), "pod late"));
    world.sim.delete::<Pod>(OWN, "late");
    assert_eq!(world.reaches("r", "Completed").await["beforeSnapshotName"], failed["beforeSnapshotName"]);
    assert!(says(&world.revert("during", json!({"time": during}), "Failed").await, "only part"));
    sleep(MINUTE).await;
    assert!(!crate::model::revert::was_incomplete(&world.volume_of("db"), world.sim.now().as_second().cast_unsigned()));
    assert!(!world.is_held() && world.data().present == "bad");
}

#[tokio::test(start_paused = true)]
async fn a_revert_that_never_writes_releases_the_volume_and_does_not_wait_for_ever() {
    let (world, _tasks) = World::start_with_csi();
    world.make_a_mistake().await;
    world.data().snapshots_hang = true;
    world.revert("deleted", json!({"snapshotName": "good"}), "Running").await;
    assert!(world.is_held() && world.sim.delete::<VolumeRevert>(SHOP, "deleted"));
    world.until("it is released", || !world.is_held()).await;
    world.request_revert("stuck", json!({"snapshotName": "good"}));
    sleep(11 * MINUTE).await;
    assert!(says(&world.status::<VolumeRevert>(SHOP, "stuck"), "gave up") && !world.is_held());

    world.attach(ATTACHED);
    world.request_revert("forgotten", json!({"snapshotName": "good"}));
    sleep(61 * MINUTE).await;
    assert!(says(&world.status::<VolumeRevert>(SHOP, "forgotten"), "within an hour") && world.data().present == "bad");
}

#[tokio::test(start_paused = true)]
async fn a_revert_to_a_backup_replaces_the_data_unless_the_backup_is_damaged() {
    let (world, _tasks) = World::start_with_csi();
    world.make_a_mistake().await;
    let stored = world.back_up("first").await;
    world.data().damaged.push(stored.clone());
    assert!(says(&world.revert("damaged", json!({"backupName": "first"}), "Failed").await, "changed nothing"));
    assert!(!world.is_held() && world.data().present == "bad");

    world.data().damaged.clear();
    world.add::<PersistentVolumeClaim>(SHOP, "new", json!({"spec": {}}));
    world.revert("blank", json!({"claimName": "new", "backupName": "first"}), "Completed").await;
    assert_eq!(world.data().present, stored);
    assert_eq!(world.volume_of("new").annotations()["openebs.io/content"], "used");
}

#[tokio::test(start_paused = true)]
async fn a_source_that_is_not_the_claims_own_is_refused() {
    let (world, _tasks) = World::start_with_csi();
    world.make_a_mistake().await;
    world.open_window();
    for (namespace, claim) in [(SHOP, "other"), ("blog", "posts")] {
        world.add::<PersistentVolumeClaim>(namespace, claim, json!({"spec": {}}));
        world.add::<VolumeSnapshot>(
            namespace,
            claim,
            json!({"spec": {"source": {"persistentVolumeClaimName": claim}}}),
        );
        world.until("it is bound", || world.sim.get::<CStorVolume>(OWN, &format!("pvc-{claim}")).is_some()).await;
    }
    world.add::<VolumeSnapshot>(SHOP, "forged", json!({"status": world.status::<VolumeSnapshot>(SHOP, "good")}));
    let status = json!({"phase": "Completed", "storedName": "k8s.blog.posts.1"});
    world.add::<VolumeBackup>(SHOP, "forged", json!({"spec": {"claimName": "db", "location": "s3"}, "status": status}));
    let iscsi = json!({"iscsi": {"iqn": format!("{}pvc-other", labels::IQN_PREFIX)}});
    let to_in_tree = |volume: &mut PersistentVolume| {
        let spec = volume.spec.as_mut().unwrap();
        (spec.csi, spec.iscsi) = (None, serde_json::from_value(iscsi["iscsi"].clone()).ok());
    };
    world.sim.edit("", "pvc-other", to_in_tree).unwrap();
    let cases = [
        (json!({"snapshotName": "posts"}), "does not exist in this namespace"),
        (json!({"claimName": "posts", "snapshotName": "good"}), "does not exist in this namespace"),
        (json!({"snapshotName": "other"}), "not a snapshot of this PVC"),
        (json!({"snapshotName": "forged"}), "not bound"),
        (json!({"backupName": "forged"}), "sharedRestores"),
        (json!({"claimName": "other", "snapshotName": "other"}), "in-tree"),
        (json!({"snapshotName": "good", "backupName": "forged"}), "exactly one"),
        (json!({"snapshotName": "good", "volumeSnapshotClassName": "a-foreign-class"}), "no VolumeSnapshotClass"),
        (json!({"time": "5 minutes ago"}), "RFC 3339"),
        (json!({"time": world.ago(-3600)}), "in the future"),
        (json!({"time": world.ago(3600)}), "outside the volume's rewind window"),
    ];
    for (number, (spec, text)) in cases.into_iter().enumerate() {
        let status = world.revert(&format!("r{number}"), spec, "Failed").await;
        assert!(says(&status, text) && !world.is_held(), "{status}");
    }
    assert!(world.data().present == "bad" && world.sim.list::<VolumeSnapshot>().len() == 4);
}

#[tokio::test(start_paused = true)]
async fn backups_do_not_wait_for_the_crd_of_reverts() {
    let (world, _tasks) = World::start_with_csi();
    world.sim.fault(Fault::every(1).kind("volumereverts").status(404));
    world.make_a_mistake().await;
    world.back_up("first").await;
    world.until("its Job is gone", || world.sim.list::<Job>().is_empty()).await;
    world.sim.clear_faults();
    world.revert("r", json!({"snapshotName": "good"}), "Completed").await;
}

#[tokio::test(start_paused = true)]
async fn requests_that_velero_has_restored_are_not_run_again() {
    let (world, _tasks) = World::start_with_csi();
    let stored = world.back_up("first").await;
    world.make_a_mistake().await;
    let restored = |spec: Value| json!({"metadata": {"labels": {"velero.io/restore-name": "r"}}, "spec": spec});
    world.add::<VolumeRevert>(SHOP, "old", restored(json!({"claimName": "db", "snapshotName": "good"})));
    world.add::<VolumeBackup>(SHOP, "old", restored(json!({"claimName": "db", "location": "s3"})));
    let spec = json!({"claimName": "copy", "location": "s3", "storedName": stored});
    world.add::<VolumeRestore>(SHOP, "old", restored(spec));
    sleep(MINUTE).await;
    for status in [
        world.status::<VolumeRevert>(SHOP, "old"),
        world.status::<VolumeBackup>(SHOP, "old"),
        world.status::<VolumeRestore>(SHOP, "old"),
    ] {
        assert!(status["phase"] == "Failed" && says(&status, "Velero"), "{status}");
    }
    world.assert_unchanged();
    assert!(world.sim.get::<PersistentVolumeClaim>(SHOP, "copy").is_none());
    assert_eq!(world.stored(), [stored]);
}

#[tokio::test(start_paused = true)]
async fn a_revert_fails_with_the_reason_if_the_snapshot_crds_are_missing() {
    let (world, _tasks) = World::start_with_csi();
    world.open_window();
    for kind in ["volumesnapshots", "volumesnapshotclasses"] {
        world.sim.fault(Fault::every(1).kind(kind).status(404));
    }
    let status = world.revert("time", json!({"time": world.ago(60)}), "Failed").await;
    assert!(says(&status, "no such CRD") && !world.is_held(), "{status}");
    let status = world.revert("snapshot", json!({"snapshotName": "good"}), "Failed").await;
    assert!(says(&status, "does not exist") && !world.is_held(), "{status}");
}
