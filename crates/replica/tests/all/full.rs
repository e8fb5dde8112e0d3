//! Pools without free space refuse writes, serve all other requests, and stall no group.

use std::collections::{BTreeSet, HashMap};
use std::sync::mpsc;
use std::time::Duration;

use ballast_api::control::snapshot_request::Action;
use ballast_api::replica::failure::Code;
use ballast_api::{BLOCK_SIZE, BlockCount, Lba, TargetId, VolumeId};
use ballast_pool::{LogMark, LogOp, LogRecord, Pool, ReplicaConfig};
use ballast_replica::raft::settings::{KEEP_ENTRIES, KEEP_SHARE};
use bytes::Bytes;

use crate::support::load::{fill, purge};
use crate::support::{Client, Group, VOLUME_BLOCKS, block};

/// Retries a write until it succeeds. Every failure must be `NoSpace`.
async fn write_until_accepted(client: &mut Client, lba: u64) {
    for _ in 0..1200 {
        match client.write(lba, block(lba, 2)).await {
            Ok(()) => return,
            Err(refused) => assert_eq!(refused, Some(Code::NoSpace)),
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    panic!("the space was never freed");
}

/// The writes in flight exceed the free space. Each is acknowledged or refused, and no member
/// stops.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_pools_refuse_writes_and_the_group_stays_available() {
    const RUN: u64 = 256;
    let mut group = Group::with_pools(3, 200 << 20).await;
    let data = |at: u64| Bytes::from((0..RUN).flat_map(|n| block(at + n, 1)).collect::<Vec<u8>>());
    let mut outstanding: BTreeSet<u64> = (0..VOLUME_BLOCKS).step_by(RUN as usize).collect();
    let (mut acknowledged, mut refused) = (Vec::new(), 0);
    let (mut leader, mut client) = group.open(TargetId::random(), true).await;
    while !outstanding.is_empty() {
        let sent = outstanding.iter().map(|at| (client.send(client.write_op(*at, data(*at))), *at));
        let mut sent: HashMap<u64, u64> = sent.collect();
        while !sent.is_empty() {
            let wait = tokio::time::timeout(Duration::from_secs(60), client.receive());
            // The leader may change on a busy machine.
            let Ok((id, result)) = wait.await.expect("every write gets a response") else { break };
            let at = sent.remove(&id).unwrap();
            match result {
                Ok(_) => acknowledged.push(at),
                Err(Code::NoSpace) => refused += 1,
                Err(Code::NotLeader | Code::Unavailable) => continue,
                Err(other) => panic!("{other:?}"),
            }
            outstanding.remove(&at);
        }
        if !outstanding.is_empty() {
            (leader, client) = group.open(TargetId::random(), true).await;
        }
    }
    assert!(acknowledged.len() > 10 && refused > 10, "{} acknowledged, {refused} refused", acknowledged.len());
    for at in acknowledged.iter().copied() {
        assert!(client.read(at, RUN as u32).await.unwrap() == data(at), "blocks from {at}");
    }
    // A full group elects a new leader, which must find the end of the followers' logs, and serves
    // reads.
    group.nodes[leader].stop().await;
    let (_, mut other) = group.open(TargetId::random(), true).await;
    let at = acknowledged[acknowledged.len() - 1];
    assert!(other.read(at, RUN as u32).await.unwrap() == data(at), "after a change of leader");
    group.nodes[leader].start().await;
    group.set_peers().await;
    (leader, client) = group.open(TargetId::random(), true).await;
    // A trim needs no space, and frees space once the log has released the blocks.
    client.unmap(0, VOLUME_BLOCKS).await.unwrap();
    for node in &group.nodes {
        let replica = node.pool.as_ref().unwrap().replica(group.volume).unwrap();
        replica.checkpoint().await.unwrap();
    }
    write_when_space_is_free(&mut client, 7).await;
    assert_eq!(client.read(7, 1).await.unwrap(), block(7, 2));
    // All three are still members, so any two form a quorum.
    group.nodes[leader].stop().await;
    let (_, mut client) = group.open(TargetId::random(), true).await;
    assert_eq!(client.read(7, 1).await.unwrap(), block(7, 2));
    // The new leader's log may still hold the trimmed blocks.
    write_when_space_is_free(&mut client, 8).await;
    group.stop().await;
}

async fn write_when_space_is_free(client: &mut Client, lba: u64) {
    let mut written = Err(None);
    for _ in 0..200 {
        written = client.write(lba, block(lba, 2)).await;
        if written != Err(Some(Code::NoSpace)) {
            break;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    written.unwrap();
}

/// With scattered writes between them, snapshots need metadata only for the changes. A copy of the
/// map for each snapshot would fill these pools several times over.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_snapshots_with_scattered_writes_fit_in_the_metadata_space() {
    const LEAF: u64 = 512;
    const SNAPSHOTS: u64 = 40;
    let group = Group::with_pools(3, 2 << 30).await;
    let (_, mut client) = group.open(TargetId::random(), true).await;
    for at in (0..VOLUME_BLOCKS).step_by(256) {
        client.write(at, Bytes::from(vec![1; 256 * BLOCK_SIZE])).await.unwrap();
    }
    let mut snapshots = Vec::new();
    for nth in 0..SNAPSHOTS {
        snapshots.push(group.take_snapshot(&nth.to_string()).await);
        for leaf in 0..VOLUME_BLOCKS / LEAF {
            let lba = leaf * LEAF + nth;
            let written = client.write(lba, block(lba, 1)).await;
            written.unwrap_or_else(|refused| panic!("{refused:?} after {nth} snapshots"));
        }
    }
    for node in &group.nodes {
        let stats = node.pool.as_ref().unwrap().stats();
        println!("{} of {} bytes for metadata are used", stats.metadata_used_bytes, stats.metadata_bytes);
    }
    assert_eq!(client.read(0, 1).await.unwrap(), block(0, 1));
    for id in snapshots {
        group.change_snapshot(Action::Delete, id, "").await.unwrap();
    }
    client.write(7, block(7, 2)).await.unwrap();
    group.stop().await;
}

/// Entries that are in the leader's log when metadata space runs short must still fit on the
/// followers. Otherwise they would block the later entries that free space.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pools_without_metadata_space_refuse_writes_and_the_group_stays_available() {
    let mut group = Group::with_pools(3, 300 << 20).await;
    let (leader, mut client) = group.open(TargetId::random(), true).await;
    let mut others = Vec::new();
    for node in &group.nodes {
        let pool = node.pool.as_ref().unwrap();
        while pool.takes_writes() {
            let config = ReplicaConfig { blocks: BlockCount(1), user: Bytes::from(vec![1; 30_000]) };
            let other = VolumeId::random();
            pool.create_replica(other, config).await.unwrap();
            pool.checkpoint().await.unwrap();
            others.push((pool.clone(), other));
        }
    }
    let refused = client.write(1, block(1, 1)).await;
    assert_eq!(refused, Err(Some(Code::NoSpace)));
    assert_eq!(client.read(1, 1).await.unwrap(), vec![0; BLOCK_SIZE]);
    client.unmap(0, VOLUME_BLOCKS).await.unwrap();
    let snapshot = group.take_snapshot("full").await;
    group.change_snapshot(Action::Delete, snapshot, "").await.unwrap();
    group.nodes[leader].stop().await;
    let (_, mut client) = group.open(TargetId::random(), true).await;
    assert_eq!(client.write(1, block(1, 1)).await, Err(Some(Code::NoSpace)));
    for (pool, other) in others {
        _ = pool.delete_replica(other).await;
    }
    write_until_accepted(&mut client, 7).await;
    assert_eq!(client.read(7, 1).await.unwrap(), block(7, 2));
    group.stop().await;
}

/// The log retains overwritten blocks for replicas that were offline. In a small pool, that must
/// not use up the space of all volumes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn logs_stay_within_their_share_of_a_small_pool() {
    let group = Group::with_pools(3, 800 << 20).await;
    let (_, mut client) = group.open(TargetId::random(), true).await;
    for version in 0..120 {
        client.write(0, Bytes::from(vec![version; 256 * BLOCK_SIZE])).await.unwrap();
    }
    let pools: Vec<Pool> = group.nodes.iter().filter_map(|node| node.pool.clone()).collect();
    for pool in &pools {
        let mut stats = pool.stats();
        for _ in 0..1200 {
            if stats.log_bytes <= stats.capacity_bytes / KEEP_SHARE {
                break;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
            stats = pool.stats();
        }
        assert!(stats.log_bytes <= stats.capacity_bytes / KEEP_SHARE, "{stats:?}");
    }
    drop(pools);
    group.stop().await;
}

/// Fills a pool with an unreplicated volume until it refuses new writes.
async fn fill_pool(pool: &Pool) -> VolumeId {
    let volume = VolumeId::random();
    let replica = pool.create_replica(volume, ReplicaConfig { blocks: BlockCount(1 << 20), user: Bytes::new() }).await;
    let replica = replica.unwrap();
    let payload = Bytes::from(vec![3; 256 * BLOCK_SIZE]);
    let crcs = vec![crc32fast::hash(&payload[..BLOCK_SIZE]); 256];
    for index in 1.. {
        if !pool.takes_writes() {
            break;
        }
        let op = LogOp::Write { lba: Lba(index * 256), crcs: crcs.clone().into(), payload: payload.clone() };
        let record = LogRecord { mark: LogMark { index, tag: [1; 16] }, header: Bytes::new(), op };
        let (tx, rx) = mpsc::channel();
        replica.append(vec![record], Box::new(move |result| tx.send(result).unwrap())).unwrap();
        tokio::task::block_in_place(|| rx.recv()).unwrap().unwrap();
        replica.apply(index, &[], None).await.unwrap();
    }
    volume
}

/// The leader has free space, but further writes would fill the follower's pool to its last block.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_volume_refuses_new_writes_while_a_followers_pool_is_full() {
    let group = Group::with_pools(3, 300 << 20).await;
    let (leader, mut client) = group.open(TargetId::random(), true).await;
    client.write(1, block(1, 1)).await.unwrap();
    let pool = group.nodes[(leader + 1) % 3].pool.clone().unwrap();
    let other = fill_pool(&pool).await;
    let mut refused = Ok(());
    for lba in 100..1300 {
        refused = client.write(lba, block(lba, 1)).await;
        if refused.is_err() {
            break;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert_eq!(refused, Err(Some(Code::NoSpace)));
    assert_eq!(client.read(1, 1).await.unwrap(), block(1, 1));
    client.write(1, block(1, 2)).await.expect("an overwrite needs no space");
    client.unmap(1, 1).await.unwrap();
    pool.delete_replica(other).await.unwrap();
    write_until_accepted(&mut client, 3).await;
    drop(pool);
    group.stop().await;
}

/// A rebuild that cannot finish would take the free space of the pool's other volumes on every
/// attempt.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rebuild_allocates_nothing_until_the_receiver_has_space() {
    let group = Group::with_spares(3, 1, 600 << 20).await;
    let (_, mut client) = group.open(TargetId::random(), true).await;
    for at in (0..40_960).step_by(256) {
        client.write(at, Bytes::from(vec![1; 256 * BLOCK_SIZE])).await.unwrap();
    }
    fill(&mut client, KEEP_ENTRIES + 2000).await;
    for n in 0..3 {
        purge(&group, n).await;
    }
    let pool = group.nodes[3].pool.clone().unwrap();
    let other = fill_pool(&pool).await;
    group.add(3, 4).await;
    let before = pool.stats().allocated_bytes;
    for _ in 0..30 {
        tokio::time::sleep(Duration::from_millis(100)).await;
        assert!(pool.stats().allocated_bytes <= before);
    }
    pool.delete_replica(other).await.unwrap();
    group.set_voters(&[1, 2, 3, 4]).await;
    let replica = pool.replica(group.volume).unwrap();
    assert_eq!(replica.read(Lba(9), BlockCount(1)).await.unwrap().payload, vec![1; BLOCK_SIZE]);
    drop((replica, pool));
    group.stop().await;
}
