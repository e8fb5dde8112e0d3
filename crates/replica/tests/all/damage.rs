//! Read repair: reads of corrupt blocks return good data, and the blocks are rewritten on the
//! device.

use std::collections::HashMap;
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::time::Duration;

use ballast_api::control::snapshot_request::Action;
use ballast_api::control::{CreateReplicaRequest, Empty, FormGroupRequest, SnapshotRef};
use ballast_api::replica::failure::Code;
use ballast_api::{BLOCK_SIZE, BlockCount, Lba, TargetId, VolumeId};
use ballast_pool::rebuild::{Receiver, Source};
use ballast_pool::sim::SimDisks;
use ballast_pool::{OpenOptions, Pool, ScrubResult, ScrubState};
use ballast_test_support::Rng;
use bytes::Bytes;

use crate::support::load::{fill, purge};
use crate::support::{Client, Group, VOLUME_BLOCKS, block};

const POOL: u64 = 256 << 20;
const BLOCKS: u64 = 64;

/// The device offset of each test block, found by its contents. Waits for a follower that has not
/// stored the blocks yet.
async fn offsets(device: &Path) -> Vec<u64> {
    let blocks: Vec<Bytes> = (0..BLOCKS).map(|lba| block(lba, 1)).collect();
    offsets_of(device, &blocks).await
}

