//! Snapshots are identical on every replica, whether it replayed the log or was rebuilt. Also tests
//! clones.

use std::time::Duration;

use ballast_api::control::snapshot_request::Action;
use ballast_api::control::{CreateReplicaRequest, FormGroupRequest, Member, SnapshotRef};
use ballast_api::{BlockCount, Lba, SnapshotId, TargetId, VolumeId};
use ballast_replica::raft::settings::KEEP_ENTRIES;
use ballast_rpc::control::brief_report;
use bytes::Bytes;
use tonic::Code;

use crate::support::load::{fill, purge};
use crate::support::{Client, Group, VOLUME_BLOCKS, block};

const POOL_BYTES: u64 = 1 << 30;
const BLOCKS: u64 = 96;

/// Writes `version` to every `version`th block.
async fn write(client: &mut Client, version: u64) {
    for lba in (0..BLOCKS).filter(|lba| lba.is_multiple_of(version)) {
        client.write(lba, block(lba, version)).await.unwrap();
    }
}

/// The expected contents after writing versions 1 to `version`.
fn contents(version: u64) -> Vec<u8> {
    let newest = |lba: u64| (1..=version).rev().find(|version| lba.is_multiple_of(*version)).unwrap();
    (0..BLOCKS).flat_map(|lba| block(lba, newest(lba))).collect()
}

