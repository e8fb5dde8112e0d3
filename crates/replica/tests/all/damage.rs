//! Blocks that are damaged on a device: the initiator gets good ones, and so does the device.

use std::collections::HashMap;
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::time::Duration;

use ballast_api::control::snapshot_request::Action;
use ballast_api::replica::failure::Code;
use ballast_api::{BLOCK_SIZE, BlockCount, Lba, TargetId};
use ballast_pool::{Pool, ScrubResult, ScrubState};
use ballast_test_support::Rng;
use bytes::Bytes;

use crate::support::load::{fill, purge};
use crate::support::{Client, Group, block};

const POOL: u64 = 256 << 20;
const BLOCKS: u64 = 64;

/// Where on a device each of the blocks lies, found by their contents. A follower may be a moment late.
async fn places(device: &Path) -> Vec<u64> {
    let blocks: Vec<Bytes> = (0..BLOCKS).map(|lba| block(lba, 1)).collect();
    places_of(device, &blocks).await
}

async fn places_of(device: &Path, blocks: &[Bytes]) -> Vec<u64> {
    for _ in 0..200 {
        let places = find(device, blocks);
        if places.iter().all(|place| *place > 0) {
            return places;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    panic!("not all blocks are on {}", device.display());
}

fn find(device: &Path, blocks: &[Bytes]) -> Vec<u64> {
    let file = File::open(device).unwrap();
    let by_start: HashMap<&[u8], usize> = blocks.iter().enumerate().map(|(lba, block)| (&block[..8], lba)).collect();
    let mut places = vec![0; blocks.len()];
    let mut piece = vec![0; 1 << 20];
    for at in (0..file.metadata().unwrap().len()).step_by(piece.len()) {
        file.read_exact_at(&mut piece, at).unwrap();
        for (n, found) in piece.chunks_exact(BLOCK_SIZE).enumerate() {
            if let Some(lba) = by_start.get(&found[..8]).filter(|lba| blocks[**lba] == found) {
                places[*lba] = at + (n * BLOCK_SIZE) as u64;
            }
        }
    }
    places
}

fn damage(device: &Path, place: u64) {
    let file = File::options().read(true).write(true).open(device).unwrap();
    flip(&file, place + 77, 4);
    file.sync_all().unwrap();
}

fn flip(file: &File, at: u64, bit: u32) {
    let mut byte = [0];
    file.read_exact_at(&mut byte, at).unwrap();
    file.write_all_at(&[byte[0] ^ (1 << bit)], at).unwrap();
}

async fn restart(group: &mut Group) {
    for node in &mut group.nodes {
        node.stop().await;
    }
    for node in &mut group.nodes {
        node.start().await;
    }
    group.set_peers().await;
}

/// A scrub goes by the map and the log of the moment: what a follower has not applied yet is not where it will be.
async fn scrub(pool: &Pool) -> ScrubResult {
    let replica = pool.replica(pool.replicas()[0]).unwrap();
    while replica.applied() != replica.log_state().last {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    pool.set_scrub_rate(0);
    assert!(pool.start_scrub().unwrap());
    while pool.scrub_status().state != ScrubState::Idle {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    pool.scrub_status().last.unwrap()
}

/// An error of its storage ends a member, and it is started again at once: what shows is another leader. A busy machine may see that too, but not
/// each time.
async fn leader_stays(round: impl AsyncFn() -> bool) {
    for _ in 0..3 {
        if round().await {
            return;
        }
    }
    panic!("the leader stops over that");
}

/// A group with its blocks written and nothing remembered: leaders know what was written a moment ago, new processes have to read it.
async fn written(spares: usize) -> (Group, usize, Client, Vec<Vec<u64>>) {
    let mut group = Group::with_spares(3, spares, POOL).await;
    let (_, mut client) = group.open(TargetId::random(), true).await;
    for lba in 0..BLOCKS {
        client.write(lba, block(lba, 1)).await.unwrap();
    }
    restart(&mut group).await;
    let (leader, client) = group.open(TargetId::random(), true).await;
    let mut where_on = Vec::new();
    for node in &group.nodes[..3] {
        where_on.push(places(&node.device).await);
    }
    (group, leader, client, where_on)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_is_filled_by_a_leader_whose_blocks_are_damaged() {
    leader_stays(fill_from_damaged_blocks).await;
}

async fn fill_from_damaged_blocks() -> bool {
    let (group, leader, client, where_on) = written(1).await;
    for lba in [0, 1, 30, BLOCKS - 1] {
        damage(&group.nodes[leader].device, where_on[leader][lba as usize]);
    }
    group.add(3, 4).await;
    group.voters(&[1, 2, 3, 4]).await;
    places(&group.nodes[3].device).await;
    let stays = group.leader().await.0 == leader;
    drop(client);
    group.stop().await;
    stays
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_rebuild_takes_the_last_good_copy_before_emptying_its_receiver() {
    let (mut group, leader, mut client, where_on) = written(0).await;
    let [away, gone] = [1, 2].map(|n| (leader + n) % 3);
    let snapshot = group.take_snapshot("before").await;
    group.nodes[away].stop().await;
    // The rollback, once it has left the log, makes the rebuild a full one.
    group.change_snapshot(Action::Rollback, snapshot, "").await.unwrap();
    fill(&mut client, ballast_replica::raft::settings::KEEP_ENTRIES + 2000).await;
    purge(&group, leader).await;
    drop(client);
    for n in [gone, leader] {
        group.nodes[n].stop().await;
    }
    damage(&group.nodes[leader].device, where_on[leader][30]);
    for n in [leader, away] {
        group.nodes[n].start().await;
    }
    group.set_peers().await;
    assert_eq!(group.open(TargetId::random(), true).await.1.read(30, 1).await.unwrap(), block(30, 1));
    group.stop().await;
}

/// What nobody misses any more must not stop the member that has it, nor keep the one that was away from coming back.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_overwritten_block_that_is_damaged_in_every_log_stops_nobody() {
    leader_stays(catch_up_past_a_damaged_entry).await;
}

async fn catch_up_past_a_damaged_entry() -> bool {
    let mut group = Group::new(3).await;
    let (leader, mut client) = group.open(TargetId::random(), true).await;
    client.write(1, block(1, 1)).await.unwrap();
    let [away, other] = [1, 2].map(|n| (leader + n) % 3);
    group.nodes[away].stop().await;
    client.write(7, block(7, 1)).await.unwrap();
    client.write(7, block(7, 2)).await.unwrap();
    // Few enough that both logs keep the overwritten block.
    fill(&mut client, ballast_replica::raft::settings::KEEP_ENTRIES / 2).await;
    let replica = |group: &Group, n: usize| group.nodes[n].pool.as_ref().unwrap().replica(group.volume).unwrap();
    let purged = |group: &Group, n: usize| replica(group, n).log_state().purged.map_or(0, |mark| mark.index);
    for n in [leader, other] {
        replica(&group, n).checkpoint().await.unwrap();
        damage(&group.nodes[n].device, places_of(&group.nodes[n].device, &[block(7, 1)]).await[0]);
        assert!(purged(&group, n) < 3);
    }

    let term = group.leader().await.1.term;
    group.nodes[away].start().await;
    group.set_peers().await;
    let goal = replica(&group, leader).applied().unwrap().index;
    for _ in 0..600 {
        if replica(&group, away).applied().is_some_and(|mark| mark.index >= goal) {
            break;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert!(replica(&group, away).applied().is_some_and(|mark| mark.index >= goal));
    let (leads, status) = group.leader().await;
    assert_eq!(client.read(7, 1).await.unwrap(), block(7, 2));
    drop(client);
    group.stop().await;
    (leads, status.term) == (leader, term)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damaged_blocks_of_the_leader_come_from_the_others_and_are_mended() {
    let (group, leader, mut client, where_on) = written(0).await;
    let others: Vec<usize> = (0..3).filter(|n| *n != leader).collect();
    let hurt = |pool: usize, lba: u64| damage(&group.nodes[pool].device, where_on[pool][lba as usize]);
    // One in three here, and some of those also on one of the others.
    let damaged: Vec<u64> = (0..BLOCKS).filter(|lba| lba % 3 == 0).collect();
    for lba in &damaged {
        hurt(leader, *lba);
        if lba % 2 == 0 {
            hurt(others[(lba / 6 % 2) as usize], *lba);
        }
    }
    let all: Vec<u8> = (0..BLOCKS).flat_map(|lba| block(lba, 1)).collect();
    assert!(client.read(0, BLOCKS as u32).await.unwrap() == all, "not what was written");
    let mended = group.nodes[leader].pool.as_ref().unwrap().stats().mended_blocks;
    assert_eq!(mended, damaged.len() as u64);
    assert_eq!(places(&group.nodes[leader].device).await, where_on[leader], "good again, and where they were");

    // Nobody has it any more: an error, and no wrong data.
    (0..3).for_each(|pool| hurt(pool, 1));
    assert_eq!(client.read(1, 1).await.unwrap_err(), Some(Code::Corrupt));
    // What is written over it is good.
    client.write(1, block(1, 2)).await.unwrap();
    assert_eq!(client.read(1, 1).await.unwrap(), block(1, 2));
    group.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_scrub_has_damaged_blocks_of_every_replica_mended() {
    let (group, _leader, client, where_on) = written(0).await;
    // Each block is damaged on one of the three at most.
    for lba in 0..BLOCKS - 1 {
        let pool = (lba % 3) as usize;
        damage(&group.nodes[pool].device, where_on[pool][lba as usize]);
    }
    for (node, good) in group.nodes.iter().zip(&where_on) {
        let pool = node.pool.as_ref().unwrap();
        let last = scrub(pool).await;
        assert_eq!((last.checked, last.damaged, last.unrepaired), (BLOCKS, 21, 0));
        assert_eq!(places(&node.device).await, *good, "good again, and where they were");
    }
    drop(client);
    group.stop().await;
}

/// Single bits, one after the other, on any replica: of blocks that the volume shows, that only a snapshot shows, and that only the
/// log still has. `FLIPS=n` does more of them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_flipped_bit_is_found_and_put_right_and_none_is_ever_read() {
    let flips: u64 = std::env::var("FLIPS").ok().and_then(|value| value.parse().ok()).unwrap_or(2_000);
    let mut group = Group::with_spares(3, 0, POOL).await;
    let (_, mut client) = group.open(TargetId::random(), true).await;
    // Version 1 of every second block is left in the snapshot; version 2 of every fourth one in the log.
    let newest = |lba: u64| [3, 1, 2, 1][lba as usize % 4];
    for version in 1..=3 {
        for lba in (0..BLOCKS).filter(|lba| lba % [1, 2, 4][version - 1] == 0) {
            client.write(lba, block(lba, version as u64)).await.unwrap();
        }
        if version == 1 {
            group.take_snapshot("first").await;
        }
    }
    restart(&mut group).await;
    let (leader, mut client) = group.open(TargetId::random(), true).await;
    let versions = |lba: u64| (1..=newest(lba)).map(move |version| block(lba, version));
    let blocks: Vec<Bytes> = (0..BLOCKS).flat_map(versions).collect();
    let all: Vec<u8> = (0..BLOCKS).flat_map(|lba| block(lba, newest(lba))).collect();
    let mut devices = Vec::new();
    for node in &group.nodes {
        let file = File::options().read(true).write(true).open(&node.device).unwrap();
        devices.push((file, places_of(&node.device, &blocks).await));
    }
    let pools: Vec<Pool> = group.nodes.iter().map(|node| node.pool.clone().unwrap()).collect();
    let mended = || pools.iter().map(|pool| pool.stats().mended_blocks).sum::<u64>();
    let mut random = Rng::new(1);
    let (mut done, mut by_reads) = (0, 0);
    while done < flips {
        // Each block on one of the three at most: any two may have it at the same time, and then it is lost.
        for at in 0..blocks.len() {
            let (file, places) = &devices[random.index(3)];
            flip(file, places[at] + random.below(BLOCK_SIZE as u64), random.below(8) as u32);
        }
        assert!(client.read(0, BLOCKS as u32).await.unwrap() == all, "after {done} flips: not what was written");
        by_reads += mended() - done;
        let mut unrepaired = 0;
        for pool in &pools {
            unrepaired += scrub(pool).await.unrepaired;
        }
        done += blocks.len() as u64;
        assert_eq!((mended(), unrepaired), (done, 0));
        for (file, places) in &devices {
            let mut found = vec![0; BLOCK_SIZE];
            for (block, place) in blocks.iter().zip(places) {
                file.read_exact_at(&mut found, *place).unwrap();
                assert!(found == **block, "after {done} flips: a block was not put right");
            }
        }
    }
    println!(
        "{done} bits flipped, all put right: {by_reads} when the volume was read, the others by scrubs; leader: pool {leader}"
    );
    assert!(by_reads > done / 10);
    drop((client, pools));
    group.stop().await;
}

/// A group whose leader has a damaged leaf in its map, for blocks 0 to 511.
async fn with_damaged_map(replicas: usize) -> (Group, usize, Client) {
    let mut group = Group::with_pools(replicas, POOL).await;
    let (_, mut client) = group.open(TargetId::random(), true).await;
    for lba in 0..=512 {
        client.write(lba, block(lba, 1)).await.unwrap();
    }
    for node in &group.nodes {
        // Until it has all of it in its map: what is applied after the restart would bring the leaf into memory.
        let replica = node.pool.as_ref().unwrap().replica(group.volume).unwrap();
        while replica.read(Lba(512), BlockCount(1)).await.unwrap().payload != block(512, 1) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
    restart(&mut group).await;
    let (leader, client) = group.open(TargetId::random(), true).await;
    // Only a leaf has the checksums of neighbours side by side.
    let crcs = [510, 511].map(|lba| crc32fast::hash(&block(lba, 1)).to_le_bytes()).concat();
    let (device, mut metadata) = (&group.nodes[leader].device, vec![0; 10 << 20]);
    File::open(device).unwrap().read_exact_at(&mut metadata, 0).unwrap();
    for (at, _) in metadata.windows(crcs.len()).enumerate().filter(|(_, bytes)| *bytes == crcs) {
        damage(device, (at / BLOCK_SIZE * BLOCK_SIZE) as u64);
    }
    (group, leader, client)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_whose_map_is_damaged_leaves_the_volume_to_the_others() {
    // On a busy machine another one may lead by the time of the read.
    for _ in 0..3 {
        let (group, leader, mut client) = with_damaged_map(3).await;
        let _ = client.read(7, 1).await;
        // Longer than it takes until one that has stopped is started again.
        tokio::time::sleep(Duration::from_secs(4)).await;
        let has_failed = group.status(leader).await.is_some_and(|status| status.role == "failed");
        if has_failed {
            (_, client) = group.open(TargetId::random(), true).await;
            client.write(8, block(8, 2)).await.unwrap();
            assert_eq!(client.read(7, 2).await.unwrap(), [block(7, 1), block(8, 2)].concat());
        }
        drop(client);
        group.stop().await;
        if has_failed {
            return;
        }
    }
    panic!("it goes on");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_only_replica_serves_what_is_not_damaged_of_its_map() {
    let (group, _, mut client) = with_damaged_map(1).await;
    assert_eq!(client.read(7, 1).await, Err(Some(Code::Corrupt)));
    assert_eq!(client.read(512, 1).await.unwrap(), block(512, 1));
    drop(client);
    group.stop().await;
}
