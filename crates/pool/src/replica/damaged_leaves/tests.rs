//! A damaged leaf costs its own blocks and no others, whatever finds it.

use std::collections::BTreeSet;

use ballast_api::{BLOCK_SIZE, BlockCount, Lba, SnapshotId, VolumeId};
use ballast_test_support::Rng;

use crate::admin::ownership::Problem;
use crate::blockmap::versions::{newest_version, version_keys};
use crate::engine::commit;
use crate::format::checksum::UNKNOWN_CRC;
use crate::format::leaf::LEAF_BLOCKS;
use crate::format::root::{dead_key, leaf_key};
use crate::internal::FilledLeaf;
use crate::meta::Change;
use crate::sim::SimDisks;
use crate::testing::{open, pool, records, replica, run, wait, writes};
use crate::{LogOp, Pool, PoolConfig, Replica};

fn volume(number: u8) -> VolumeId {
    VolumeId::from_bytes([number; 16])
}

fn write(lba: u64, blocks: usize, content: u8) -> LogOp {
    let crcs = vec![crc32fast::hash(&[content; BLOCK_SIZE]); blocks].into();
    LogOp::Write { lba: Lba(lba), crcs, payload: vec![content; blocks * BLOCK_SIZE].into() }
}

/// `None` if the read fails.
fn content(store: &Replica, lba: u64) -> Option<u8> {
    wait(store.read(Lba(lba), BlockCount(1))).ok().map(|data| data.payload[0])
}

/// Damages the newest stored version of a leaf, if there is one.
fn damage(store: &Replica, number: u64) {
    let meta = &*store.pool().engine().meta;
    let key = leaf_key(store.slot(), number, newest_version(meta, store.slot(), number).unwrap());
    if meta.get(&key).unwrap().is_some() {
        meta.commit(vec![Change::Put(key, vec![7; 99])]).unwrap();
    }
}

/// Applies operations so that only the journal has them.
fn journal(store: &Replica, ops: impl IntoIterator<Item = LogOp>) {
    store.append(records(store, ops), Box::new(|result| result.unwrap())).unwrap();
    commit::drive(store.pool().engine()).unwrap();
    wait(store.apply(store.log_state().last.unwrap().index, &[], None)).unwrap();
    commit::drive(store.pool().engine()).unwrap();
}

/// Opens the pool after a crash, and applies the entries whose Applied record was not written yet.
fn recover(disks: &SimDisks) -> Pool {
    let pool = open(disks);
    for store in pool.replicas().into_iter().map(|volume| pool.replica(volume).unwrap()) {
        store.log_state().last.into_iter().for_each(|last| wait(store.apply(last.index, &[], None)).unwrap());
    }
    pool
}

#[test]
fn a_replay_loses_only_the_blocks_of_a_damaged_leaf() {
    let (disks, pool) = pool();
    let (one, other, snapshot) = (replica(&pool, 1, 3), replica(&pool, 2, 3), SnapshotId::random());
    run(&pool, &one, writes(3, 1));
    run(&pool, &one, [LogOp::Snapshot(snapshot)]);
    wait(pool.clone_replica(volume(1), snapshot, volume(3), one.config())).unwrap();
    run(&pool, &one, writes(3, 3));
    // The leaf is in memory, so the following writes succeed, and reuse the blocks that they free.
    damage(&one, 1);
    for (content, store) in [(4, &one), (5, &other), (6, &one), (7, &other)] {
        journal(store, writes(3, content));
    }
    drop((one, other, pool));
    for _ in 0..2 {
        let pool = recover(&disks);
        let [one, other, clone] = [1, 2, 3].map(|number| pool.replica(volume(number)).unwrap());
        for (store, expected) in [(&one, 6), (&other, 7), (&clone, 1)] {
            assert_eq!([0, 1, 2].map(|leaf| content(store, leaf * LEAF_BLOCKS)), [Some(expected); 3]);
        }
        assert_eq!([1, LEAF_BLOCKS + 1].map(|lba| content(&one, lba)), [Some(0), None]);
        assert!(one.has_lost_leaves() && one.known_damage().len() == LEAF_BLOCKS as usize);
        assert!(!other.has_diverged() && !clone.has_diverged());
    }
}

