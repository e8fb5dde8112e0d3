//! Schedules with `spec.continuous`, and their workers.

use ballast_api::SnapshotId;
use ballast_api::control::SnapshotStatus;
use ballast_api::k8s::CStorVolume;
use ballast_api::k8s::labels::REVERT_WRITING;
use k8s_openapi::ByteString;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{Pod, Secret};

use super::*;

/// Two usable PVCs, of which `log` is blank, and one that is being restored.
async fn start(group: Value) -> (std::sync::Arc<World>, tokio::task::JoinSet<()>) {
    let (world, tasks) = World::start();
    let spec = json!({"storageClassName": "fast"});
    world.add::<PersistentVolumeClaim>(SHOP, "log", json!({"spec": spec}));
    let restoring = json!({"metadata": {"annotations": {RESTORING: "uid"}}, "spec": spec});
    world.add::<PersistentVolumeClaim>(SHOP, "copy", restoring);
    world.add::<Secret>(OWN, "ballast-tls-control", json!({"data": {"mode": ByteString(b"required".to_vec())}}));
    sleep(Duration::from_secs(2)).await;
    let spec =
        json!({"schedule": "0 0 29 2 *", "keep": 1, "backup": {"location": "s3"}, "group": group, "continuous": {}});
    world.add::<VolumeSchedule>(SHOP, "live", json!({ "spec": spec }));
    sleep(MINUTE).await;
    (world, tasks)
}

fn shippers(world: &World) -> Vec<Deployment> {
    world.sim.list()
}

fn pod(worker: &Deployment) -> Value {
    json!(worker)["spec"]["template"]["spec"].take()
}

fn members(worker: &Deployment) -> Vec<Value> {
    let order: Value = serde_json::from_str(pod(worker)["containers"][0]["args"][4].as_str().unwrap()).unwrap();
    order["work"]["ship"]["members"].as_array().unwrap().clone()
}

fn reports(world: &World, text: &str) -> bool {
    says(&world.status::<VolumeSchedule>(SHOP, "live")["continuous"], text)
}

#[tokio::test(start_paused = true)]
async fn a_group_has_one_shipper_that_outlasts_faults_and_follows_its_secret() {
    let (world, _tasks) = start(json!({})).await;
    let before = shippers(&world);
    let [worker] = before.as_slice() else { panic!("{before:?}") };
    let group = members(worker);
    assert_eq!([&group[0]["prefix"], &group[1]["prefix"]], [&json!("k8s.shop.db."), &json!("k8s.shop.log.")]);
    assert_eq!(group[1]["labels"]["unused"], "false");
    let ids = ["db", "log"].map(|claim| volume_id(&world.volume_of(claim)).unwrap().to_string());
    assert_eq!(worker.annotations()["openebs.io/worker-volumes"], ids.join(","));
    assert!(pod(worker)["volumes"].to_string().contains(&format!("\"{}-tls\"", worker.name_any())));
    assert_eq!(worker.labels()["app"], "ballast-backup", "the pools' network policy admits this label");

    let fail = |volume: &mut CStorVolume| {
        volume.status.as_mut().unwrap().leader = None;
        volume.annotations_mut().insert(REVERT_WRITING.into(), "uid".into());
    };
    world.sim.edit(OWN, "pvc-log", fail).unwrap();
    sleep(MINUTE).await;
    let elect = |volume: &mut CStorVolume| volume.status.as_mut().unwrap().leader = Some("pool".into());
    world.sim.edit(OWN, "pvc-log", elect).unwrap();
    sleep(MINUTE).await;
    assert_eq!(shippers(&world), before);

    let rotate = |secret: &mut Secret| secret.data = Some([("passphrase".into(), ByteString(vec![b'x']))].into());
    world.sim.edit(OWN, "keys", rotate).unwrap();
    world.until("the pod is replaced", || shippers(&world)[0].spec.template != worker.spec.template).await;
}

