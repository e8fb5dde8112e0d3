//! The rewind window on real pools and the real clock. The simulator compares its contents under faults.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use ballast_api::control::snapshot_request::Action;
use ballast_api::control::{
    Empty, FreezeHistoryRequest, RewindStatus, RewindWindowRequest, SnapshotAtRequest, VolumeRef,
};
use ballast_api::replica::failure;
use ballast_api::snapshot::snapshot_reader_client::SnapshotReaderClient;
use ballast_api::snapshot::{BlockRange, ReadRequest};
use ballast_api::{SnapshotId, TargetId};
use ballast_replica::simulated_rewind::seconds_of;
use bytes::Bytes;
use tonic::{Code, Status};

use crate::support::{Group, block};

const RETRIED: [Code; 3] = [Code::FailedPrecondition, Code::Unavailable, Code::Aborted];
const TIMEOUT: Duration = Duration::from_secs(120);

/// Waits until the next second has begun, and returns it.
async fn next_second() -> u64 {
    let now = || SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();
    let next = now() + 1;
    while now() < next {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    next
}

async fn wait_for(group: &Group, goal: impl Fn(&RewindStatus) -> bool) -> RewindStatus {
    let poll = async {
        loop {
            match group.leader().await.1.rewind.filter(&goal) {
                Some(status) => return status,
                None => tokio::time::sleep(Duration::from_millis(50)).await,
            }
        }
    };
    tokio::time::timeout(TIMEOUT, poll).await.expect("the window reaches its state")
}

async fn set_window(group: &Group, window_s: u32) -> Result<(), Status> {
    loop {
        let request = RewindWindowRequest { volume: group.volume.to_bytes(), window_s, ..Default::default() };
        match group.nodes[group.leader().await.0].control().await.set_rewind_window(request).await {
            Err(status) if RETRIED.contains(&status.code()) => tokio::time::sleep(Duration::from_millis(50)).await,
            result => return result.map(drop),
        }
    }
}

async fn snapshot_at(group: &Group, time_s: u64, name: &str) -> Result<SnapshotId, Status> {
    let id = SnapshotId::random();
    loop {
        let (volume, snapshot, name) = (group.volume.to_bytes(), id.to_bytes(), name.to_owned());
        let request = SnapshotAtRequest { volume, snapshot, name, time_s, ..Default::default() };
        match group.nodes[group.leader().await.0].control().await.snapshot_at(request).await {
            Err(status) if RETRIED.contains(&status.code()) => {}
            result => return result.map(|_| id),
        }
    }
}

async fn first_block(group: &Group, snapshot: SnapshotId) -> Bytes {
    let channel = group.nodes[group.leader().await.0].endpoint.connect().await.unwrap();
    let ranges = vec![BlockRange { lba: 0, blocks: 1 }];
    let request = ReadRequest { volume: group.volume.to_bytes(), snapshot: snapshot.to_bytes(), ranges };
    SnapshotReaderClient::new(channel).read(request).await.unwrap().into_inner().payload
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_past_second_becomes_a_snapshot_that_outlives_the_window() {
    let mut group = Group::with_pools(3, 200 << 20).await;
    let early = next_second().await;
    assert_eq!(snapshot_at(&group, early, "none").await.unwrap_err().code(), Code::OutOfRange);
    assert_eq!(set_window(&group, 7201).await.unwrap_err().code(), Code::InvalidArgument);
    set_window(&group, 3600).await.unwrap();
    let (leader, mut client) = group.open(TargetId::random(), true).await;
    let mut seconds = Vec::new();
    for version in 1..=3 {
        client.write(0, block(0, version)).await.unwrap();
        seconds.push(next_second().await);
    }
    group.take_snapshot("latest").await;
    group.nodes[leader].stop().await;

    let second = snapshot_at(&group, seconds[1], "second").await.unwrap();
    let first = snapshot_at(&group, seconds[0], "first").await.unwrap();
    let twin = snapshot_at(&group, seconds[0], "twin").await.unwrap();
    assert_eq!(snapshot_at(&group, seconds[2], "first").await.unwrap_err().code(), Code::AlreadyExists);
    for outside in [early - 1, seconds[2] + 1000, u64::MAX] {
        assert_eq!(snapshot_at(&group, outside, "outside").await.unwrap_err().code(), Code::OutOfRange);
    }
    let names = async || group.leader().await.1.snapshots.into_iter().map(|listed| listed.name).collect::<Vec<_>>();
    assert_eq!(names().await, ["first", "twin", "second", "latest"]);

    group.change_snapshot(Action::Delete, first, "").await.unwrap();
    set_window(&group, 0).await.unwrap();
    let replica = group.nodes[group.leader().await.0].pool.as_ref().unwrap().replica(group.volume).unwrap();
    let expired = async {
        while replica.snapshots().len() > 3 {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, expired).await.expect("the other points are deleted");
    assert!(first_block(&group, twin).await == block(0, 1) && first_block(&group, second).await == block(0, 2));
    group.change_snapshot(Action::Rollback, twin, "").await.unwrap();
    assert_eq!(names().await, ["twin"]);
    assert!(group.open(TargetId::random(), true).await.1.read(0, 1).await.unwrap() == block(0, 1));
    drop(replica);
    group.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn history_gives_way_instead_of_filling_the_pools() {
    const RUN: u64 = 256;
    let group = Group::with_pools(3, 100 << 20).await;
    set_window(&group, 3600).await.unwrap();
    let start = wait_for(&group, |status| !status.available.is_empty()).await.available[0].first_s;
    let (_, mut client) = group.open(TargetId::random(), true).await;
    // Five versions of 24 MiB do not fit.
    for version in 1..=5 {
        for at in (0..24 * RUN).step_by(RUN as usize) {
            let data = Bytes::from((0..RUN).flat_map(|n| block(at + n, version)).collect::<Vec<u8>>());
            while let Err(refused) = client.write(at, data.clone()).await {
                assert_ne!(refused, Some(failure::Code::NoSpace), "version {version}, block {at}");
                client = group.open(TargetId::random(), true).await.1;
            }
        }
        next_second().await;
    }
    let resumed =
        wait_for(&group, |status| status.available.last().is_some_and(|last| last.last_s == status.now_s)).await;
    assert!(resumed.available[0].first_s > start, "{resumed:?}");
    assert_eq!(snapshot_at(&group, start, "gone").await.unwrap_err().code(), Code::OutOfRange);
    group.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_blocks_that_history_alone_holds_count_against_the_budget() {
    const RUN: u64 = 16;
    let group = Group::with_pools(1, 200 << 20).await;
    let (_, mut client) = group.open(TargetId::random(), true).await;
    let data = |version| Bytes::from((0..RUN).flat_map(|lba| block(lba, version)).collect::<Vec<u8>>());
    client.write(0, data(0)).await.unwrap();
    set_window(&group, 3600).await.unwrap();
    // The first write replaces blocks of the snapshot. The others replace blocks at most once in each second.
    group.take_snapshot("before").await;
    let first = next_second().await;
    for version in 1..=50 {
        client.write(0, data(version)).await.unwrap();
    }
    let seconds = next_second().await - first;
    let used = wait_for(&group, |_| true).await.used_bytes;
    assert!(used <= (seconds - 1) * RUN * 4096, "{used} bytes in {seconds} s");
    client.unmap(0, RUN).await.unwrap();
    assert_eq!(wait_for(&group, |_| true).await.used_bytes, used + RUN * 4096);
    group.stop().await;
}

async fn freeze(group: &Group, frozen: bool) -> Result<(), Status> {
    let mut request = FreezeHistoryRequest::default();
    request.volume = group.volume.to_bytes();
    request.frozen = frozen;
    loop {
        match group.nodes[group.leader().await.0].control().await.freeze_history(request.clone()).await {
            Err(status) if RETRIED.contains(&status.code()) => tokio::time::sleep(Duration::from_millis(50)).await,
            result => return result.map(drop),
        }
    }
}

/// Writes three versions of block 0, and returns the leader and a second after each.
async fn record_versions(group: &Group) -> (usize, Vec<u64>) {
    set_window(group, 3600).await.unwrap();
    let (leader, mut client) = group.open(TargetId::random(), true).await;
    let mut seconds = Vec::new();
    for version in 1..=3 {
        client.write(0, block(0, version)).await.unwrap();
        seconds.push(next_second().await);
    }
    (leader, seconds)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn frozen_history_outlives_its_window_and_its_leader() {
    let mut group = Group::with_pools(3, 100 << 20).await;
    assert_eq!(freeze(&group, true).await.unwrap_err().code(), Code::OutOfRange);
    let (leader, seconds) = record_versions(&group).await;
    freeze(&group, true).await.unwrap();
    assert_eq!(set_window(&group, 0).await.unwrap_err().code(), Code::InvalidArgument);
    set_window(&group, 1).await.unwrap();
    group.nodes[leader].stop().await;
    wait_for(&group, |status| status.now_s > seconds[2] + 3).await;
    assert!(first_block(&group, snapshot_at(&group, seconds[0], "kept").await.unwrap()).await == block(0, 1));
    freeze(&group, false).await.unwrap();
    wait_for(&group, |status| status.available.iter().all(|range| range.first_s > seconds[1])).await;
    group.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_point_that_the_leaders_pool_gave_up_is_no_corruption_and_can_still_be_frozen_and_pinned() {
    let group = Group::with_pools(3, 100 << 20).await;
    let (leader, seconds) = record_versions(&group).await;
    let shedder = group.nodes[leader].pool.as_ref().unwrap().replica(group.volume).unwrap();
    let shows_first = |id: &SnapshotId| seconds_of(*id).is_some_and(|shown| shown.contains(&seconds[0]));
    assert!(shedder.discard_snapshots(&[shedder.snapshots().iter().map(|info| info.id).find(shows_first).unwrap()]));
    freeze(&group, true).await.unwrap();
    wait_for(&group, |status| {
        status.available.iter().any(|range| (range.first_s..=range.last_s).contains(&seconds[0]))
    })
    .await;

    let volume = VolumeRef { volume: group.volume.to_bytes(), ..Default::default() };
    let verified =
        group.nodes[group.leader().await.0].control().await.verify_volume(volume).await.unwrap().into_inner();
    assert_eq!([verified.agreeing.len(), verified.differing.len(), verified.unchecked.len()], [2, 0, 1]);
    assert!(!shedder.has_diverged());

    assert!(first_block(&group, snapshot_at(&group, seconds[0], "first").await.unwrap()).await == block(0, 1));
    wait_for(&group, |_| shedder.has_diverged()).await;
    drop(shedder);
    group.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn history_that_yields_to_a_filling_pool_is_reported_as_shortened() {
    let group = Group::with_pools(1, 100 << 20).await;
    record_versions(&group).await;
    let is_shortened =
        async || group.nodes[0].control().await.report(Empty {}).await.unwrap().into_inner().histories[0].shortened;
    assert!(!is_shortened().await);
    let (_, mut client) = group.open(TargetId::random(), true).await;
    let fill = async {
        while !is_shortened().await {
            for lba in (0..1024).step_by(64) {
                if !group.nodes[0].pool.as_ref().unwrap().is_short_of_space() {
                    client.write(lba, block(lba, 9).repeat(64).into()).await.unwrap();
                }
            }
            next_second().await;
        }
    };
    tokio::time::timeout(TIMEOUT, fill).await.expect("the report shows the deletion");
    group.stop().await;
}
