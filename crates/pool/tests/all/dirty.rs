//! Disks that are wrong rather than dead: a damaged end of the journal, and reverted or wiped devices.

use ballast_api::{BLOCK_SIZE, BlockCount, Lba, PoolId, SnapshotId};
use ballast_pool::rebuild::{RebuildError, Receiver, Source};
use ballast_pool::sim::SimDisks;
use ballast_pool::{LogOp, LostTail, OpenOptions, Pool, PoolConfig, PoolError, Replica, SideState, Stamp};
use bytes::Bytes;

use crate::support::{
    MIB, block, create_file_pool, create_sim_pool, mark, plain, put, read, replica, small_config, unmap, volume, wait,
    write,
};

fn open(disks: &SimDisks) -> Pool {
    Pool::open_on(disks.devices(), OpenOptions { manual: true, cache: 0, ..OpenOptions::default() }).unwrap()
}

/// The offsets of the blocks of disk 0 that `is_wanted` selects.
fn find(disks: &SimDisks, is_wanted: impl Fn(&[u8]) -> bool) -> Vec<u64> {
    let (device, mut page) = (&disks.devices()[0], [0; BLOCK_SIZE]);
    let offsets = (0..device.len()).step_by(BLOCK_SIZE);
    offsets.filter(|offset| device.read_at(*offset, &mut page).is_ok() && is_wanted(&page)).collect()
}

fn corrupt_block(disks: &SimDisks, tag: u64) {
    disks.damage(0, find(disks, |page| page == block(tag))[0], |page| page[77] ^= 1);
}

fn last_index(replica: &Replica) -> u64 {
    replica.log_state().last.map_or(0, |mark| mark.index)
}

/// Two replicas whose entries 1 to 3 are in the last batch.
fn one_batch() -> (SimDisks, Pool) {
    let disks = create_sim_pool(&[48 * MIB]);
    let pool = open(&disks);
    for (store, first) in [(replica(&pool, 1, 16), 10), (replica(&pool, 2, 16), 20)] {
        store
            .append((1..=3).map(|index| write(index, index, &[first + index])).collect(), Box::new(Result::unwrap))
            .unwrap();
    }
    assert!(pool.write_batch().unwrap());
    (disks, pool)
}

#[test]
fn damage_in_the_last_batch_costs_one_replica_its_tail_and_is_remembered() {
    let (disks, _running) = one_batch();
    let mut disks = disks.copy();
    corrupt_block(&disks, 12);
    for _ in 0..2 {
        let pool = open(&disks);
        let [damaged, other] = [1, 2].map(|n| pool.replica(volume(n)).unwrap());
        assert_eq!((last_index(&damaged), damaged.lost_tail()), (1, Some(LostTail::Upto(mark(3)))));
        assert_eq!((last_index(&other), other.lost_tail()), (3, None));
        assert_eq!(pool.check(true).unwrap(), Vec::<String>::new());
        disks = disks.copy();
    }
}

#[test]
fn damage_in_a_sealed_batch_is_corruption_and_keeps_the_entry() {
    let (disks, running) = one_batch();
    assert!(running.seal_journal().unwrap() && !running.seal_journal().unwrap());
    let disks = disks.copy();
    corrupt_block(&disks, 12);
    let store = open(&disks).replica(volume(1)).unwrap();
    assert_eq!((last_index(&store), store.lost_tail()), (3, None));
    assert!(matches!(wait(store.read_log(2..3, 0)), Err(PoolError::Corrupt { lba: 2, .. })));
}

