//! Group snapshots.

use super::*;
use crate::controller::groups;

impl World {
    /// With the volumes `v` and `w`.
    pub(super) async fn with_two_volumes() -> Self {
        let world = Self::new();
        for name in ["v", "w"] {
            world.create(name, None).await.unwrap();
        }
        world
    }

    pub(super) async fn group(&self, volumes: &[&str], freeze: bool) -> Result<VolumeGroupSnapshot, Status> {
        let request = CreateVolumeGroupSnapshotRequest {
            name: "g".into(),
            source_volume_ids: volumes.iter().map(|&name| name.into()).collect(),
            parameters: [("fsFreeze".into(), freeze.to_string())].into(),
        };
        groups::create(&self.controller(), request).await
    }
}

fn handles() -> Vec<String> {
    vec!["v@g".into(), "w@g".into()]
}

/// Unlike [`persist`], it outlasts the waits between attempts.
async fn repeat<T>(call: impl AsyncFn() -> Result<T, Status>) -> T {
    match tokio::time::timeout(Duration::from_secs(60), call()).await {
        Ok(result) => result.unwrap(),
        Err(_) => call().await.unwrap(),
    }
}

#[tokio::test(start_paused = true)]
async fn members_come_from_one_attempt_despite_a_failure_and_a_crash_at_every_write() {
    for point in 2.. {
        let world = World::with_two_volumes().await;
        world.storage.lock().unwrap().group_failures = 1;
        let crash = Fault::nth(point / 2).writes().freeze();
        world.sim.fault(if point % 2 == 0 { crash } else { crash.applied() });
        let group = repeat(async || world.group(&["w", "v"], false).await).await;
        let attempt = Some(Timestamp { seconds: 0, nanos: world.storage.lock().unwrap().attempts as i32 * 1_000_000 });
        let members = group.snapshots.iter().map(|one| (&*one.snapshot_id, &*one.group_snapshot_id, one.creation_time));
        assert_eq!(Vec::from_iter(members), [("v@g", "g", attempt), ("w@g", "g", attempt)], "crash point {point}");
        assert_eq!(world.group(&["v", "w"], false).await.unwrap(), group);
        assert_eq!(groups::get(&world.controller(), "g", &handles()).await.unwrap(), group);

        repeat(async || delete::volume(&world.controller(), "w").await).await;
        repeat(async || groups::delete(&world.controller(), "g", &handles()).await).await;
        assert!(world.has_no_snapshot() && world.sim.list::<CStorVolume>().len() == 1, "crash point {point}");
        if world.sim.faults_injected() == 0 {
            assert!(point > 30, "only {point} crash points");
            break;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_refused_group_leaves_nothing() {
    let world = World::with_two_volumes().await;
    for (volumes, code) in [
        (&[][..], Code::InvalidArgument),
        (&["v", "v"], Code::InvalidArgument),
        (&["v", "x"], Code::NotFound),
        (&["v", "\0g"], Code::NotFound),
    ] {
        assert_eq!(world.group(volumes, false).await.unwrap_err().code(), code, "{volumes:?}");
    }
    world.storage.lock().unwrap().group_failures = u64::MAX;
    assert_eq!(world.group(&["v", "w"], false).await.unwrap_err().code(), Code::Unavailable);
    assert!(world.has_no_snapshot());
    assert_eq!(groups::get(&world.controller(), "g", &handles()).await.unwrap_err().code(), Code::NotFound);

    // A separate snapshot of the same name is not a group.
    world.snapshot("g").await.unwrap();
    assert_eq!(world.group(&["v"], false).await.unwrap_err().code(), Code::AlreadyExists);
    groups::delete(&world.controller(), "g", &["v@g".into()]).await.unwrap();
    assert_eq!(world.storage.lock().unwrap().names(), ["g"]);
}

#[tokio::test(start_paused = true)]
async fn members_are_restored_separately_and_deleted_only_together() {
    let world = World::with_two_volumes().await;
    world.group(&["v", "w"], false).await.unwrap();
    assert_eq!(world.group(&["v"], false).await.unwrap_err().code(), Code::AlreadyExists);
    assert_eq!(world.snapshot("g").await.unwrap_err().code(), Code::AlreadyExists);
    assert_eq!(delete::snapshot(&world.controller(), "v@g").await.unwrap_err().code(), Code::InvalidArgument);
    let delete = async |handles: &[String]| groups::delete(&world.controller(), "g", handles).await.unwrap_err().code();
    assert_eq!(delete(&handles()[..1]).await, Code::InvalidArgument);
    assert_eq!(delete(&["v@g".into(), "w@other".into()]).await, Code::InvalidArgument);
    world.create("x", from_snapshot("v@g")).await.unwrap();
    world.storage.lock().unwrap().operator_down = true;
    world.create("y", from_snapshot("w@g")).await.unwrap_err();
    assert_eq!(delete(&handles()).await, Code::FailedPrecondition);
    assert_eq!(list::snapshots(&world.controller(), Default::default()).await.unwrap().entries.len(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_member_with_a_second_content_outlives_its_group() {
    use kube::api::{ApiResource, DynamicObject, GroupVersionKind, Patch};

    let world = World::with_two_volumes().await;
    world.group(&["v", "w"], false).await.unwrap();
    world.sim.cluster_scoped("snapshot.storage.k8s.io", "volumesnapshotcontents");
    let kind = ApiResource::from_gvk(&GroupVersionKind::gvk("snapshot.storage.k8s.io", "v1", "VolumeSnapshotContent"));
    let contents = kube::Api::<DynamicObject>::all_with(world.sim.client("test"), &kind);
    for (name, source) in [("v", json!({ "snapshotHandle": "v@g" })), ("w", json!({ "volumeHandle": "w" }))] {
        let content = DynamicObject::new(name, &kind).data(json!({ "spec": { "source": source } }));
        contents.create(&Default::default(), &content).await.unwrap();
        let status = Patch::Merge(json!({ "status": { "snapshotHandle": format!("{name}@g") } }));
        contents.patch_status(name, &Default::default(), &status).await.unwrap();
    }
    for _ in 0..2 {
        groups::delete(&world.controller(), "g", &handles()).await.unwrap();
        assert_eq!(world.storage.lock().unwrap().names(), ["g"]);
    }
    contents.delete("v", &Default::default()).await.unwrap();
    delete::snapshot(&world.controller(), "v@g").await.unwrap();
    assert!(world.has_no_snapshot());
}