#[tokio::test(start_paused = true)]
async fn shippers_stop_when_the_schedule_may_not_upload() {
    let (world, _tasks) = start(Value::Null).await;
    assert_eq!(shippers(&world).iter().map(|worker| members(worker).len()).collect::<Vec<_>>(), [1, 1]);
    world.sim.edit(SHOP, "live", |schedule: &mut VolumeSchedule| schedule.spec.suspend = true).unwrap();
    world.until("they are suspended", || shippers(&world).is_empty() && reports(&world, "suspended")).await;
    world.sim.edit(SHOP, "live", |schedule: &mut VolumeSchedule| schedule.spec.suspend = false).unwrap();
    world.until("they resume", || shippers(&world).len() == 2).await;
    let revoke = |location: &mut VolumeBackupLocation| location.spec.namespaces = vec!["blog".into()];
    world.sim.edit(OWN, "s3", revoke).unwrap();
    world.until("they lose access", || shippers(&world).is_empty() && reports(&world, "spec.namespaces")).await;
    world.sim.edit(SHOP, "live", |schedule: &mut VolumeSchedule| schedule.spec.backup = None).unwrap();
    world.until("it is invalid", || says(&world.status::<VolumeSchedule>(SHOP, "live"), "needs spec.backup")).await;
}

#[tokio::test(start_paused = true)]
async fn only_the_snapshots_of_ended_streams_are_deleted() {
    let (world, _tasks) = start(json!({})).await;
    let [live, ended] = ["shop/live", "shop/ended"].map(ballast_standby::stream_prefix);
    for claim in ["db", "log"] {
        let held = [live.as_str(), ended.as_str(), "standby/", "user-"].map(|prefix| SnapshotStatus {
            snapshot: SnapshotId::random().to_bytes(),
            name: format!("{prefix}1"),
            ..SnapshotStatus::default()
        });
        let volume = volume_id(&world.volume_of(claim)).unwrap();
        world.data().snapshots.insert(volume, held.to_vec());
    }
    sleep(MINUTE).await;
    assert_eq!(world.snapshot_count(), 6);
    world.sim.delete::<PersistentVolumeClaim>(SHOP, "log");
    world.until("the kept volume is clean", || world.snapshot_count() == 5).await;
    world.sim.delete::<VolumeSchedule>(SHOP, "live");
    world.until("the stream has ended", || shippers(&world).is_empty() && world.snapshot_count() == 4).await;
    assert!(world.data().snapshots.values().flatten().all(|held| !held.name.starts_with("shipping/")));
}

#[tokio::test(start_paused = true)]
async fn a_switchover_reaches_the_shipper_only_while_no_pod_uses_a_member() {
    let (world, _tasks) = start(json!({})).await;
    let is_ordered = || pod(&shippers(&world)[0])["containers"][0]["args"][4].as_str().unwrap().contains("monday");
    let user =
        json!({"spec": {"containers": [], "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "log"}}]}});
    world.add::<Pod>(SHOP, "writer", user.clone());
    let request = |it: &mut VolumeSchedule| it.spec.continuous.as_mut().unwrap().switchover = Some("monday".into());
    world.sim.edit(SHOP, "live", request).unwrap();
    world.until("it names the pod", || reports(&world, "stop the pods that use PVC log: writer")).await;
    assert!(!is_ordered());
    world.sim.delete::<Pod>(SHOP, "writer");
    world.until("the shipper is told", is_ordered).await;
    let status = world.status::<VolumeSchedule>(SHOP, "live")["continuous"].take();
    assert!(status["switchover"].is_null(), "no upload was reported");
    assert_eq!(status["uploads"][0]["claims"], json!(["db", "log"]));
    world.add::<Pod>(SHOP, "again", user);
    world.until("the order is withdrawn", || !is_ordered()).await;
}

#[tokio::test(start_paused = true)]
async fn a_promoted_state_waits_a_day_for_its_shipper() {
    let (world, _tasks) = World::start();
    sleep(MINUTE).await;
    let name = format!("{}1", ballast_api::standby::PROMOTED_PREFIX);
    let now_ms = crate::services::Services::now(&*world).as_millisecond().cast_unsigned();
    let held = [now_ms, now_ms - 25 * 3_600_000].map(|taken_ms| SnapshotStatus {
        snapshot: SnapshotId::random().to_bytes(),
        name: name.clone(),
        taken_ms,
        ..SnapshotStatus::default()
    });
    let volume = volume_id(&world.volume_of("db")).unwrap();
    world.data().snapshots.insert(volume, held.to_vec());
    sleep(2 * MINUTE).await;
    assert_eq!(world.data().snapshots[&volume], held[..1]);
}