#[test]
fn a_flipped_bit_anywhere_in_the_last_header_makes_every_tail_unknown() {
    for is_sealed in [false, true] {
        let (disks, running) = one_batch();
        let header = *find(&disks, |page| page.starts_with(b"BLSTJRNL")).last().unwrap();
        if is_sealed {
            running.seal_journal().unwrap();
        }
        for byte in [0, 8, 10, 16, 24, 32, 48, 52, 56, 70, 4095] {
            let disks = disks.copy();
            disks.damage(0, header, |page| page[byte] ^= 1);
            let pool = open(&disks);
            // A new batch takes the place of the damaged one.
            put(&pool, &pool.replica(volume(1)).unwrap(), 0, &[1]);
            let store = open(&disks.copy()).replica(volume(2)).unwrap();
            let lost = if is_sealed { LostTail::Flushed } else { LostTail::Unknown };
            assert_eq!((last_index(&store), store.lost_tail()), (0, Some(lost)), "byte {byte}");
        }
    }
}

#[test]
fn an_overwritten_last_header_makes_every_tail_unknown() {
    // The byte that replaces the header, and the one that the unused part of the ring holds.
    for (header_byte, ring_byte) in [(0xa5, 0), (0, 7)] {
        let disks = one_batch().0.copy();
        let header = *find(&disks, |page| page.starts_with(b"BLSTJRNL")).last().unwrap();
        disks.damage(0, header, |page| page.fill(header_byte));
        disks.damage(0, header + BLOCK_SIZE as u64, |page| page.fill(ring_byte));
        assert_eq!(open(&disks).replica(volume(2)).unwrap().lost_tail(), Some(LostTail::Unknown));
    }
}

#[test]
fn a_peer_that_saw_a_later_batch_reveals_a_reverted_pool() {
    let (disks, pool) = one_batch();
    let (image, early) = (disks.copy(), pool.stamp());
    put(&pool, &pool.replica(volume(1)).unwrap(), 0, &[1]);
    let late = pool.stamp();
    assert!(!wait(pool.check_stamp(late)).unwrap() && !wait(open(&disks.copy()).check_stamp(late)).unwrap());

    let reverted = open(&image);
    assert!(!wait(reverted.check_stamp(early)).unwrap());
    let peer = PoolId::random();
    reverted.note_stamp(peer, Stamp::new(1, 2), &[]);
    assert!(wait(reverted.check_stamp(late)).unwrap());
    let restarted = open(&image.copy());
    assert_eq!(restarted.replica(volume(2)).unwrap().lost_tail(), Some(LostTail::Flushed));
    assert_eq!(restarted.stamp_of(peer), Some(Stamp::new(1, 2)));
}

#[test]
fn a_reversion_is_revealed_once_after_more_writes_and_a_restart() {
    let write = |pool: &Pool, batches| {
        for _ in 0..batches {
            put(pool, &pool.replica(volume(1)).unwrap(), 0, &[1]);
        }
        pool.note_stamp(PoolId::random(), Stamp::new(1, 2), &[]);
        pool.store_stamps().unwrap();
    };
    for was_stopped in [false, true] {
        let (disks, pool) = one_batch();
        write(&pool, 1);
        let (image, early) = (disks.copy(), pool.stamp());
        let pool = if was_stopped { open(&disks.copy()) } else { pool };
        write(&pool, 2);

        let reverted = open(&image);
        write(&reverted, 8);
        let image = image.copy();
        let restarted = open(&image);
        let reveals = |pool: &Pool, stamp| wait(pool.check_stamp(stamp)).unwrap();
        assert!(!reveals(&restarted, early) && !reveals(&restarted, reverted.stamp()));
        assert!(reveals(&restarted, pool.stamp()));
        restarted.store_stamps().unwrap();
        assert!(!reveals(&open(&image.copy()), pool.stamp()));
    }
}

#[test]
fn stamps_survive_a_crash_without_a_checkpoint() {
    let (disks, pool) = one_batch();
    let peer = PoolId::random();
    pool.note_stamp(peer, Stamp::new(1, 2), &[]);
    pool.store_stamps().unwrap();
    let restarted = open(&disks.copy());
    assert_eq!(restarted.stamp_of(peer), Some(Stamp::new(1, 2)));
    assert_eq!(last_index(&restarted.replica(volume(1)).unwrap()), 3);
}