#[test]
fn damage_that_a_read_finds_is_remembered_and_a_write_heals_it() {
    let (disks, pool) = pool();
    let one = replica(&pool, 1, 3);
    run(&pool, &one, writes(3, 1));
    damage(&one, 1);
    drop((one, pool));
    let pool = open(&disks);
    assert_eq!(content(&pool.replica(volume(1)).unwrap(), LEAF_BLOCKS), None);
    pool.close().unwrap();

    let pool = open(&disks);
    let one = pool.replica(volume(1)).unwrap();
    assert_eq!(one.known_damage(), [(Lba(LEAF_BLOCKS), UNKNOWN_CRC)]);
    assert_eq!(wait(one.damaged_leaf(Lba(LEAF_BLOCKS))).unwrap(), (LEAF_BLOCKS..2 * LEAF_BLOCKS, vec![None]));
    run(&pool, &one, [write(LEAF_BLOCKS + 5, 1, 2)]);
    assert_eq!([0, LEAF_BLOCKS, LEAF_BLOCKS + 5].map(|lba| content(&one, lba)), [Some(1), None, Some(2)]);
    assert!(one.corrupt_map().is_some());
    one.accept_lost_leaves();
    assert_eq!(one.corrupt_map(), None);
    run(&pool, &one, (0..4).map(|nth| write(LEAF_BLOCKS + nth * 128, 128, 3)));
    assert!(one.known_damage().into_iter().all(|(lba, crc)| wait(one.damaged_views(lba, crc)).unwrap().is_empty()));
}

#[test]
fn a_rollback_needs_no_list_of_changed_leaves() {
    let (disks, pool) = pool();
    let (one, snapshot) = (replica(&pool, 1, 3), SnapshotId::random());
    run(&pool, &one, writes(3, 1).chain([LogOp::Snapshot(snapshot)]).chain(writes(3, 2)));
    pool.engine().meta.commit(vec![Change::Put(dead_key(one.slot(), 1, 0), vec![7; 99])]).unwrap();
    drop((one, pool));
    let pool = open(&disks);
    journal(&pool.replica(volume(1)).unwrap(), [LogOp::Rollback(snapshot), LogOp::None]);
    for pool in [recover(&disks.copy()), pool] {
        let one = pool.replica(volume(1)).unwrap();
        assert_eq!([0, 1, 2].map(|leaf| content(&one, leaf * LEAF_BLOCKS)), [Some(1); 3]);
    }
}

#[test]
fn a_scan_and_a_scrub_repair_a_leaf_that_is_intact_only_in_memory() {
    for is_scrub in [false, true] {
        let (disks, pool) = pool();
        let one = replica(&pool, 1, 1);
        run(&pool, &one, (0..4).map(|nth| write(nth * 128, 128, 9)));
        let checksums = crc32fast::hash(&[9; BLOCK_SIZE]).to_le_bytes().repeat(400);
        let is_leaf = |at: &u64| {
            let mut page = [0; BLOCK_SIZE];
            disks.devices()[0].read_at(*at, &mut page).unwrap();
            page[0] == 15 && page.windows(checksums.len()).any(|bytes| bytes == checksums)
        };
        let page = (1 << 20..4 << 20).step_by(BLOCK_SIZE).find(is_leaf).unwrap();
        disks.damage(0, page, |page| page[2000] ^= 1);
        assert_eq!(content(&open(&disks.copy()).replica(volume(1)).unwrap(), 0), None);
        if is_scrub {
            pool.start_scrub().unwrap();
            while pool.scrub_step().unwrap() {}
            assert_eq!(pool.scrub_status().last.map(|result| (result.damaged, result.repaired)), Some((1, 1)));
            wait(pool.checkpoint()).unwrap();
        } else {
            let mut scan = wait(one.scan_blocks()).unwrap();
            while wait(scan.step()).unwrap().is_some() {}
        }
        assert_eq!(content(&open(&disks.copy()).replica(volume(1)).unwrap(), 0), Some(9));
        assert_eq!(one.corrupt_map(), None);
    }
}

