//! Pools that run out of room: writes are refused, nothing else is, and no group stands still.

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

/// Writes until that works again; until then there is no space.
async fn write_again(client: &mut Client, lba: u64) {
    for _ in 0..1200 {
        match client.write(lba, block(lba, 2)).await {
            Ok(()) => return,
            Err(refused) => assert_eq!(refused, Some(Code::NoSpace)),
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    panic!("there is no space again");
}

/// More is under way than the pools have room for: each write is answered or refused, and no member stops.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_pools_refuse_writes_and_the_group_lives_on() {
    const RUN: u64 = 256;
    let mut group = Group::with_pools(3, 200 << 20).await;
    let data = |at: u64| Bytes::from((0..RUN).flat_map(|n| block(at + n, 1)).collect::<Vec<u8>>());
    let mut unanswered: BTreeSet<u64> = (0..VOLUME_BLOCKS).step_by(RUN as usize).collect();
    let (mut kept, mut refused) = (Vec::new(), 0);
    let (mut leader, mut client) = group.open(TargetId::random(), true).await;
    while !unanswered.is_empty() {
        let sent = unanswered.iter().map(|at| (client.send(client.write_op(*at, data(*at))), *at));
        let mut sent: HashMap<u64, u64> = sent.collect();
        while !sent.is_empty() {
            let wait = tokio::time::timeout(Duration::from_secs(60), client.answer());
            // A busy machine may see the leader change.
            let Ok((id, result)) = wait.await.expect("every write is answered") else { break };
            let at = sent.remove(&id).unwrap();
            match result {
                Ok(_) => kept.push(at),
                Err(Code::NoSpace) => refused += 1,
                Err(Code::NotLeader | Code::Unavailable) => continue,
                Err(other) => panic!("{other:?}"),
            }
            unanswered.remove(&at);
        }
        if !unanswered.is_empty() {
            (leader, client) = group.open(TargetId::random(), true).await;
        }
    }
    assert!(kept.len() > 10 && refused > 10, "{} kept, {refused} refused", kept.len());
    for at in kept.iter().copied() {
        assert!(client.read(at, RUN as u32).await.unwrap() == data(at), "blocks from {at}");
    }
    // A full group finds a new leader, which has to learn what the others hold, and serves reads.
    group.nodes[leader].stop().await;
    let (_, mut other) = group.open(TargetId::random(), true).await;
    let at = kept[kept.len() - 1];
    assert!(other.read(at, RUN as u32).await.unwrap() == data(at), "after a change of leader");
    group.nodes[leader].start().await;
    group.set_peers().await;
    (leader, client) = group.open(TargetId::random(), true).await;
    // Trimming needs no room and makes some, once the log does not need it any more.
    client.unmap(0, VOLUME_BLOCKS).await.unwrap();
    for node in &group.nodes {
        let replica = node.pool.as_ref().unwrap().replica(group.volume).unwrap();
        replica.checkpoint().await.unwrap();
    }
    write_when_there_is_room(&mut client, 7).await;
    assert_eq!(client.read(7, 1).await.unwrap(), block(7, 2));
    // All three have stayed in the group: any two of them go on.
    group.nodes[leader].stop().await;
    let (_, mut client) = group.open(TargetId::random(), true).await;
    assert_eq!(client.read(7, 1).await.unwrap(), block(7, 2));
    // The log of this one may still have what was trimmed.
    write_when_there_is_room(&mut client, 8).await;
    group.stop().await;
}

async fn write_when_there_is_room(client: &mut Client, lba: u64) {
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

/// With a write here and there between them, snapshots need metadata for what changed and not for the volume: that would have filled these
/// pools several times over.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_snapshots_of_a_volume_with_writes_all_over_fit() {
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
            written.unwrap_or_else(|refused| panic!("{refused:?} behind {nth} snapshots"));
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

/// What is in the leader's log by the time that room for metadata runs short finds room on the others: otherwise nothing behind it would get
/// there, and that is what makes room.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pools_that_are_short_of_metadata_refuse_writes_and_the_group_lives_on() {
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
    write_again(&mut client, 7).await;
    assert_eq!(client.read(7, 1).await.unwrap(), block(7, 2));
    group.stop().await;
}

/// What is overwritten stays for a while, for replicas that were away. In a small pool that must not take the room from all volumes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn logs_hold_little_of_a_small_pool() {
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

/// Fills a pool with a volume of its own until it takes no new writes.
async fn fill_alone(pool: &Pool) -> VolumeId {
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

/// The leader has room. Going on would fill the other pool to its last block.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_volume_takes_no_writes_while_the_pool_of_one_replica_takes_none() {
    let group = Group::with_pools(3, 300 << 20).await;
    let (leader, mut client) = group.open(TargetId::random(), true).await;
    client.write(1, block(1, 1)).await.unwrap();
    let pool = group.nodes[(leader + 1) % 3].pool.clone().unwrap();
    let other = fill_alone(&pool).await;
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
    write_again(&mut client, 3).await;
    drop(pool);
    group.stop().await;
}

/// A replica is filled beside what it had before. Half of an image would take the room from the other volumes of the pool, again and again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_image_comes_only_where_there_is_room_for_it() {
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
    let other = fill_alone(&pool).await;
    group.add(3, 4).await;
    let before = pool.stats().allocated_bytes;
    for _ in 0..30 {
        tokio::time::sleep(Duration::from_millis(100)).await;
        assert!(pool.stats().allocated_bytes <= before);
    }
    pool.delete_replica(other).await.unwrap();
    group.voters(&[1, 2, 3, 4]).await;
    let replica = pool.replica(group.volume).unwrap();
    assert_eq!(replica.read(Lba(9), BlockCount(1)).await.unwrap().payload, vec![1; BLOCK_SIZE]);
    drop((replica, pool));
    group.stop().await;
}
