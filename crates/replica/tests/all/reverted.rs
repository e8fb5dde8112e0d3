//! Lost writes that no other replica can repair are never hidden.

use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::time::Duration;

use ballast_api::TargetId;
use ballast_api::control::pool_recovery_client::PoolRecoveryClient;
use ballast_api::control::{Member, ReplicaStatus, RetireReplicaRequest, SalvageRequest, VolumeRef};
use ballast_api::replica::failure::Code;
use ballast_pool::{OpenOptions, Pool, Stamp};

use crate::support::load::{fill, purge};
use crate::support::{Client, Group, block};

const POOL_BYTES: u64 = 200 << 20;

async fn await_status(group: &Group, node: usize, is_reached: impl Fn(&ReplicaStatus) -> bool) {
    let wait = async {
        while !group.status(node).await.is_some_and(|status| is_reached(&status)) {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    let result = tokio::time::timeout(Duration::from_secs(60), wait).await;
    assert!(result.is_ok(), "node {node} stays at {:?}", group.status(node).await);
}

/// The verdict on deleting the replica of `node`.
async fn retire(group: &Group, node: usize, keeper: Member) -> tonic::Code {
    let mut request = RetireReplicaRequest::default();
    request.replica = Some(VolumeRef { volume: group.volume.to_bytes(), ..VolumeRef::default() });
    request.keepers = vec![keeper];
    let verdict = async {
        loop {
            let result = group.nodes[node].control().await.retire_replica(request.clone()).await;
            match result.map_or_else(|status| status.code(), |_| tonic::Code::Ok) {
                // No verdict yet.
                tonic::Code::Aborted => tokio::time::sleep(Duration::from_millis(100)).await,
                code => break code,
            }
        }
    };
    tokio::time::timeout(Duration::from_secs(60), verdict).await.unwrap()
}

fn restore(device: &Path, image: &[u8]) {
    std::fs::File::options().write(true).open(device).unwrap().write_all_at(image, 0).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sole_replica_that_lost_flushed_writes_stays_closed_until_salvaged() {
    let group = Group::with_pools(1, POOL_BYTES).await;
    let (_, mut client) = group.open(TargetId::random(), true).await;
    client.write(1, block(1, 1)).await.unwrap();
    let node = &group.nodes[0];
    assert!(node.pool.as_ref().unwrap().check_stamp(Stamp::new(0, u64::MAX)).await.unwrap());
    // Time for two surveys, which must not dismiss the loss.
    tokio::time::sleep(Duration::from_millis(1100)).await;
    let status = group.status(0).await.unwrap();
    assert!(status.recovering && status.role != "leader", "{status:?}");
    let ends = async {
        while client.call(client.write_op(2, block(2, 1))).await.is_ok() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), ends).await.expect("the open session is still served");
    drop(client);
    let opened = Client::open(&node.endpoint, group.volume, TargetId::random(), true).await;
    assert_eq!(opened.err(), Some(Some(Code::Unavailable)));

    let salvage = SalvageRequest { volume: group.volume.to_bytes(), pool: node.id.to_bytes(), generation: 1 };
    PoolRecoveryClient::new(node.endpoint.connect().await.unwrap()).salvage(salvage).await.unwrap();
    assert_eq!(group.open(TargetId::random(), true).await.1.read(1, 1).await.unwrap(), block(1, 1));
    group.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_is_kept_if_a_reverted_disk_elected_a_leader_without_its_writes() {
    fork_and_salvage(false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fork_is_noticed_on_a_replica_that_failed_verification() {
    fork_and_salvage(true).await;
}

async fn fork_and_salvage(has_diverged: bool) {
    let mut group = Group::with_pools(3, POOL_BYTES).await;
    let (stale, reverted, intact) = (0, 1, 2);
    group.open(TargetId::random(), true).await.1.write(1, block(1, 1)).await.unwrap();
    let written = group.status(group.leader().await.0).await.unwrap().last_index;
    for node in [stale, reverted] {
        await_status(&group, node, |status| status.last_index >= written).await;
    }
    for node in [stale, reverted] {
        group.nodes[node].stop().await;
    }
    let image = std::fs::read(&group.nodes[reverted].device).unwrap();
    group.nodes[reverted].start().await;
    group.set_peers().await;
    group.open(TargetId::random(), true).await.1.write(1, block(1, 2)).await.unwrap();
    await_status(&group, intact, |status| status.applied_index == status.last_index).await;
    let lost_term = group.status(intact).await.unwrap().term;
    for node in [intact, reverted] {
        group.nodes[node].stop().await;
    }
    restore(&group.nodes[reverted].device, &image);
    for node in [stale, reverted] {
        group.nodes[node].start().await;
    }
    group.set_peers().await;
    // Their term must exceed the lost one, or the intact replica wins and they are the forked ones. An election on
    // a slow disk can take several terms.
    loop {
        let (leader, _) = group.open(TargetId::random(), true).await;
        if group.status(leader).await.unwrap().term > lost_term + 1 {
            break;
        }
        group.nodes[leader].stop().await;
        group.nodes[leader].start().await;
        group.set_peers().await;
    }

    let pool = Pool::open(std::slice::from_ref(&group.nodes[intact].device), OpenOptions::default()).unwrap();
    let store = pool.replica(group.volume).unwrap();
    if has_diverged {
        store.mark_diverged(1).await.unwrap();
    }
    group.nodes[intact].serve(pool).await;
    group.set_peers().await;
    await_status(&group, intact, |status| status.role == "forked").await;
    assert!(store.has_diverged());
    drop(store);

    assert_eq!(retire(&group, intact, group.member(stale, 1)).await, tonic::Code::DataLoss);

    let (node, volume) = (&group.nodes[intact], group.volume.to_bytes());
    let salvage = SalvageRequest { volume, pool: node.id.to_bytes(), generation: 1 };
    PoolRecoveryClient::new(node.endpoint.connect().await.unwrap()).salvage(salvage).await.unwrap();
    for node in [stale, reverted] {
        group.nodes[node].stop().await;
    }
    assert_eq!(group.open(TargetId::random(), true).await.1.read(1, 1).await.unwrap(), block(1, 2));
    group.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_former_member_is_kept_for_unapplied_writes_that_a_reverted_majority_lacks() {
    let mut group = Group::with_spares(3, 1, POOL_BYTES).await;
    let (intact, mut client) = group.open(TargetId::random(), true).await;
    client.write(1, block(1, 1)).await.unwrap();
    // The replica cannot tell this from a write that the others acknowledged and then lost.
    group.stop_after_unreplicated_write(intact, client, block(1, 2)).await;
    let others = [1, 2].map(|n| (intact + n) % 3);
    for n in others {
        group.nodes[n].start().await;
    }
    group.set_peers().await;
    group.add(3, 4).await;
    group.set_voters(&Vec::from_iter((1..=4).filter(|id| *id != intact as u64 + 1))).await;

    group.start_ahead_of(intact, others).await;
    assert_eq!(retire(&group, intact, group.member(3, 4)).await, tonic::Code::DataLoss);
    await_status(&group, intact, |status| status.role == "forked").await;
    group.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_repaired_a_reverted_majority_and_then_lags_is_rebuilt() {
    let mut group = Group::with_pools(3, POOL_BYTES).await;
    let (intact, reverted) = (0, [1, 2]);
    let is_idle = |status: &ReplicaStatus| !status.recovering && status.applied_index == status.last_index;
    group.make_leader(intact).await;
    group.nodes[intact].stop().await;
    let notices = reverted.map(|node| {
        let store = group.nodes[node].pool.as_ref().unwrap().replica(group.volume).unwrap();
        tokio::spawn(tokio::time::timeout(Duration::from_secs(60), async move {
            while store.lost_tail().is_none() {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        }))
    });
    group.start_ahead_of(intact, reverted).await;
    for (node, notice) in reverted.into_iter().zip(notices) {
        notice.await.unwrap().expect("the pool did not find its disks reverted");
        await_status(&group, node, is_idle).await;
    }
    group.make_leader(intact).await;
    group.open(TargetId::random(), true).await.1.write(1, block(1, 1)).await.unwrap();
    await_status(&group, intact, is_idle).await;
    group.nodes[intact].stop().await;

    let (leader, mut client) = group.open(TargetId::random(), true).await;
    fill(&mut client, ballast_replica::raft::settings::KEEP_ENTRIES + 2000).await;
    drop(client);
    purge(&group, leader).await;
    let written = group.status(leader).await.unwrap().last_index;
    group.nodes[intact].start().await;
    group.set_peers().await;
    await_status(&group, intact, |status| status.applied_index >= written || status.role == "forked").await;
    assert_ne!(group.status(intact).await.unwrap().role, "forked");
    group.stop().await;
}

/// A pool may learn of its reversion only from the leader of a replica that was created in it afterwards.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_replica_in_a_reverted_pool_joins_its_group() {
    let mut group = Group::with_spares(3, 1, POOL_BYTES).await;
    let (leader, mut client) = group.open(TargetId::random(), true).await;
    client.write(1, block(1, 1)).await.unwrap();
    drop(client);
    // As in a repair, one voter is gone.
    let (gone, new) = ((leader + 1) % 3, 3);
    group.nodes[gone].stop().await;
    group.create(new, 4, Vec::new()).await.unwrap();
    assert!(group.nodes[new].pool.as_ref().unwrap().check_stamp(Stamp::new(0, u64::MAX)).await.unwrap());
    assert!(group.status(new).await.unwrap().recovering);

    group.add(new, 4).await;
    let written = group.status(group.leader().await.0).await.unwrap().last_index;
    await_status(&group, new, |status| !status.recovering && status.applied_index >= written).await;
    group.set_voters(&Vec::from_iter((1..=4).filter(|id| *id != gone as u64 + 1))).await;
    group.make_leader(new).await;
    assert_eq!(group.open(TargetId::random(), true).await.1.read(1, 1).await.unwrap(), block(1, 1));
    group.stop().await;
}

/// The disks may be from the moment of its creation, and it may have been a voter since.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_empty_replica_keeps_its_loss_while_no_pool_knows_its_group() {
    let mut group = Group::with_spares(1, 1, POOL_BYTES).await;
    group.open(TargetId::random(), true).await.1.write(1, block(1, 1)).await.unwrap();
    group.nodes[0].stop().await;
    group.create(1, 2, Vec::new()).await.unwrap();
    assert!(group.nodes[1].pool.as_ref().unwrap().check_stamp(Stamp::new(0, u64::MAX)).await.unwrap());
    // Time for two surveys.
    tokio::time::sleep(Duration::from_millis(1100)).await;
    let status = group.status(1).await.unwrap();
    assert!(status.recovering && !status.detail.contains("salvage"), "{status:?}");

    group.nodes[0].start().await;
    group.set_peers().await;
    group.add(1, 2).await;
    await_status(&group, 1, |status| !status.recovering).await;
    group.stop().await;
}
