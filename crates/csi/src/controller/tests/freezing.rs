//! Frozen snapshots, against a scripted node.

use super::*;
use crate::freeze::{NODE_LABEL, Progress, Reply, Request, Step, node_label};

const FROZEN: [(&str, &str); 1] = [("fsFreeze", "true")];

/// Replies for `v` on node `a`. At each step, `script` gets the normal reply and the number of snapshots.
async fn node(world: &World, script: impl Fn(Progress, usize) -> Option<Progress>) -> Status {
    let mut last: Option<Request> = None;
    loop {
        tokio::time::sleep(Duration::from_millis(50)).await;
        let volume = world.volume("v");
        let request = Request::read(&volume).unwrap();
        assert_eq!(volume.labels().get(NODE_LABEL), request.as_ref().map(|_| node_label("a")).as_ref());
        let (token, progress) = match (std::mem::replace(&mut last, request.clone()), request) {
            (old, new) if old == new => continue,
            (_, Some(Request { token, step: Step::Prepare })) => (token, Progress::Ready),
            (_, Some(Request { token, step: Step::Freeze })) => (token, Progress::Frozen),
            (old, None) => (old.unwrap().token, Progress::Thawed),
        };
        let snapshots = world.storage.lock().unwrap().snapshots.len();
        if let Some(progress) = script(progress, snapshots) {
            world.sim.edit(NS, "v", |volume| Reply { token, progress }.write(volume)).unwrap();
        }
    }
}

async fn with_node<T>(
    world: &World,
    script: impl Fn(Progress, usize) -> Option<Progress>,
    call: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    tokio::select! {
        result = call => result,
        never = node(world, script) => Err(never),
    }
}

async fn attached() -> World {
    let world = World::with_two_volumes().await;
    world.publish("a", Mode::SingleNodeWriter).await.unwrap();
    world
}

#[tokio::test(start_paused = true)]
async fn the_snapshots_are_taken_between_freeze_and_thaw() {
    let (world, seen) = (attached().await, Mutex::new(Vec::new()));
    let script = |progress: Progress, snapshots| {
        seen.lock().unwrap().push((progress.clone(), snapshots));
        Some(progress)
    };
    with_node(&world, script, world.group(&["v", "w"], true)).await.unwrap();
    assert_eq!(*seen.lock().unwrap(), [(Progress::Ready, 0), (Progress::Frozen, 0), (Progress::Thawed, 2)]);
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_is_discarded_unless_the_node_confirms_every_step() {
    for step in [Progress::Ready, Progress::Frozen, Progress::Thawed] {
        for (instead, text) in [(None, "no reply"), (Some(Progress::Failed("lapsed".into())), "lapsed")] {
            let world = attached().await;
            let script = |progress, _| if progress == step { instead.clone() } else { Some(progress) };
            let error = with_node(&world, script, world.snapshot_with("s", &FROZEN)).await.unwrap_err();
            assert!(error.code() == Code::FailedPrecondition && error.message().contains(text), "{step:?}: {error}");
            assert!(world.has_no_snapshot() && Request::read(&world.volume("v")).unwrap().is_none());
            with_node(&world, |progress, _| Some(progress), world.snapshot_with("s", &FROZEN)).await.unwrap();
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_whose_thaw_the_controller_did_not_see_is_taken_again() {
    let world = attached().await;
    let silent = |progress, _| Some(progress).filter(|progress| *progress != Progress::Thawed);
    let call = with_node(&world, silent, world.snapshot_with("s", &FROZEN));
    tokio::time::timeout(Duration::from_secs(5), call).await.unwrap_err();
    assert_eq!(world.storage.lock().unwrap().names(), ["s"]);
    let snapshot = with_node(&world, |progress, _| Some(progress), world.snapshot_with("s", &FROZEN)).await.unwrap();
    assert_eq!(snapshot.creation_time.unwrap().nanos, 2_000_000);
}

#[tokio::test(start_paused = true)]
async fn a_volume_that_is_attached_during_the_snapshot_fails_it() {
    let world = attached().await;
    let attach = |progress, _| {
        let published = Published::read(&world.volume("v")).unwrap().unwrap();
        world.sim.edit(NS, "w", |volume| published.write(volume)).unwrap();
        Some(progress)
    };
    assert_eq!(with_node(&world, attach, world.group(&["v", "w"], true)).await.unwrap_err().code(), Code::Aborted);
    assert!(world.has_no_snapshot());
}

#[tokio::test(start_paused = true)]
async fn detached_and_shared_volumes_need_no_node_and_a_misspelt_parameter_is_refused() {
    let world = World::with_two_volumes().await;
    for parameter in [("fsFreeze", "maybe"), ("freeze", "true"), ("fsFreez", "true"), ("freezeFilesystem", "true")] {
        assert_eq!(world.snapshot_with("s", &[parameter]).await.unwrap_err().code(), Code::InvalidArgument);
    }
    world.snapshot_with("detached", &FROZEN).await.unwrap();
    world.publish("a", Mode::MultiNodeMultiWriter).await.unwrap();
    world.snapshot_with("shared", &[("FS_FREEZE", " Yes "), ("colour", "red")]).await.unwrap();
    assert_eq!(world.storage.lock().unwrap().attempts, 2);
    assert!(world.sim.list::<Event>()[0].note.as_ref().unwrap().contains("colour"));
}