#[test]
fn old_versions_of_a_damaged_leaf_are_collected() {
    let (disks, pool) = pool();
    let (one, mut snapshot) = (replica(&pool, 1, 1), SnapshotId::random());
    run(&pool, &one, writes(1, 1).chain([LogOp::Snapshot(snapshot)]));
    damage(&one, 0);
    drop((one, pool));
    let pool = open(&disks);
    let one = pool.replica(volume(1)).unwrap();
    for content in 2..20 {
        let old = std::mem::replace(&mut snapshot, SnapshotId::random());
        run(&pool, &one, writes(1, content).chain([LogOp::Snapshot(snapshot), LogOp::DropSnapshot(old)]));
    }
    (0..9).for_each(|_| wait(pool.checkpoint()).unwrap());
    assert_eq!(version_keys(&*pool.engine().meta, one.slot(), 0).unwrap().len(), 1);
}

/// Writes, unmaps, snapshots and rollbacks, between crashes and damage to the first two of three leaves.
#[test]
fn every_read_is_right_or_fails_in_a_damaged_leaf() {
    const STRIDE: u64 = LEAF_BLOCKS / 4;
    let mut lost = 0;
    for seed in 0..crate::testing::setting("LEAF_SEEDS").unwrap_or(40) {
        let (mut rng, mut disks) = (Rng::new(seed), SimDisks::new(&[256 << 20]));
        let config = PoolConfig { name: String::from("test"), journal_bytes: Some(4 << 20), ..PoolConfig::default() };
        Pool::create_on(&disks.devices(), &config).unwrap();
        let mut pool = open(&disks);
        [1, 2].into_iter().for_each(|number| drop(replica(&pool, number, 3)));
        let (mut head, mut snapshots) = ([0_u8; 12], Vec::<(SnapshotId, [u8; 12])>::new());
        let mut damaged = BTreeSet::new();
        for step in 1..=120 {
            let [one, other] = [1, 2].map(|number| pool.replica(volume(number)).unwrap());
            let (at, snapshot) = (rng.index(head.len()), rng.index(snapshots.len().max(1)));
            match rng.index(12) {
                0 => {
                    snapshots.push((SnapshotId::random(), head));
                    journal(&one, snapshots.last().map(|(id, _)| LogOp::Snapshot(*id)));
                }
                1 if !snapshots.is_empty() => journal(&one, [LogOp::DropSnapshot(snapshots.remove(snapshot).0)]),
                2 if !snapshots.is_empty() => {
                    snapshots.truncate(snapshot + 1);
                    head = snapshots[snapshot].1;
                    journal(&one, [LogOp::Rollback(snapshots[snapshot].0)]);
                }
                3 => {
                    head[at] = 0;
                    journal(&one, [LogOp::Unmap { lba: Lba(at as u64 * STRIDE), count: BlockCount(STRIDE) }]);
                }
                4 | 5 => [&one, &other].into_iter().for_each(|store| run(&pool, store, [LogOp::None])),
                6 if rng.index(2) == 0 => {
                    damage(&one, at as u64 % 2);
                    damaged.insert(at as u64 % 2);
                }
                7 => {
                    disks = disks.copy();
                    pool = recover(&disks);
                }
                _ => {
                    head[at] = step;
                    journal(&one, [write(at as u64 * STRIDE, 1, step)]);
                    assert_eq!(content(&one, at as u64 * STRIDE), Some(step), "seed {seed}, step {step}");
                }
            }
            let [one, other] = [1, 2].map(|number| pool.replica(volume(number)).unwrap());
            // It takes the blocks that are freed, and keeps them.
            journal(&other, [write(u64::from(step) * 2, 2, step)]);
            for (lba, expected) in (0..).step_by(STRIDE as usize).zip(head) {
                let found = content(&one, lba);
                let is_excused = found.is_none() && damaged.contains(&(lba / LEAF_BLOCKS));
                assert!(found == Some(expected) || is_excused, "seed {seed}, step {step}, block {lba}: {found:?}");
            }
        }
        let [one, other] = [1, 2].map(|number| pool.replica(volume(number)).unwrap());
        assert!((2..242).all(|lba| content(&other, lba) == Some(lba as u8 / 2)), "seed {seed}");
        lost += u64::from(one.has_lost_leaves());
        drop(one);
        wait(pool.delete_replica(volume(1))).unwrap();
        (0..12).for_each(|_| wait(pool.checkpoint()).unwrap());
        let is_unexpected = |problem: &Problem| !matches!(problem, Problem::Leaked { .. });
        assert_eq!(pool.problems(true).unwrap().into_iter().find(is_unexpected), None, "seed {seed}");
    }
    assert!(lost > 0, "no seed lost a leaf");
}

