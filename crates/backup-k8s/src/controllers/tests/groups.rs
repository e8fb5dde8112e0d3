//! Schedules with `spec.group`.

use super::*;

async fn start(spec: Value) -> (std::sync::Arc<World>, tokio::task::JoinSet<()>) {
    let (world, tasks) = World::start();
    world.add::<PersistentVolumeClaim>(SHOP, "log", json!({"spec": {"storageClassName": "fast"}}));
    sleep(Duration::from_secs(2)).await;
    world.add::<VolumeSchedule>(SHOP, "often", json!({ "spec": spec }));
    (world, tasks)
}

fn backups() -> Value {
    json!({"schedule": "* * * * *", "keep": 1, "backup": {"location": "s3"}, "group": {}})
}

impl World {
    /// The sorted uids of the completed backups, which are also the ids of their snapshots.
    fn completed(&self) -> Vec<String> {
        let all = self.sim.list::<VolumeBackup>().into_iter();
        let mut uids: Vec<_> =
            all.filter(|one| crate::model::phase_of(one) == "Completed").flat_map(|one| one.uid()).collect();
        uids.sort();
        uids
    }

    fn is_one_group(&self, uids: &[String]) -> bool {
        self.data().groups.iter().any(|group| group.len() == uids.len() && uids.iter().all(|uid| group.contains(uid)))
    }
}

#[tokio::test(start_paused = true)]
async fn backups_come_from_one_attempt_despite_a_failure_and_a_kill_at_every_write() {
    for point in 2.. {
        let (world, _tasks) = start(backups()).await;
        world.data().group_failures = 1;
        let kill = Fault::nth(point / 2).kind("volumebackups").writes().freeze();
        world.sim.fault(if point % 2 == 0 { kill } else { kill.applied() });
        world.until("both complete", || world.completed().len() >= 2).await;
        assert!(world.is_one_group(&world.completed()), "kill point {point}");
        let injected = world.sim.faults_injected();
        world.sim.clear_faults();
        world.sim.delete::<VolumeSchedule>(SHOP, "often");
        world.until("the failed attempt's snapshot is gone", || world.snapshot_count() == 2).await;
        if injected == 0 {
            assert!(point > 16, "only {point} kill points");
            break;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn part_of_a_group_does_not_displace_a_whole_one() {
    let (world, _tasks) = start(backups()).await;
    world.until("both complete", || world.completed().len() == 2).await;
    let whole = world.completed();
    world.data().jobs_hang = true;
    world.until("the next run starts", || world.backups_in("Running") == 2).await;
    let all = world.sim.list::<VolumeBackup>();
    let running = all.iter().find(|backup| crate::model::phase_of(backup) == "Running").unwrap();
    world.sim.delete::<VolumeBackup>(SHOP, &running.name_any());
    let rarely = |schedule: &mut VolumeSchedule| schedule.spec.schedule = String::from("0 0 29 2 *");
    world.sim.edit(SHOP, "often", rarely).unwrap();
    world.data().jobs_hang = false;
    sleep(2 * MINUTE).await;
    assert_eq!(world.completed().len(), 3);
    assert!(whole.iter().all(|uid| world.completed().contains(uid)));

    world.sim.edit(SHOP, "often", |schedule: &mut VolumeSchedule| schedule.spec.schedule = "* * * * *".into()).unwrap();
    world.until("a whole group replaces both", || world.completed().len() == 2 && world.completed() != whole).await;
    assert!(world.is_one_group(&world.completed()));
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_schedule_creates_one_group_of_all_its_claims_or_none() {
    let group = json!({"volumeGroupSnapshotClassName": "frozen"});
    let mut spec = json!({"schedule": "* * * * *", "keep": 1, "snapshot": {}, "group": group});
    let (world, _tasks) = start(spec.clone()).await;
    spec["selector"] = json!({"matchExpressions": [{"key": "app", "operator": "Exists"}]});
    world.add::<VolumeSchedule>(SHOP, "expression", json!({ "spec": spec }));
    let kind = GroupVersionKind::gvk("groupsnapshot.storage.k8s.io", "v1", "VolumeGroupSnapshot");
    let api = Api::<DynamicObject>::namespaced_with(world.sim.client("test"), SHOP, &ApiResource::from_gvk(&kind));
    let groups = async || api.list(&ListParams::default()).await.unwrap().items;
    let status = |name| world.status::<VolumeSchedule>(SHOP, name);
    world.until("a run is skipped", || says(&status("often"), "has not finished")).await;
    assert!(says(&status("expression"), "only matchLabels"));
    let [first] = groups().await.try_into().unwrap();
    assert_eq!(first.data["spec"], json!({"source": {"selector": {}}, "volumeGroupSnapshotClassName": "frozen"}));

    let ready = Patch::Merge(json!({"status": {"readyToUse": true}}));
    api.patch_status(&first.name_any(), &PatchParams::default(), &ready).await.unwrap();
    sleep(2 * MINUTE).await;
    let [_, second] = groups().await.try_into().unwrap();
    world.add::<PersistentVolumeClaim>(SHOP, "unbound", json!({"spec": {"volumeName": "none"}}));
    api.patch_status(&second.name_any(), &PatchParams::default(), &ready).await.unwrap();
    sleep(2 * MINUTE).await;
    assert!(says(&status("often"), "skipped the whole group: PVC unbound is not bound"));
    assert_eq!(Vec::from_iter(groups().await.iter().map(|group| group.name_any())), [second.name_any()]);
}