async fn offsets_of(device: &Path, blocks: &[Bytes]) -> Vec<u64> {
    for _ in 0..200 {
        let offsets = find(device, blocks);
        if offsets.iter().all(|offset| *offset > 0) {
            return offsets;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    panic!("not all blocks are on {}", device.display());
}

fn find(device: &Path, blocks: &[Bytes]) -> Vec<u64> {
    let file = File::open(device).unwrap();
    let by_start: HashMap<&[u8], usize> = blocks.iter().enumerate().map(|(lba, block)| (&block[..8], lba)).collect();
    let mut offsets = vec![0; blocks.len()];
    let mut piece = vec![0; 1 << 20];
    for at in (0..file.metadata().unwrap().len()).step_by(piece.len()) {
        file.read_exact_at(&mut piece, at).unwrap();
        for (n, found) in piece.as_chunks::<BLOCK_SIZE>().0.iter().enumerate() {
            if let Some(lba) = by_start.get(&found[..8]).filter(|lba| blocks[**lba] == found[..]) {
                offsets[*lba] = at + (n * BLOCK_SIZE) as u64;
            }
        }
    }
    offsets
}

fn damage(device: &Path, offset: u64) {
    let file = File::options().read(true).write(true).open(device).unwrap();
    flip(&file, offset + 77, 4);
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

/// Runs a scrub to completion. It waits until the log is applied, because a scrub sees only the
/// current map and log.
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

/// Runs `round` until it reports an unchanged leader. A storage error restarts a member
/// immediately, so its only symptom is a leader change. A busy machine can cause one too, but not
/// in every round.
async fn assert_leader_survives(round: impl AsyncFn() -> bool) {
    for _ in 0..3 {
        if round().await {
            return;
        }
    }
    panic!("the leader changed in every round");
}

/// A group with the test blocks written, restarted so that reads come from the devices and not from
/// the leader's cache. Also returns the leader, a client and the blocks' offsets on each device.
async fn group_with_data(spares: usize) -> (Group, usize, Client, Vec<Vec<u64>>) {
    let mut group = Group::with_spares(3, spares, POOL).await;
    let (_, mut client) = group.open(TargetId::random(), true).await;
    for lba in 0..BLOCKS {
        client.write(lba, block(lba, 1)).await.unwrap();
    }
    restart(&mut group).await;
    let (leader, client) = group.open(TargetId::random(), true).await;
    let mut device_offsets = Vec::new();
    for node in &group.nodes[..3] {
        device_offsets.push(offsets(&node.device).await);
    }
    (group, leader, client, device_offsets)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_with_damaged_blocks_populates_a_new_replica() {
    assert_leader_survives(fill_from_damaged_blocks).await;
}

async fn fill_from_damaged_blocks() -> bool {
    let (group, leader, client, device_offsets) = group_with_data(1).await;
    for lba in [0, 1, 30, BLOCKS - 1] {
        damage(&group.nodes[leader].device, device_offsets[leader][lba as usize]);
    }
    group.add(3, 4).await;
    group.set_voters(&[1, 2, 3, 4]).await;
    offsets(&group.nodes[3].device).await;
    let is_same_leader = group.leader().await.0 == leader;
    drop(client);
    group.stop().await;
    is_same_leader
}

/// Why a replica must be emptied before it is rebuilt.
#[derive(Clone, Copy, PartialEq)]
enum Emptied {
    AfterRollback,
    AfterRollbackDuringRebuild,
    ForItsMap,
}

/// Returns a stopped group, its leader, and a node that needs a full rebuild and has the good copy of block 30.
async fn before_a_full_rebuild(cause: Emptied) -> (Group, usize, usize) {
    let (mut group, leader, mut client, device_offsets) = group_with_data(0).await;
    let [lagging, stopped] = [1, 2].map(|n| (leader + n) % 3);
    let snapshot = group.take_snapshot("before").await;
    group.nodes[lagging].stop().await;
    client.write(BLOCKS, block(BLOCKS, 1)).await.unwrap();
    {
        let pool = Pool::open(std::slice::from_ref(&group.nodes[lagging].device), OpenOptions::default()).unwrap();
        let store = pool.replica(group.volume).unwrap();
        if cause == Emptied::ForItsMap {
            store.mark_diverged(1).await.unwrap();
        } else if cause == Emptied::AfterRollbackDuringRebuild {
            let source = group.nodes[leader].pool.as_ref().unwrap().replica(group.volume).unwrap();
            // The write may have been acknowledged before the leader applied it.
            while source.applied() != source.log_state().last {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            Receiver::begin(&store, Source::new(&source).unwrap().offer().clone()).await.unwrap();
            store.checkpoint().await.unwrap();
        }
    }
    if cause != Emptied::ForItsMap {
        // The rollback, once it has left the log, makes the rebuild a full one.
        group.change_snapshot(Action::Rollback, snapshot, "").await.unwrap();
    }
    fill(&mut client, ballast_replica::raft::settings::KEEP_ENTRIES + 2000).await;
    purge(&group, leader).await;
    drop(client);
    for n in [stopped, leader] {
        group.nodes[n].stop().await;
    }
    damage(&group.nodes[leader].device, device_offsets[leader][30]);
    (group, leader, lagging)
}

/// Starts both nodes, of which `failing` cannot read a good copy of block 30. The rebuild must wait for that to end.
async fn assert_rebuild_waits(mut group: Group, leader: usize, failing: usize, other: usize) {
    let image = std::fs::read(&group.nodes[failing].device).unwrap();
    let disks = SimDisks::new(&[image.len() as u64]);
    disks.devices()[0].write_through(&[(0, &image)]).unwrap();
    let pool = Pool::open_on(disks.devices(), OpenOptions::default()).unwrap();
    disks.set_read_errors(Some(|page| page == block(30, 1)));
    group.nodes[failing].serve(pool).await;
    group.nodes[other].start().await;
    group.set_peers().await;
    let stalls = async {
        loop {
            let status = group.nodes[leader].control().await.status(Empty {}).await.unwrap().into_inner();
            if status.replicas[0].members.iter().any(|member| member.error.contains("block at offset 122880")) {
                return;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), stalls).await.expect("the rebuild did not wait");
    disks.set_read_errors(None);
    assert_eq!(group.open(TargetId::random(), true).await.1.read(30, 1).await.unwrap(), block(30, 1));
    group.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_rebuild_waits_for_a_last_good_copy_that_cannot_be_read() {
    let (group, leader, lagging) = before_a_full_rebuild(Emptied::AfterRollback).await;
    assert_rebuild_waits(group, leader, lagging, leader).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_rebuild_waits_while_the_leader_has_a_repair_only_in_memory() {
    // Only a half-rebuilt second copy is emptied. A whole one keeps its block until it has stored the leader's.
    let (group, leader, lagging) = before_a_full_rebuild(Emptied::AfterRollbackDuringRebuild).await;
    assert_rebuild_waits(group, leader, leader, lagging).await;
}

async fn assert_last_good_copy_is_taken(cause: Emptied) {
    let (mut group, leader, lagging) = before_a_full_rebuild(cause).await;
    for n in [leader, lagging] {
        group.nodes[n].start().await;
    }
    let receiver = group.nodes[lagging].pool.as_ref().unwrap().replica(group.volume).unwrap();
    // The third replica is down, so a receiver that could be salvaged must stay so.
    let is_second_copy = receiver.is_consistent();
    let watch = async {
        while !is_second_copy || receiver.is_consistent() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    let rebuild = async {
        group.set_peers().await;
        group.open(TargetId::random(), true).await.1.read(30, 1).await
    };
    tokio::select! {
        () = watch => panic!("the second copy was emptied"),
        read = rebuild => assert_eq!(read, Ok(block(30, 1))),
    }
    drop(receiver);
    group.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_rebuild_takes_the_last_good_copy_and_keeps_its_receiver_whole() {
    assert_last_good_copy_is_taken(Emptied::AfterRollback).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_rebuild_takes_the_last_good_copy_from_a_half_rebuilt_receiver() {
    assert_last_good_copy_is_taken(Emptied::AfterRollbackDuringRebuild).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_rebuild_takes_the_last_good_copy_from_a_receiver_with_a_faulty_map() {
    assert_last_good_copy_is_taken(Emptied::ForItsMap).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rebuild_keeps_a_last_good_copy_that_is_only_in_the_receivers_log() {
    let mut group = Group::with_pools(3, POOL).await;
    let (lagging, client) = group.open(TargetId::random(), true).await;
    let index = group.stop_after_unreplicated_write(lagging, client, block(1, 2)).await.last_index + 1;
    // The others have stored the write too, but the first leader stops before it learns that.
    let others = [1, 2].map(|n| (lagging + n) % 3);
    {
        let open = |n: usize| Pool::open(std::slice::from_ref(&group.nodes[n].device), OpenOptions::default()).unwrap();
        let source = open(lagging).replica(group.volume).unwrap();
        for n in others {
            let store = open(n).replica(group.volume).unwrap();
            let missing = store.log_state().last.map_or(0, |last| last.index + 1)..index + 1;
            store.append(source.read_log(missing, usize::MAX).await.unwrap(), Box::new(Result::unwrap)).unwrap();
            store.wait_durable(index).await.unwrap();
        }
    }
    for n in others {
        group.nodes[n].start().await;
    }
    group.set_peers().await;
    let (_, mut client) = group.open(TargetId::random(), true).await;
    fill(&mut client, ballast_replica::raft::settings::KEEP_ENTRIES + 2000).await;
    drop(client);
    for n in others {
        purge(&group, n).await;
    }
    for n in others {
        group.nodes[n].stop().await;
        damage(&group.nodes[n].device, offsets_of(&group.nodes[n].device, &[block(1, 2)]).await[0]);
    }

    // With only one of the others, the volume opens after the rebuild.
    for n in [others[0], lagging] {
        group.nodes[n].start().await;
    }
    group.set_peers().await;
    assert_eq!(group.open(TargetId::random(), true).await.1.read(1, 1).await, Ok(block(1, 2)));
    group.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_clones_inherited_block_is_repaired_from_the_replicas_of_its_origin() {
    let (mut group, leader, client, device_offsets) = group_with_data(0).await;
    let snapshot = group.take_snapshot("base").await.to_bytes();
    drop(client);
    damage(&group.nodes[leader].device, device_offsets[leader][30]);
    let origin = std::mem::replace(&mut group.volume, VolumeId::random()).to_bytes();
    let (volume, pool, members) =
        (group.volume.to_bytes(), group.nodes[leader].id.to_bytes(), vec![group.member(leader, 1)]);
    let clone = CreateReplicaRequest {
        volume: volume.clone(),
        name: String::from("clone"),
        blocks: VOLUME_BLOCKS,
        replica: 1,
        members: members.clone(),
        pool: pool.clone(),
        origin: Some(SnapshotRef { volume: origin, snapshot }),
    };
    let mut control = group.nodes[leader].control().await;
    let reads = async {
        // After a change of leader, this pool may not have applied the snapshot yet.
        while control.create_replica(clone.clone()).await.is_err() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        control.form_group(FormGroupRequest { volume, members, pool }).await.unwrap();
        let (_, mut client) = group.open(TargetId::random(), true).await;
        loop {
            match client.read(30, 1).await {
                Err(Some(Code::Corrupt)) => tokio::time::sleep(Duration::from_millis(200)).await,
                result => break result,
            }
        }
    };
    let read = tokio::time::timeout(Duration::from_secs(60), reads).await.expect("the block stayed unreadable");
    assert_eq!(read, Ok(block(30, 1)));
    group.stop().await;
}

/// Damage to an overwritten block must neither stop the member that holds it nor keep an offline
/// follower from catching up.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_catches_up_past_an_overwritten_block_that_is_damaged_in_every_log() {
    assert_leader_survives(catch_up_past_a_damaged_entry).await;
}

async fn catch_up_past_a_damaged_entry() -> bool {
    let mut group = Group::new(3).await;
    let (leader, mut client) = group.open(TargetId::random(), true).await;
    client.write(1, block(1, 1)).await.unwrap();
    let [lagging, other] = [1, 2].map(|n| (leader + n) % 3);
    group.nodes[lagging].stop().await;
    client.write(7, block(7, 1)).await.unwrap();
    client.write(7, block(7, 2)).await.unwrap();
    // Few enough that both logs keep the overwritten block.
    fill(&mut client, ballast_replica::raft::settings::KEEP_ENTRIES / 2).await;
    let replica = |group: &Group, n: usize| group.nodes[n].pool.as_ref().unwrap().replica(group.volume).unwrap();
    let purged = |group: &Group, n: usize| replica(group, n).log_state().purged.map_or(0, |mark| mark.index);
    for n in [leader, other] {
        replica(&group, n).checkpoint().await.unwrap();
        damage(&group.nodes[n].device, offsets_of(&group.nodes[n].device, &[block(7, 1)]).await[0]);
        assert!(purged(&group, n) < 3);
    }

    let term = group.leader().await.1.term;
    group.nodes[lagging].start().await;
    group.set_peers().await;
    let goal = replica(&group, leader).applied().unwrap().index;
    for _ in 0..600 {
        if replica(&group, lagging).applied().is_some_and(|mark| mark.index >= goal) {
            break;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert!(replica(&group, lagging).applied().is_some_and(|mark| mark.index >= goal));
    let (leads, status) = group.leader().await;
    assert_eq!(client.read(7, 1).await.unwrap(), block(7, 2));
    drop(client);
    group.stop().await;
    (leads, status.term) == (leader, term)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_read_repairs_the_leaders_damaged_blocks_from_followers() {
    let (group, leader, mut client, device_offsets) = group_with_data(0).await;
    let others: Vec<usize> = (0..3).filter(|n| *n != leader).collect();
    let corrupt = |pool: usize, lba: u64| damage(&group.nodes[pool].device, device_offsets[pool][lba as usize]);
    // Corrupt every third block on the leader, and some of those on one follower too.
    let damaged: Vec<u64> = (0..BLOCKS).filter(|lba| lba % 3 == 0).collect();
    for lba in &damaged {
        corrupt(leader, *lba);
        if lba % 2 == 0 {
            corrupt(others[(lba / 6 % 2) as usize], *lba);
        }
    }
    let all: Vec<u8> = (0..BLOCKS).flat_map(|lba| block(lba, 1)).collect();
    assert!(client.read(0, BLOCKS as u32).await.unwrap() == all, "the data differs from what was written");
    let repaired = group.nodes[leader].pool.as_ref().unwrap().stats().mended_blocks;
    assert_eq!(repaired, damaged.len() as u64);
    assert_eq!(offsets(&group.nodes[leader].device).await, device_offsets[leader], "the blocks are repaired in place");

    // Without a good copy, the read fails instead of returning wrong data.
    (0..3).for_each(|pool| corrupt(pool, 1));
    assert_eq!(client.read(1, 1).await.unwrap_err(), Some(Code::Corrupt));
    // Overwriting the lost block makes it readable again.
    client.write(1, block(1, 2)).await.unwrap();
    assert_eq!(client.read(1, 1).await.unwrap(), block(1, 2));
    group.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_scrub_repairs_damaged_blocks_on_every_replica() {
    let (group, _leader, client, device_offsets) = group_with_data(0).await;
    // Each block is damaged on at most one replica.
    for lba in 0..BLOCKS - 1 {
        let pool = (lba % 3) as usize;
        damage(&group.nodes[pool].device, device_offsets[pool][lba as usize]);
    }
    for (node, good) in group.nodes.iter().zip(&device_offsets) {
        let pool = node.pool.as_ref().unwrap();
        let last = scrub(pool).await;
        assert_eq!((last.checked, last.damaged, last.unrepaired), (BLOCKS, 21, 0));
        assert_eq!(offsets(&node.device).await, *good, "the blocks are repaired in place");
    }
    drop(client);
    group.stop().await;
}

/// Flips single bits on random replicas, in blocks of the live volume, of a snapshot only, and of
/// the log only. `FLIPS=n` sets the number of flips.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_flipped_bit_is_repaired_and_never_returned() {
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
        devices.push((file, offsets_of(&node.device, &blocks).await));
    }
    let pools: Vec<Pool> = group.nodes.iter().map(|node| node.pool.clone().unwrap()).collect();
    let repaired = || pools.iter().map(|pool| pool.stats().mended_blocks).sum::<u64>();
    let mut random = Rng::new(1);
    let (mut done, mut by_reads) = (0, 0);
    while done < flips {
        // Each block is damaged on only one replica, so that good copies remain.
        for at in 0..blocks.len() {
            let (file, offsets) = &devices[random.index(3)];
            flip(file, offsets[at] + random.below(BLOCK_SIZE as u64), random.below(8) as u32);
        }
        assert!(
            client.read(0, BLOCKS as u32).await.unwrap() == all,
            "after {done} flips: the data differs from what was written"
        );
        by_reads += repaired() - done;
        let mut unrepaired = 0;
        for pool in &pools {
            unrepaired += scrub(pool).await.unrepaired;
        }
        done += blocks.len() as u64;
        assert_eq!((repaired(), unrepaired), (done, 0));
        for (file, offsets) in &devices {
            let mut found = vec![0; BLOCK_SIZE];
            for (block, offset) in blocks.iter().zip(offsets) {
                file.read_exact_at(&mut found, *offset).unwrap();
                assert!(found == **block, "after {done} flips: a block was not repaired");
            }
        }
    }
    println!(
        "{done} bits flipped, all repaired: {by_reads} when the volume was read, the others by scrubs; leader: pool {leader}"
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
        // Wait until the map has every write. Applying one after the restart would load the leaf
        // into memory.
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
async fn a_leader_repairs_its_damaged_map_for_a_read() {
    // On a busy machine, the leader may change before the read.
    for _ in 0..3 {
        let (group, leader, mut client) = with_damaged_map(3).await;
        let read = client.read(7, 1).await;
        assert!(group.status(leader).await.is_some_and(|status| status.role != "failed"));
        drop(client);
        group.stop().await;
        if read == Ok(block(7, 1)) {
            return;
        }
    }
    panic!("the read never succeeded");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_whose_damaged_map_cannot_be_repaired_steps_down() {
    // On a busy machine, the leader may change before the read.
    for _ in 0..3 {
        let (group, leader, mut client) = with_damaged_map(3).await;
        // A replica gives no copy of a leaf with a damaged block.
        for (_, node) in group.nodes.iter().enumerate().filter(|(at, _)| *at != leader) {
            damage(&node.device, offsets_of(&node.device, &[block(300, 1)]).await[0]);
        }
        let _ = client.read(7, 1).await;
        // Longer than the restart delay of a stopped member.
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
    panic!("the leader with the damaged map never stepped down");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sole_replica_serves_the_intact_part_of_a_damaged_map() {
    let (group, _, mut client) = with_damaged_map(1).await;
    assert_eq!(client.read(7, 1).await, Err(Some(Code::Corrupt)));
    assert_eq!(client.read(512, 1).await.unwrap(), block(512, 1));
    drop(client);
    group.stop().await;
}