fn overwrite_start(disks: &SimDisks, disk: usize, from: &SimDisks) {
    for offset in (0..128 << 10).step_by(BLOCK_SIZE) {
        disks.damage(disk, offset, |page| from.devices()[disk].read_at(offset, page).unwrap());
    }
}

#[test]
fn a_wiped_or_reverted_device_faults_the_pool_and_one_bad_copy_does_not() {
    for is_wiped in [false, true] {
        let disks = create_sim_pool(&[48 * MIB]);
        let image = if is_wiped { SimDisks::new(&[48 * MIB]) } else { disks.copy() };
        let pool = open(&disks);
        for offset in [0, 4 << 10, 64 << 10, 68 << 10] {
            for _ in 0..2 {
                disks.damage(0, offset, |page| page[30] ^= 1);
                pool.verify_devices().unwrap();
            }
        }
        overwrite_start(&disks, 0, &image);
        let error = pool.verify_devices().unwrap_err().to_string();
        assert!(error.contains(if is_wiped { "wiped" } else { "reverted" }), "{error}");
        assert!(matches!(pool.check_open(), Err(PoolError::Fenced { .. })));
    }
}

#[test]
fn a_wiped_mirror_leg_is_taken_out() {
    let disks = SimDisks::new(&[48 * MIB; 2]);
    Pool::create_on(&disks.devices(), &PoolConfig { sides: 2, ..small_config("mirror") }).unwrap();
    let pool = open(&disks);
    overwrite_start(&disks, 0, &SimDisks::new(&[48 * MIB; 2]));
    pool.verify_devices().unwrap();
    let legs = pool.stats().devices.remove(0).sides;
    assert!(matches!((&legs[0].state, &legs[1].state), (SideState::Out { .. }, SideState::Online)), "{legs:?}");
}

#[test]
fn a_deleted_file_faults_the_pool_and_a_renamed_one_does_not() {
    let dir = tempfile::tempdir().unwrap();
    let (paths, moved) = (create_file_pool(dir.path(), &[64 * MIB]), dir.path().join("moved"));
    let pool = Pool::open(&paths, OpenOptions { manual: true, ..OpenOptions::default() }).unwrap();
    std::fs::rename(&paths[0], &moved).unwrap();
    pool.verify_devices().unwrap();
    std::fs::remove_file(moved).unwrap();
    assert!(pool.verify_devices().unwrap_err().to_string().contains("deleted"));
}

#[test]
fn an_idle_pool_frees_what_a_trim_released() {
    let disks = create_sim_pool(&[48 * MIB]);
    let pool = open(&disks);
    let store = replica(&pool, 1, 1024);
    put(&pool, &store, 0, &[1; 200]);
    store.purge(wait(store.checkpoint()).unwrap().unwrap()).unwrap();
    store.append(vec![unmap(2, 0, 199)], Box::new(Result::unwrap)).unwrap();
    wait(store.apply(2, &[], None)).unwrap();
    pool.seal_journal().unwrap();
    assert_eq!(pool.stats().allocated_bytes, BLOCK_SIZE as u64);
}

fn digest(store: &Replica) -> u64 {
    wait(wait(store.begin_digest()).unwrap().unwrap().compute()).unwrap()
}

fn run(store: &Replica, op: LogOp) {
    let index = last_index(store) + 1;
    store.append(vec![plain(index, op)], Box::new(Result::unwrap)).unwrap();
    wait(store.apply(index, &[], Some(Bytes::new()))).unwrap();
}

