//! Groups whose members are reachable but respond late.

use std::sync::atomic::Ordering;
use std::time::Duration;

use ballast_api::control::snapshot_request::Action;
use ballast_api::{BlockCount, Lba, TargetId};
use ballast_replica::raft::settings::{KEEP_ENTRIES, REBUILD_ENTRIES};

use super::net::{Fault, Net, POOLS};
use crate::support::load::{FILL_AT, FILL_SPAN, fill, purge};
use crate::support::{Client, Group, VOLUME_BLOCKS, block};

/// Busy disks delay the followers' responses. Failing the read would make the target reconnect and
/// resend all its writes, which adds to the load.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reads_wait_for_a_slow_quorum() {
    let mut group = Group::new(POOLS).await;
    let net = Net::around(&mut group).await;
    let (leader, mut client) = group.open(TargetId::random(), true).await;
    client.write(7, block(7, 1)).await.unwrap();
    let others = || (0..POOLS).filter(|n| *n != leader);
    others().for_each(|other| net.inject_between_pools(leader, other, Fault::HoldDown));
    tokio::time::sleep(Duration::from_secs(1)).await;
    let (read, ()) = tokio::join!(client.read(7, 1), async {
        tokio::time::sleep(Duration::from_secs(2)).await;
        net.heal_pools();
    });
    assert_eq!(read.unwrap(), block(7, 1));
    group.stop().await;
}

/// openraft purges no entries that a follower is reading, and this follower never finishes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hung_follower_does_not_block_the_log_purge() {
    let mut group = Group::with_pools(POOLS, 600 << 20).await;
    let net = Net::around(&mut group).await;
    let (leader, mut client) = group.open(TargetId::random(), true).await;
    let slow = (leader + 1) % POOLS;
    client.write(7, block(7, 1)).await.unwrap();
    net.inject_between_pools(leader, slow, Fault::HoldDown);
    fill(&mut client, 2 * KEEP_ENTRIES).await;
    purge(&group, leader).await;
    net.heal_pools();
    let applied = |n: usize| {
        let replica = group.nodes[n].pool.as_ref().unwrap().replica(group.volume).unwrap();
        replica.applied().map_or(0, |mark| mark.index)
    };
    let goal = applied(leader);
    for _ in 0..1200 {
        if applied(slow) >= goal {
            break;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert!(applied(slow) >= goal, "the follower has applied {} of {goal}", applied(slow));
    group.stop().await;
}

/// Writes continue during a large rebuild, so the log that follows it cannot be retained. The
/// rebuild must finish without restarting, even if snapshots are taken while it runs.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rebuild_under_write_load_finishes_without_resending_the_volume() {
    const MAX_ENTRIES: u64 = 500;
    REBUILD_ENTRIES.store(MAX_ENTRIES, Ordering::Relaxed);
    let mut group = Group::with_pools(POOLS, 1 << 30).await;
    let net = Net::around(&mut group).await;
    let (mut leader, mut client) = group.open(TargetId::random(), true).await;
    let pieces = || (FILL_AT + FILL_SPAN..VOLUME_BLOCKS).step_by(64);
    for lba in pieces() {
        let piece: Vec<u8> = (lba..lba + 64).flat_map(|lba| block(lba, 1)).collect();
        client.write(lba, piece.into()).await.unwrap();
    }
    for round in 0.. {
        assert!(round < 10, "no rebuild was observed in flight");
        if is_sent_in_rounds(&group, &net, &mut client, leader, round).await {
            break;
        }
        leader = group.leader().await.0;
    }
    let replica = |n: usize| group.nodes[n].pool.as_ref().unwrap().replica(group.volume).unwrap();
    let (source, rebuilt) = (replica(leader), replica((leader + 1) % POOLS));
    for lba in pieces() {
        let data = rebuilt.read(Lba(lba), BlockCount(1)).await.unwrap();
        assert_eq!(data.payload, block(lba, if lba < FILL_AT + FILL_SPAN + MAX_ENTRIES { 2 } else { 1 }), "{lba}");
    }
    assert!(!rebuilt.snapshots().is_empty());
    assert_eq!(rebuilt.snapshots(), source.snapshots());
    for info in rebuilt.snapshots() {
        let (rebuilt, source) =
            (rebuilt.open_snapshot(info.id).await.unwrap(), source.open_snapshot(info.id).await.unwrap());
        for lba in (0..VOLUME_BLOCKS).step_by(64).map(Lba) {
            let (rebuilt, source) = (rebuilt.read(lba, BlockCount(64)).await, source.read(lba, BlockCount(64)).await);
            assert!(rebuilt.unwrap().payload == source.unwrap().payload, "{lba:?} of {info:?}");
        }
    }
    drop((rebuilt, source, client));
    group.stop().await;
}

/// Returns `false` if the attempt is inconclusive: the rebuild was too quick, or the machine too
/// busy.
async fn is_sent_in_rounds(group: &Group, net: &Net, client: &mut Client, leader: usize, round: u64) -> bool {
    let slow = (leader + 1) % POOLS;
    let replica = |n: usize| group.nodes[n].pool.as_ref().unwrap().replica(group.volume).unwrap();
    let applied = |n: usize| replica(n).applied().map_or(0, |mark| mark.index);
    let purged = || replica(leader).log_state().purged.map_or(0, |mark| mark.index);
    let received = || group.nodes[slow].pool.as_ref().unwrap().stats().payload_bytes_written;
    let old = group.take_snapshot(&format!("{round}, old")).await;
    (0..POOLS).filter(|other| *other != slow).for_each(|other| net.inject_between_pools(other, slow, Fault::Cut));
    while purged() <= replica(slow).log_state().last.map_or(0, |mark| mark.index) {
        fill(client, KEEP_ENTRIES).await;
        replica(leader).checkpoint().await.unwrap();
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let before = received();
    net.heal_pools();
    let is_in_flight = async {
        loop {
            let status = group.status(leader).await.unwrap_or_default();
            if status.members.iter().any(|member| member.snapshot.is_some_and(|rebuild| rebuild.blocks_sent > 0)) {
                break;
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    if tokio::time::timeout(Duration::from_secs(30), is_in_flight).await.is_err() {
        return false;
    }
    net.inject_between_pools(leader, slow, Fault::HoldUp);
    for lba in (FILL_AT + FILL_SPAN..).take(500) {
        client.write(lba, block(lba, 2)).await.unwrap();
        if lba == FILL_AT + FILL_SPAN + 250 {
            group.take_snapshot(&format!("{round}, new")).await;
            group.change_snapshot(Action::Delete, old, "").await.unwrap();
        }
    }
    // The log is no longer retained for the rebuild, so the purge passes the writes made since it
    // started.
    let at = applied(leader);
    let is_released = async {
        while purged() < at {
            fill(client, KEEP_ENTRIES).await;
            replica(leader).checkpoint().await.unwrap();
        }
    };
    let is_released = tokio::time::timeout(Duration::from_secs(20), is_released).await.is_ok();
    net.heal_pools();
    for _ in 0..1200 {
        if applied(slow) >= at {
            break;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert!(applied(slow) >= at, "the follower has applied {} of {at}", applied(slow));
    if !is_released || group.leader().await.0 != leader {
        return false;
    }
    // The follower receives the volume once plus the later writes, and not the volume twice.
    let (whole, transferred) = ((VOLUME_BLOCKS - FILL_AT) * 4096, received() - before);
    assert!(transferred < whole * 3 / 2, "the follower received {transferred} bytes for a volume of {whole}");
    true
}