/// Fills the gaps of a leaf from `source`. Returns their number.
fn repair_from(source: &Replica, store: &Replica, lba: Lba) -> usize {
    let (gaps, mut last) = (wait(store.leaf_gaps(lba)).unwrap(), FilledLeaf::default());
    for gap in &gaps {
        let copy = wait(source.copy_of_leaf(lba, gap.snapshot)).unwrap().unwrap();
        wait(store.fill_leaf(gap.clone(), copy, &mut last)).unwrap();
    }
    gaps.len()
}

#[test]
fn a_copy_of_another_log_index_does_not_fill_a_leaf() {
    let ((disks, first), (_source_disks, second)) = (pool(), pool());
    let (one, source) = (replica(&first, 1, 1), replica(&second, 1, 1));
    run(&second, &source, [write(0, 1, 1)]);
    let copy = || wait(source.copy_of_leaf(Lba(0), None)).unwrap().unwrap();
    let stale = copy();
    run(&first, &one, [write(0, 1, 1), write(0, 1, 2)]);
    damage(&one, 0);
    drop((one, first));
    let first = open(&disks);
    let one = first.replica(volume(1)).unwrap();
    let gap = wait(one.leaf_gaps(Lba(0))).unwrap().remove(0);
    let fill = |copy| wait(one.fill_leaf(gap.clone(), copy, &mut FilledLeaf::default())).unwrap();
    run(&second, &source, [write(0, 1, 2)]);
    let right = copy();
    run(&second, &source, [write(0, 1, 3)]);
    assert_eq!([stale, copy(), right].map(fill), [false, false, true]);
    assert_eq!([0, 1].map(|lba| content(&one, lba)), [Some(2), Some(0)]);
}

#[test]
fn a_lagging_replica_fills_lost_blocks_only_if_it_has_their_last_write() {
    let ((disks, first), (_source_disks, second)) = (pool(), pool());
    let (one, source) = (replica(&first, 1, 2), replica(&second, 1, 2));
    let mut copies = Vec::new();
    for op in [write(0, 2, 1), write(1, 1, 2), write(LEAF_BLOCKS, 1, 3)] {
        run(&first, &one, [op.clone()]);
        run(&second, &source, [op]);
        copies.push(wait(source.copy_of_leaf(Lba(0), None)).unwrap().unwrap());
    }
    damage(&one, 0);
    drop((one, first));
    let first = open(&disks);
    let one = first.replica(volume(1)).unwrap();
    run(&first, &one, [write(LEAF_BLOCKS, 1, 4), write(0, 1, 5)]);
    assert_eq!(content(&one, 1), None);
    let gap = wait(one.leaf_gaps(Lba(0))).unwrap().remove(0);
    let fill = |copy| wait(one.fill_leaf(gap.clone(), copy, &mut FilledLeaf::default())).unwrap();
    assert_eq!(Vec::from_iter(copies.into_iter().take(2).map(fill)), [false, true]);
    assert_eq!([0, 1, 2].map(|lba| content(&one, lba)), [Some(5), Some(2), Some(0)]);
}

