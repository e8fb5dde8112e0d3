//! What becomes of a group whose members are there and answer late.

use std::sync::atomic::Ordering;
use std::time::Duration;

use ballast_api::control::snapshot_request::Action;
use ballast_api::{BlockCount, Lba, TargetId};
use ballast_replica::raft::settings::{IMAGE_ENTRIES, KEEP_ENTRIES};

use super::net::{Net, POOLS, Strike};
use crate::support::load::{FILL_AT, FILL_SPAN, fill, purge};
use crate::support::{Client, Group, VOLUME_BLOCKS, block};

/// Busy disks hold back what followers say. A target that is sent away comes back with all of its writes, and makes it worse.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reads_wait_for_a_slow_quorum() {
    let mut group = Group::new(POOLS).await;
    let net = Net::around(&mut group).await;
    let (leader, mut client) = group.open(TargetId::random(), true).await;
    client.write(7, block(7, 1)).await.unwrap();
    let others = || (0..POOLS).filter(|n| *n != leader);
    others().for_each(|other| net.strike_pools(leader, other, Strike::HoldDown));
    tokio::time::sleep(Duration::from_secs(1)).await;
    let (read, ()) = tokio::join!(client.read(7, 1), async {
        tokio::time::sleep(Duration::from_secs(2)).await;
        net.heal_pools();
    });
    assert_eq!(read.unwrap(), block(7, 1));
    group.stop().await;
}

/// Nobody drops the log while a follower reads it, and this one never ends.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_that_hangs_does_not_keep_the_log() {
    let mut group = Group::with_pools(POOLS, 600 << 20).await;
    let net = Net::around(&mut group).await;
    let (leader, mut client) = group.open(TargetId::random(), true).await;
    let slow = (leader + 1) % POOLS;
    client.write(7, block(7, 1)).await.unwrap();
    net.strike_pools(leader, slow, Strike::HoldDown);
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
    assert!(applied(slow) >= goal, "it has {} of {goal}", applied(slow));
    group.stop().await;
}

/// Writes do not wait for a large image, and the log behind it cannot be kept. Such images once began anew for ever, and later still did where
/// snapshots were taken more often than an image takes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_image_goes_on_with_what_was_written_meanwhile() {
    const MOST: u64 = 500;
    IMAGE_ENTRIES.store(MOST, Ordering::Relaxed);
    let mut group = Group::with_pools(POOLS, 1 << 30).await;
    let net = Net::around(&mut group).await;
    let (mut leader, mut client) = group.open(TargetId::random(), true).await;
    let pieces = || (FILL_AT + FILL_SPAN..VOLUME_BLOCKS).step_by(64);
    for lba in pieces() {
        let piece: Vec<u8> = (lba..lba + 64).flat_map(|lba| block(lba, 1)).collect();
        client.write(lba, piece.into()).await.unwrap();
    }
    for round in 0.. {
        assert!(round < 10, "no image was caught on its way");
        if is_sent_in_rounds(&group, &net, &mut client, leader, round).await {
            break;
        }
        leader = group.leader().await.0;
    }
    let replica = |n: usize| group.nodes[n].pool.as_ref().unwrap().replica(group.volume).unwrap();
    let (there, here) = (replica(leader), replica((leader + 1) % POOLS));
    for lba in pieces() {
        let data = here.read(Lba(lba), BlockCount(1)).await.unwrap();
        assert_eq!(data.payload, block(lba, if lba < FILL_AT + FILL_SPAN + MOST { 2 } else { 1 }), "{lba}");
    }
    assert!(!here.snapshots().is_empty());
    assert_eq!(here.snapshots(), there.snapshots());
    for info in here.snapshots() {
        let (here, there) = (here.open_snapshot(info.id).await.unwrap(), there.open_snapshot(info.id).await.unwrap());
        for lba in (0..VOLUME_BLOCKS).step_by(64).map(Lba) {
            let (here, there) = (here.read(lba, BlockCount(64)).await, there.read(lba, BlockCount(64)).await);
            assert!(here.unwrap().payload == there.unwrap().payload, "{lba:?} of {info:?}");
        }
    }
    drop((here, there, client));
    group.stop().await;
}

/// `false`: the image was too quick, or the machine too busy.
async fn is_sent_in_rounds(group: &Group, net: &Net, client: &mut Client, leader: usize, round: u64) -> bool {
    let slow = (leader + 1) % POOLS;
    let replica = |n: usize| group.nodes[n].pool.as_ref().unwrap().replica(group.volume).unwrap();
    let applied = |n: usize| replica(n).applied().map_or(0, |mark| mark.index);
    let purged = || replica(leader).log_state().purged.map_or(0, |mark| mark.index);
    let received = || group.nodes[slow].pool.as_ref().unwrap().stats().payload_bytes_written;
    let old = group.take_snapshot(&format!("{round}, old")).await;
    (0..POOLS).filter(|other| *other != slow).for_each(|other| net.strike_pools(other, slow, Strike::Cut));
    while purged() <= replica(slow).log_state().last.map_or(0, |mark| mark.index) {
        fill(client, KEEP_ENTRIES).await;
        replica(leader).checkpoint().await.unwrap();
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let before = received();
    net.heal_pools();
    let is_under_way = async {
        loop {
            let status = group.status(leader).await.unwrap_or_default();
            if status.members.iter().any(|member| member.snapshot.is_some_and(|image| image.blocks_sent > 0)) {
                break;
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    if tokio::time::timeout(Duration::from_secs(30), is_under_way).await.is_err() {
        return false;
    }
    net.strike_pools(leader, slow, Strike::HoldUp);
    for lba in (FILL_AT + FILL_SPAN..).take(500) {
        client.write(lba, block(lba, 2)).await.unwrap();
        if lba == FILL_AT + FILL_SPAN + 250 {
            group.take_snapshot(&format!("{round}, new")).await;
            group.change_snapshot(Action::Delete, old, "").await.unwrap();
        }
    }
    // The log is not kept for the image any longer: it goes to behind what was written since.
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
    assert!(applied(slow) >= at, "it has {} of {at}", applied(slow));
    if !is_released || group.leader().await.0 != leader {
        return false;
    }
    // The volume once, and what was written meanwhile, but not the volume twice.
    let (whole, came) = ((VOLUME_BLOCKS - FILL_AT) * 4096, received() - before);
    assert!(came < whole * 3 / 2, "it got {came} bytes of {whole}");
    true
}