/// Waits until pool number `n` has exactly these snapshots, and verifies their contents.
async fn assert_snapshots(group: &Group, n: usize, expected: &[(SnapshotId, u64)]) {
    let replica = group.nodes[n].pool.as_ref().unwrap().replica(group.volume).unwrap();
    let ids = || replica.snapshots().iter().map(|snapshot| snapshot.id).collect::<Vec<_>>();
    let wanted: Vec<SnapshotId> = expected.iter().map(|(id, _)| *id).collect();
    for _ in 0..400 {
        if ids() == wanted {
            break;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert_eq!(ids(), wanted, "pool {n}");
    for (id, version) in expected {
        let view = replica.open_snapshot(*id).await.unwrap();
        let data = view.read(Lba(0), BlockCount(BLOCKS)).await.unwrap();
        assert!(data.payload == contents(*version), "pool {n} does not have version {version}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshots_are_identical_on_every_replica_including_a_rebuilt_one() {
    let group = Group::with_spares(3, 1, POOL_BYTES).await;
    let (_, mut client) = group.open(TargetId::random(), true).await;
    let mut all = Vec::new();
    for version in 1..=4 {
        write(&mut client, version).await;
        all.push((group.take_snapshot(&format!("version {version}")).await, version));
    }
    let duplicate = group.change_snapshot(Action::Take, SnapshotId::random(), "version 2").await.unwrap_err();
    assert_eq!(duplicate.code(), Code::AlreadyExists);
    group.change_snapshot(Action::Delete, all.remove(1).0, "").await.unwrap();
    write(&mut client, 5).await;
    for n in 0..3 {
        assert_snapshots(&group, n, &all).await;
    }
    // Purge the log, so that the new replica gets the snapshots through a rebuild.
    fill(&mut client, KEEP_ENTRIES + 2000).await;
    for n in 0..3 {
        purge(&group, n).await;
    }
    group.add(3, 4).await;
    group.set_voters(&[1, 2, 3, 4]).await;
    assert_snapshots(&group, 3, &all).await;
    // Later creations, deletions and rollbacks reach the new replica through the log.
    all.push((group.take_snapshot("version 5").await, 5));
    group.change_snapshot(Action::Delete, all.remove(0).0, "").await.unwrap();
    write(&mut client, 7).await;
    for n in 0..4 {
        assert_snapshots(&group, n, &all).await;
    }
    group.change_snapshot(Action::Rollback, all[1].0, "").await.unwrap();
    all.truncate(2);
    assert!(client.read(0, BLOCKS as u32).await.unwrap() == contents(all[1].1), "the rollback restored the contents");
    for n in 0..4 {
        assert_snapshots(&group, n, &all).await;
    }
    let missing = group.change_snapshot(Action::Rollback, SnapshotId::random(), "").await.unwrap_err();
    assert_eq!(missing.code(), Code::NotFound);
    let (_, status) = group.leader().await;
    assert_eq!(status.snapshots.iter().map(|s| s.name.as_str()).collect::<Vec<_>>(), ["version 3", "version 4"]);
    drop(client);
    group.stop().await;
}

/// Clones a snapshot to a new volume on the group's first three pools.
async fn clone(group: &Group, snapshot: SnapshotId) -> VolumeId {
    let volume = VolumeId::random();
    let members: Vec<Member> = (0..3).map(|n| group.member(n, n as u64 + 1)).collect();
    for (n, node) in group.nodes.iter().enumerate().take(3) {
        let request = CreateReplicaRequest {
            volume: volume.to_bytes(),
            name: "clone".to_owned(),
            blocks: VOLUME_BLOCKS,
            replica: n as u64 + 1,
            members: members.clone(),
            pool: node.id.to_bytes(),
            origin: Some(SnapshotRef { volume: group.volume.to_bytes(), snapshot: snapshot.to_bytes() }),
        };
        for _ in 0..200 {
            match node.control().await.create_replica(request.clone()).await {
                // Followers apply the snapshot only after the leader's next message.
                Err(status) if status.code() == Code::NotFound => tokio::time::sleep(Duration::from_millis(50)).await,
                result => {
                    result.unwrap();
                    break;
                }
            }
        }
    }
    let pool = group.nodes[0].id.to_bytes();
    let form = FormGroupRequest { volume: volume.to_bytes(), members, pool };
    group.nodes[0].control().await.form_group(form).await.unwrap();
    volume
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_clone_survives_the_deletion_of_its_origin() {
    let mut group = Group::with_spares(3, 1, POOL_BYTES).await;
    let (_, mut client) = group.open(TargetId::random(), true).await;
    write(&mut client, 1).await;
    write(&mut client, 2).await;
    let snapshot = group.take_snapshot("base").await;
    write(&mut client, 3).await;
    let copy = clone(&group, snapshot).await;
    drop(client);
    let original = std::mem::replace(&mut group.volume, copy);
    let target = TargetId::random();
    let (_, mut client) = group.open(target, true).await;
    assert!(client.read(0, BLOCKS as u32).await.unwrap() == contents(2));
    client.write(1, Bytes::from(vec![9; 4096])).await.unwrap();
    client.unmap(2, 1).await.unwrap();
    let changed: Vec<u8> = [&contents(2)[..4096], &[9; 4096], &[0; 4096], &contents(2)[3 * 4096..]].concat();
    // Delete the origin. The clone survives a restart, and moves to a pool that never had the
    // origin.
    group.volume = original;
    for n in 0..3 {
        group.delete(n).await;
    }
    group.volume = copy;
    for node in &mut group.nodes {
        node.stop().await;
    }
    for node in &mut group.nodes {
        node.start().await;
    }
    group.set_peers().await;
    let (_, mut client) = group.open(target, true).await;
    assert!(client.read(0, BLOCKS as u32).await.unwrap() == changed, "after the original was deleted");
    fill(&mut client, KEEP_ENTRIES + 2000).await;
    for n in 0..3 {
        purge(&group, n).await;
    }
    group.add(3, 4).await;
    group.set_voters(&[4]).await;
    for n in 0..3 {
        group.delete(n).await;
    }
    let (leader, mut client) = group.open(target, true).await;
    assert_eq!(leader, 3);
    assert!(client.read(0, BLOCKS as u32).await.unwrap() == changed, "on another pool");
    group.stop().await;
}

/// A clone's log lacks its initial contents, so a new replica needs a rebuild even if no entry has
/// been purged.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_replica_of_an_unpurged_clone_gets_its_initial_contents() {
    let mut group = Group::with_spares(3, 1, POOL_BYTES).await;
    let (_, mut client) = group.open(TargetId::random(), true).await;
    write(&mut client, 1).await;
    let snapshot = group.take_snapshot("base").await;
    drop(client);
    group.volume = clone(&group, snapshot).await;
    let target = TargetId::random();
    let (_, mut client) = group.open(target, true).await;
    client.write(1, Bytes::from(vec![9; 4096])).await.unwrap();
    group.add(3, 4).await;
    group.set_voters(&[4]).await;
    for n in 0..3 {
        group.delete(n).await;
    }
    let (leader, mut client) = group.open(target, true).await;
    assert_eq!(leader, 3);
    let expected = [&contents(1)[..4096], &[9; 4096], &contents(1)[2 * 4096..]].concat();
    assert!(client.read(0, BLOCKS as u32).await.unwrap() == expected);
    group.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_brief_report_lists_only_the_newest_snapshot_of_other_volumes() {
    let group = Group::with_spares(1, 0, POOL_BYTES).await;
    group.open(TargetId::random(), true).await;
    for name in ["a", "b", "c"] {
        group.take_snapshot(name).await;
    }
    for (volume, expected) in [(None, "c"), (Some(VolumeId::random()), "c"), (Some(group.volume), "abc")] {
        let report = brief_report(group.nodes[0].control().await, volume).await.unwrap().into_inner();
        let listed = report.status.unwrap().replicas.remove(0).snapshots;
        assert_eq!(listed.into_iter().map(|snapshot| snapshot.name).collect::<String>(), expected);
    }
}
