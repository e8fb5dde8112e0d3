//! Many short-lived snapshots, as a rewind window takes them.

use std::collections::{BTreeMap, VecDeque};

use ballast_api::{BlockCount, Lba, SnapshotId};
use ballast_pool::sim::SimDisks;
use ballast_pool::*;

use crate::support::*;

const LEAVES: u64 = 16;
const WINDOW: usize = 80;

fn run(replica: &Replica, op: LogOp) {
    let index = replica.log_state().last.map_or(1, |last| last.index + 1);
    replica.append(vec![plain(index, op)], Box::new(|result| result.unwrap())).unwrap();
    while replica.pool().write_batch().unwrap() {}
    ready(replica.apply(index, &[], None)).unwrap();
}

fn settle(replica: &Replica) {
    loop {
        let covered = ready(replica.checkpoint()).unwrap().unwrap();
        replica.purge(covered).unwrap();
        if !replica.pool().wants_checkpoint() && replica.gc_progress().is_none() {
            return;
        }
    }
}

fn assert_contents(replica: &Replica, (id, blocks): &(SnapshotId, BTreeMap<u64, u64>)) {
    let view = ready(replica.open_snapshot(*id)).unwrap();
    for (lba, tag) in blocks {
        assert!(ready(view.read(Lba(*lba), BlockCount(1))).unwrap().payload == block(*tag), "block {lba}");
    }
}

/// The old snapshot keeps the lists of changed leaves, which must not grow with each snapshot that has gone.
#[test]
fn a_rolling_window_behind_an_old_snapshot_keeps_its_contents_in_bounded_space() {
    let disks: SimDisks = create_sim_pool(&[64 * MIB]);
    let pool = Pool::open_on(disks.devices(), OpenOptions { manual: true, ..OpenOptions::default() }).unwrap();
    let (replica, mut random) = (replica(&pool, 1, LEAVES * 512), Rng::new(38));
    let (mut head, mut window, mut used) = (BTreeMap::new(), VecDeque::new(), Vec::new());
    let mut old = None;
    for round in 0..1500 {
        for _ in 0..3 {
            let (lba, tag) = (random.below(LEAVES) * 512 + random.below(4), random.next_u64());
            put(&pool, &replica, lba, &[tag]);
            head.insert(lba, tag);
        }
        let id = SnapshotId::random();
        run(&replica, LogOp::Snapshot(id));
        if round == 50 {
            old = Some((id, head.clone()));
        } else {
            window.push_back((id, head.clone()));
        }
        if round % 20 == 19 {
            let expired = window.len().saturating_sub(WINDOW);
            window.drain(..expired).for_each(|(id, _)| run(&replica, LogOp::DropSnapshot(id)));
            settle(&replica);
            assert_contents(&replica, &window[random.index(window.len())]);
            used.push((pool.stats().metadata_used_bytes, replica.usage().snapshots));
        }
    }
    window.iter().chain(&old).for_each(|snapshot| assert_contents(&replica, snapshot));
    let (early, late) = (&used[10..25], &used[used.len() - 15..]);
    let most = |samples: &[(u64, u64)]| samples.iter().map(|(metadata, _)| *metadata).max().unwrap();
    assert!(most(late) <= most(early) * 5 / 4, "{used:?}");
    assert!(late.iter().all(|(_, held)| *held <= 3 * WINDOW as u64 + 4 * LEAVES), "{used:?}");
    // A rollback finds the changed leaves through the lists that remain.
    let (id, blocks) = old.unwrap();
    run(&replica, LogOp::Rollback(id));
    blocks.iter().for_each(|(lba, tag)| assert!(read(&replica, *lba, 1).payload == block(*tag), "block {lba}"));
    assert_eq!(replica.usage().mapped, blocks.len() as u64);
    settle(&replica);
    let report = inspect_on(disks.copy().devices(), true).unwrap();
    assert!(report.problems.is_empty(), "{report}");
}

/// Checkpoints turn the versions of one replica into chains of deltas, while those of the other stay in memory.
#[test]
fn a_digest_and_a_scan_see_every_version_of_a_long_history() {
    let ids = Vec::from_iter((0..200).map(|_| SnapshotId::random()));
    let [stored, resident] = [true, false].map(|is_stored| {
        let disks: SimDisks = create_sim_pool(&[64 * MIB]);
        let pool = Pool::open_on(disks.devices(), OpenOptions { manual: true, ..OpenOptions::default() }).unwrap();
        let replica = replica(&pool, 1, 512);
        for (tag, id) in (1..).zip(&ids) {
            put(&pool, &replica, tag % 50, &[tag]);
            run(&replica, LogOp::Snapshot(*id));
            if is_stored && tag % 30 == 0 {
                settle(&replica);
            }
        }
        let scanned = ready(ready(replica.scan_blocks()).unwrap().step()).unwrap().unwrap();
        assert_eq!((scanned.bytes, scanned.suspects), (200 * 4096, Vec::new()));
        ready(ready(replica.begin_digest()).unwrap().unwrap().compute()).unwrap()
    });
    assert_eq!(stored, resident);
}

