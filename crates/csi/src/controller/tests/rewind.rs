//! Snapshots of a past second, and volumes that are being reverted.

use kube::api::{Api, ApiResource, DynamicObject, GroupVersionKind, PostParams};

use super::*;

/// 2026-03-01T14:05:09Z
const SECOND: u64 = 1_772_373_909;
const METADATA: [(&str, &str); 2] =
    [("csi.storage.k8s.io/volumesnapshot/namespace", NS), ("csi.storage.k8s.io/volumesnapshot/name", "past")];

/// Returns the name that the snapshotter gives to the VolumeSnapshot `past`.
async fn start(time: &str) -> (World, String) {
    let world = World::new();
    world.create("v", None).await.unwrap();
    world.storage.lock().unwrap().history = SECOND..SECOND + 60;
    let kind = ApiResource::from_gvk(&GroupVersionKind::gvk("snapshot.storage.k8s.io", "v1", "VolumeSnapshot"));
    let mut object = DynamicObject::new("past", &kind);
    object.annotations_mut().insert(labels::SNAPSHOT_TIME.into(), time.into());
    let api = Api::<DynamicObject>::namespaced_with(world.sim.client("user"), NS, &kind);
    let uid = api.create(&PostParams::default(), &object).await.unwrap().uid().unwrap();
    (world, format!("snapshot-{uid}"))
}

#[tokio::test(start_paused = true)]
async fn an_annotation_selects_a_past_second_that_is_never_formatted() {
    for parameters in [&METADATA[..], &[], &[METADATA[0], METADATA[1], ("fsFreeze", "true")]] {
        let (world, name) = start(" 2026-03-01T15:05:09.7+01:00\n").await;
        let snapshot = world.snapshot_with(&name, parameters).await.unwrap();
        assert_eq!(snapshot.creation_time, Some(Timestamp { seconds: SECOND as i64, nanos: 0 }));
        assert_eq!(world.sim.list::<Event>().len(), usize::from(parameters.len() == 3));
        world.create("copy", from_snapshot(&snapshot.snapshot_id)).await.unwrap();
        assert_eq!(Content::of(&world.volume("copy")), Content::Used);
    }
}

#[tokio::test(start_paused = true)]
async fn a_bad_time_or_an_unreadable_object_never_gives_the_present() {
    for (time, code, text) in [
        ("5 minutes ago", Code::InvalidArgument, "RFC 3339"),
        ("2026-03-01T14:05:09", Code::InvalidArgument, "RFC 3339"),
        ("", Code::InvalidArgument, "RFC 3339"),
        ("2026-03-01T14:05:08Z", Code::OutOfRange, "the history has"),
    ] {
        let (world, name) = start(time).await;
        let error = world.snapshot_with(&name, &METADATA).await.unwrap_err();
        assert!(error.code() == code && error.message().contains(text) && world.has_no_snapshot(), "{time}: {error}");
    }
    let (world, name) = start("2026-03-01T14:05:09Z").await;
    let replaced = format!("snapshot-{}", uuid::Uuid::nil());
    assert_eq!(world.snapshot_with(&replaced, &METADATA).await.unwrap_err().code(), Code::FailedPrecondition);
    world.sim.fault(Fault::every(1).kind("volumesnapshots").status(403));
    assert_eq!(world.snapshot_with(&name, &METADATA).await.unwrap_err().code(), Code::Unavailable);
    assert!(world.has_no_snapshot());
}

#[tokio::test(start_paused = true)]
async fn a_missing_second_leaves_no_record_after_a_crash_at_any_write() {
    for point in 2..8 {
        let (world, name) = start("2026-03-01T14:05:08Z").await;
        let crash = Fault::nth(point / 2).writes().freeze();
        world.sim.fault(if point % 2 == 0 { crash } else { crash.applied() });
        tokio::time::timeout(Duration::from_secs(5), world.snapshot_with(&name, &METADATA)).await.unwrap_err();
        world.snapshot_with(&name, &METADATA).await.unwrap_err();
        assert!(world.has_no_snapshot(), "crash point {point}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_revert_blocks_attachments_and_while_it_writes_snapshots_of_the_present() {
    let (world, past) = start("2026-03-01T14:05:09Z").await;
    let annotate = |key: &str, value: &str| {
        world.sim.edit::<CStorVolume>(NS, "v", |v| _ = v.annotations_mut().insert(key.into(), value.into())).unwrap();
    };
    annotate(labels::REVERTING, "shop/undo");
    let error = world.publish("a", Mode::SingleNodeWriter).await.unwrap_err();
    assert!(error.code() == Code::Aborted && error.message().contains("shop/undo"), "{error}");
    assert!(Published::read(&world.volume("v")).unwrap().is_none());
    world.snapshot("before").await.unwrap();

    let before = records::Snapshots::read(&world.volume("v")).unwrap().unwrap().0["before"].id;
    annotate(labels::REVERT_WRITING, &format!("{},{before}", uuid::Uuid::nil()));
    assert_eq!(world.snapshot("during").await.unwrap_err().code(), Code::Aborted);
    assert_eq!(world.group(&["v"], false).await.unwrap_err().code(), Code::Aborted);
    assert_eq!(world.create("clone", from_volume("v")).await.unwrap_err().code(), Code::Aborted);
    assert_eq!(delete::snapshot(&world.controller(), "v@before").await.unwrap_err().code(), Code::FailedPrecondition);
    world.snapshot("before").await.unwrap();
    world.snapshot_with(&past, &METADATA).await.unwrap();
    assert_eq!(world.storage.lock().unwrap().names(), ["before", past.as_str()]);

    annotate(ballast_api::k8s::records::SNAPSHOTS_ONLY, "true");
    annotate(ballast_api::k8s::undelete::KEPT, "{}");
    assert_eq!(delete::snapshot(&world.controller(), "v@before").await.unwrap_err().code(), Code::FailedPrecondition);
}

#[tokio::test(start_paused = true)]
async fn a_second_in_which_a_revert_wrote_is_refused() {
    for (periods, is_refused) in
        [("[[1,null]]", true), ("[[1,9999999999]]", true), ("[[1,2],[9999999999,null]]", false)]
    {
        let (world, name) = start("2026-03-01T14:05:09Z").await;
        let mut volume = world.sim.list::<ballast_api::k8s::CStorVolume>().remove(0);
        volume.annotations_mut().insert("openebs.io/revert-periods".into(), periods.into());
        world.sim.insert(&volume).unwrap();
        let code = world.snapshot_with(&name, &METADATA).await.err().map(|error| error.code());
        assert_eq!(code, is_refused.then_some(Code::OutOfRange), "{periods}");
    }
}