#[test]
fn a_rebuild_carries_a_lost_block_over_as_lost() {
    let (disks, snapshot) = (create_sim_pool(&[48 * MIB]), SnapshotId::random());
    let pool = open(&disks);
    let source = replica(&pool, 1, 1024);
    put(&pool, &source, 0, &[1, 2, 3]);
    run(&source, LogOp::Snapshot(snapshot));
    put(&pool, &source, 1, &[4]);
    let intact = open(&disks.copy()).replica(volume(1)).unwrap();
    wait(intact.apply(3, &[], None)).unwrap();
    corrupt_block(&disks, 2);

    let copy = replica(&open(&create_sim_pool(&[48 * MIB])), 1, 1024);
    for _ in 0..2 {
        let offer = Source::new(&source).unwrap();
        let (mut receiver, request) = wait(Receiver::begin(&copy, offer.offer().clone())).unwrap();
        let mut pass = wait(offer.pass(request)).unwrap();
        pass.carry_lost_blocks();
        while let Some(piece) = wait(pass.next()).unwrap() {
            wait(receiver.write(piece)).unwrap();
        }
    }
    wait(copy.finish_rebuild(mark(3), Bytes::new())).unwrap();
    assert_eq!(read(&copy, 0, 3).payload, [1, 4, 3].map(block).concat());
    let read_lost = || wait(wait(copy.open_snapshot(snapshot)).unwrap().read(Lba(1), BlockCount(1)));
    assert!(matches!(read_lost(), Err(PoolError::Corrupt { lba: 1, .. })));
    let [(lba, crc)] = copy.known_damage()[..] else { panic!("{:?}", copy.known_damage()) };
    assert_eq!((lba, wait(copy.damaged_views(lba, crc)).unwrap()), (Lba(1), vec![Some(snapshot)]));
    assert_eq!(digest(&copy), digest(&source));

    let version = wait(copy.damaged_versions(lba, crc)).unwrap().remove(0);
    let good = wait(intact.copy_of_version(version.clone())).unwrap().unwrap();
    assert!(wait(copy.repair_version(version, good)).unwrap());
    assert_eq!(read_lost().unwrap().payload, block(2));
}

#[test]
fn a_clone_lists_the_lost_blocks_of_its_origin_whether_it_is_older_or_newer() {
    let (disks, snapshot) = (create_sim_pool(&[48 * MIB]), SnapshotId::random());
    let pool = open(&disks);
    let origin = replica(&pool, 1, 1024);
    put(&pool, &origin, 0, &[1, 2, 3]);
    run(&origin, LogOp::Snapshot(snapshot));
    let clone = |number| wait(pool.clone_replica(volume(1), snapshot, volume(number), origin.config())).unwrap();
    let (older, crc) = (clone(2), crc32fast::hash(&block(2)));
    corrupt_block(&disks, 2);
    origin.note_damage(Lba(1), crc);
    for clone in [older, clone(3)] {
        assert_eq!(clone.known_damage(), [(Lba(1), crc)]);
        assert_eq!(wait(clone.damaged_views(Lba(1), crc)).unwrap(), [None]);
    }
}

/// Sends one pass. Returns whether it was the one over the live volume.
fn send_pass(from: &Replica, to: &Replica) -> bool {
    let source = Source::new(from).unwrap();
    let (mut receiver, request) = wait(Receiver::begin(to, source.offer().clone())).unwrap();
    let is_last = request.view == source.offer().history.snapshots.len();
    let mut pass = wait(source.pass(request)).unwrap();
    while let Some(piece) = wait(pass.next()).unwrap() {
        wait(receiver.write(piece)).unwrap();
    }
    is_last
}

fn rebuild(from: &Replica, to: &Replica) {
    while !send_pass(from, to) {}
    wait(to.finish_rebuild(from.applied().unwrap(), Bytes::new())).unwrap();
}