/// Two replicas get the same writes, unmaps, snapshots and rollbacks. One of them also crashes, and has any version of a
/// leaf damaged.
#[test]
fn repairs_from_another_replica_restore_every_view() {
    const STRIDE: u64 = LEAF_BLOCKS / 4;
    let mut filled = 0;
    for seed in 0..crate::testing::setting("LEAF_SEEDS").unwrap_or(30) {
        let (mut rng, mut disks) = (Rng::new(seed), SimDisks::new(&[256 << 20]));
        let config = PoolConfig { name: String::from("test"), journal_bytes: Some(4 << 20), ..PoolConfig::default() };
        Pool::create_on(&disks.devices(), &config).unwrap();
        let (mut own, (_source_disks, second)) = (open(&disks), pool());
        [1, 2].into_iter().for_each(|number| drop(replica(&own, number, 3)));
        let (source, mut snapshots) = (replica(&second, 1, 3), Vec::<SnapshotId>::new());
        for step in 1..=120 {
            let [one, other] = [1, 2].map(|number| own.replica(volume(number)).unwrap());
            let both = |op: LogOp| [&one, &source].into_iter().for_each(|store| journal(store, [op.clone()]));
            let (lba, snapshot) = (rng.below(8) * STRIDE, rng.index(snapshots.len().max(1)));
            match if step == 120 { 8 } else { rng.index(16) } {
                0..=2 => {
                    snapshots.push(SnapshotId::random());
                    both(LogOp::Snapshot(snapshots[snapshots.len() - 1]));
                }
                3 if !snapshots.is_empty() => both(LogOp::DropSnapshot(snapshots.remove(snapshot))),
                4 if !snapshots.is_empty() && rng.index(2) == 0 => {
                    snapshots.truncate(snapshot + 1);
                    both(LogOp::Rollback(snapshots[snapshot]));
                }
                5 => both(LogOp::Unmap { lba: Lba(lba), count: BlockCount(STRIDE) }),
                6 => {
                    for (pool, store) in [(&own, &one), (&own, &other), (&second, &source)] {
                        run(pool, store, [LogOp::None]);
                    }
                    let keys = version_keys(&*own.engine().meta, one.slot(), lba / LEAF_BLOCKS).unwrap();
                    let damage =
                        keys.get(rng.index(keys.len().max(1))).map(|(_, key)| Change::Put(key.clone(), vec![7; 99]));
                    own.engine().meta.commit(Vec::from_iter(damage)).unwrap();
                }
                7 => {
                    disks = disks.copy();
                    own = recover(&disks);
                }
                8 => {
                    // Collects the deleted snapshots, of which no replica has a copy.
                    (0..4).for_each(|_| wait(own.checkpoint()).unwrap());
                    filled += [0, LEAF_BLOCKS].map(|lba| repair_from(&source, &one, Lba(lba))).iter().sum::<usize>();
                    for (lba, view) in
                        snapshots.iter().copied().map(Some).chain([None]).flat_map(|it| [(0, it), (LEAF_BLOCKS, it)])
                    {
                        let [found, expected] = [&one, &source].map(|store| wait(store.copy_of_leaf(Lba(lba), view)));
                        let [found, expected] =
                            [found, expected].map(|copy| copy.ok().flatten().map(|copy| copy.blocks));
                        assert!(
                            found.is_some() && found == expected,
                            "seed {seed}, step {step}, block {lba}, {view:?}"
                        );
                    }
                }
                _ => both(write(lba + rng.below(3), 2, step)),
            }
            // It takes the blocks that are freed, and keeps them.
            journal(&own.replica(volume(2)).unwrap(), [write(u64::from(step) * 2, 2, step)]);
        }
        wait(own.delete_replica(volume(1))).unwrap();
        (0..12).for_each(|_| wait(own.checkpoint()).unwrap());
        let other = own.replica(volume(2)).unwrap();
        assert!((2..242).all(|lba| content(&other, lba) == Some(lba as u8 / 2)), "seed {seed}");
        let is_unexpected = |problem: &Problem| !matches!(problem, Problem::Leaked { .. });
        assert_eq!(own.problems(true).unwrap().into_iter().find(is_unexpected), None, "seed {seed}");
    }
    assert!(filled > 30, "only {filled} gaps were filled");
}