#[test]
fn snapshots_that_are_discarded_outside_the_log_leave_a_consistent_pool_after_any_crash() {
    let disks: SimDisks = create_sim_pool(&[64 * MIB]);
    let manual = || OpenOptions { manual: true, ..OpenOptions::default() };
    let pool = Pool::open_on(disks.devices(), manual()).unwrap();
    let (replica, mut random) = (replica(&pool, 1, 512), Rng::new(52));
    let (mut head, mut taken) = (BTreeMap::new(), BTreeMap::new());
    for tag in 1..=60 {
        put(&pool, &replica, tag % 3, &[tag]);
        head.insert(tag % 3, tag);
        let id = SnapshotId::random();
        run(&replica, LogOp::Snapshot(id));
        match random.below(6) {
            0 => assert!(replica.discard_snapshots(&Vec::from_iter(taken.keys().copied()))),
            1 => settle(&replica),
            2 => _ = ready(replica.checkpoint()).unwrap(),
            _ => {}
        }
        taken.insert(id, head.clone());
        let report = inspect_on(disks.copy().devices(), true).unwrap();
        assert!(report.problems.is_empty(), "{report}");
        let recovered = Pool::open_on(disks.copy().devices(), manual()).unwrap().replica(replica.volume()).unwrap();
        recovered.snapshots().iter().for_each(|info| assert_contents(&recovered, &(info.id, taken[&info.id].clone())));
    }
    assert!(replica.discard_snapshots(&Vec::from_iter(taken.into_keys())));
    settle(&replica);
    assert_eq!(replica.usage().snapshots, 0);
}

/// A replica whose leaves are so full that each whole version takes a page.
fn dense_replica(disks: &SimDisks, leaves: u64) -> Replica {
    let pool = Pool::open_on(disks.devices(), OpenOptions { manual: true, ..OpenOptions::default() }).unwrap();
    let replica = replica(&pool, 1, leaves * 512);
    for leaf in 0..leaves {
        put(&pool, &replica, leaf * 512, &Vec::from_iter(1..=256));
    }
    settle(&replica);
    replica
}

/// Changes every leaf and takes a snapshot. Returns it with the changed blocks.
fn record_second(replica: &Replica, leaves: u64, second: u64) -> (SnapshotId, BTreeMap<u64, u64>) {
    let blocks = BTreeMap::from_iter((0..leaves).map(|leaf| (leaf * 512 + second % 7, 1000 * second + leaf)));
    blocks.iter().for_each(|(lba, tag)| put(replica.pool(), replica, *lba, &[*tag]));
    let id = SnapshotId::random();
    run(replica, LogOp::Snapshot(id));
    (id, blocks)
}

/// Each checkpoint has deleted snapshots to collect, and more leaves than its usual step compacts.
#[test]
fn a_window_that_always_has_garbage_to_collect_is_still_compacted() {
    const MANY: u64 = 24;
    let disks: SimDisks = create_sim_pool(&[128 * MIB]);
    let replica = dense_replica(&disks, MANY);
    let (mut window, mut collecting) = (VecDeque::new(), 0);
    for second in 1..=120 {
        window.push_back(record_second(&replica, MANY, second));
        if window.len() > 30 {
            run(&replica, LogOp::DropSnapshot(window.pop_front().unwrap().0));
        }
        replica.purge(ready(replica.checkpoint()).unwrap().unwrap()).unwrap();
        collecting += u32::from(replica.gc_progress().is_some());
        assert!(!replica.pool().is_short_of_space(), "second {second}: {:?}", replica.pool().stats());
    }
    assert!(collecting > 80, "only {collecting} checkpoints had garbage to collect");
    window.iter().for_each(|snapshot| assert_contents(&replica, snapshot));
    let report = inspect_on(disks.copy().devices(), true).unwrap();
    assert!(report.problems.is_empty(), "{report}");
}

#[test]
fn a_pool_is_short_of_metadata_space_only_if_compaction_cannot_help_and_before_it_refuses_writes() {
    let replica = dense_replica(&create_sim_pool(&[128 * MIB]), LEAVES);
    let pool = replica.pool();
    for second in 1..1000 {
        record_second(&replica, LEAVES, second);
        if second % 5 == 0 || pool.wants_checkpoint() {
            replica.purge(ready(replica.checkpoint()).unwrap().unwrap()).unwrap();
        }
        assert!(pool.takes_writes(), "second {second}");
        if pool.is_short_of_space() {
            settle(&replica);
            settle(&replica);
            // In so small a region, the threshold is half of the usable size. Purging the log frees a few pages.
            let stats = pool.stats();
            assert!(stats.metadata_used_bytes + 16 * 4096 > stats.metadata_bytes / 2, "second {second}: {stats:?}");
            return;
        }
    }
    panic!("the metadata space never ran short");
}