#[test]
fn a_rebuild_that_fills_its_pool_frees_the_blocks_that_were_trimmed_at_higher_addresses() {
    const DATA: u64 = 6144;
    let [source, lagging] = [128, 48].map(|size| replica(&open(&create_sim_pool(&[size * MIB])), 1, 4 * DATA));
    [&source, &lagging].into_iter().for_each(|store| store.track_changes_after(0));
    let fill = |first: u64| {
        for lba in (first..first + DATA).step_by(256) {
            put(source.pool(), &source, lba, &Vec::from_iter(lba + 1..=lba + 256));
            wait(source.checkpoint()).unwrap();
        }
        run(&source, LogOp::None);
    };
    fill(3 * DATA);
    rebuild(&source, &lagging);
    run(&source, LogOp::Unmap { lba: Lba(3 * DATA), count: BlockCount(DATA) });
    fill(0);

    let start = Source::new(&source).unwrap();
    let (mut receiver, request) = wait(Receiver::begin(&lagging, start.offer().clone())).unwrap();
    let mut pass = wait(start.pass(request)).unwrap();
    let mut pieces = std::iter::from_fn(|| wait(pass.next()).unwrap());
    let error = pieces.find_map(|piece| wait(receiver.write(piece)).err()).expect("the pool no longer fills");
    assert!(matches!(error, RebuildError::Pool(PoolError::NoSpace { .. })), "{error}");
    drop(pass);

    rebuild(&source, &lagging);
    assert_eq!(digest(&lagging), digest(&source));
}

#[test]
fn a_rebuilt_source_sends_the_trim_of_a_block_that_it_never_had() {
    let [original, rebuilt, lagging] = [(); 3].map(|()| replica(&open(&create_sim_pool(&[48 * MIB])), 1, 1024));
    [&original, &rebuilt, &lagging].into_iter().for_each(|store| store.track_changes_after(0));
    let pool = original.pool();
    put(pool, &original, 0, &[1]);
    run(&original, LogOp::Snapshot(SnapshotId::random()));
    // This block is alone in its leaf, which is the same before the write and after the trim.
    put(pool, &original, 600, &[2]);
    rebuild(&original, &lagging);
    run(&original, LogOp::Unmap { lba: Lba(600), count: BlockCount(1) });
    rebuild(&original, &rebuilt);

    rebuild(&rebuilt, &lagging);
    assert!(read(&lagging, 600, 1).payload.iter().all(|byte| *byte == 0), "the trimmed block has come back");
    assert_eq!(digest(&lagging), digest(&original));
}

#[test]
fn the_digest_changes_with_any_block_of_any_view() {
    let with = |in_snapshot: (u64, u64), in_head: (u64, u64)| {
        let pool = open(&create_sim_pool(&[48 * MIB]));
        let store = replica(&pool, 1, 2048);
        put(&pool, &store, in_snapshot.0, &[in_snapshot.1]);
        run(&store, LogOp::Snapshot(SnapshotId::from_bytes([1; 16])));
        run(&store, LogOp::Unmap { lba: Lba(0), count: BlockCount(2048) });
        put(&pool, &store, in_head.0, &[in_head.1]);
        let held = wait(store.begin_digest()).unwrap().unwrap();
        put(&pool, &store, in_head.0, &[99]);
        wait(held.compute()).unwrap()
    };
    let usual = with((1, 1), (2, 2));
    assert_eq!(usual, with((1, 1), (2, 2)));
    for other in
        [with((1, 7), (2, 2)), with((513, 1), (2, 2)), with((1, 1), (2, 7)), with((1, 1), (3, 2)), with((2, 2), (1, 1))]
    {
        assert_ne!(usual, other);
    }
}

#[test]
fn a_write_across_two_leaves_applies_while_the_leaf_cache_is_dirty() {
    const LEAF: u64 = 512;
    let disks = create_sim_pool(&[48 * MIB]);
    let options = OpenOptions { manual: true, cache: 0, map_memory: 0, ..OpenOptions::default() };
    let pool = Pool::open_on(disks.devices(), options).unwrap();
    let store = replica(&pool, 1, 64 * LEAF);
    for leaf in 0..16 {
        put(&pool, &store, leaf * LEAF, &[leaf]);
    }
    put(&pool, &store, 40 * LEAF - 1, &[100, 101]);
    assert_eq!(wait(store.read(Lba(40 * LEAF), BlockCount(1))).unwrap().payload, block(101));
}
