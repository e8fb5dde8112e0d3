//! The changes between snapshots, and their blocks, against a model.

use std::collections::BTreeMap;
use std::ops::Range;

use ballast_api::{BLOCK_SIZE, BlockCount, Lba, SnapshotId};
use ballast_pool::rebuild::{Receiver, Source};
use ballast_pool::sim::SimDisks;
use ballast_pool::*;
use bytes::Bytes;

use crate::support::*;

/// The tag of each mapped block. Every write has new tags.
type Blocks = BTreeMap<u64, u64>;

/// More than one page of 16 GiB.
const FAR: u64 = 5 << 20;

fn open(disks: &SimDisks) -> Pool {
    Pool::open_on(disks.devices(), OpenOptions { manual: true, ..OpenOptions::default() }).unwrap()
}

fn new_replica(blocks: u64) -> (SimDisks, Replica) {
    let disks = create_sim_pool(&[256 * MIB]);
    let replica = replica(&open(&disks), 1, blocks);
    (disks, replica)
}

/// Appends and applies the record that `make` creates for the next index.
fn run(replica: &Replica, make: impl FnOnce(u64) -> LogRecord) {
    let index = replica.log_state().last.map_or(1, |last| last.index + 1);
    replica.append(vec![make(index)], Box::new(|result| result.unwrap())).unwrap();
    while replica.pool().write_batch().unwrap() {}
    ready(replica.apply(index, &[], Some(Bytes::from_static(b"state")))).unwrap();
}

fn take(replica: &Replica) -> SnapshotId {
    let id = SnapshotId::random();
    run(replica, |index| plain(index, LogOp::Snapshot(id)));
    id
}

/// Each changed block, whether it is a hole, and the number of pages.
fn changes(replica: &Replica, snapshot: SnapshotId, base: Option<SnapshotId>, from: u64) -> (Vec<(u64, bool)>, u32) {
    let reader = SnapshotReader::new(replica, snapshot).unwrap();
    let (mut all, mut next, mut pages) = (Vec::new(), Some(from), 0);
    while let Some(from) = next {
        let page = ready(reader.changes(base, Lba(from))).unwrap();
        all.extend(page.ranges.iter().flat_map(|range| range.blocks.clone().map(|lba| (lba, range.is_hole))));
        assert!(page.next.is_none_or(|next| next > from));
        (next, pages) = (page.next, pages + 1);
    }
    (all, pages)
}

struct Model {
    rng: Rng,
    capacity: u64,
    head: Blocks,
    snapshots: Vec<(SnapshotId, Blocks)>,
    tags: u64,
}

impl Model {
    fn new(seed: u64) -> Self {
        Self { rng: Rng::new(seed), capacity: 2000, head: Blocks::new(), snapshots: Vec::new(), tags: 0 }
    }

    /// Near a leaf boundary, at the start or at the end of the volume.
    fn range(&mut self, longest: u64) -> Range<u64> {
        let around = *self.rng.pick(&[0, 490, 1000, self.capacity - 30]);
        let start = around + self.rng.below(30);
        start..self.capacity.min(start + 1 + self.rng.below(longest))
    }

    fn step(&mut self, replica: &Replica, may_roll_back: bool) {
        let chosen = self.rng.index(self.snapshots.len());
        match self.rng.below(20) {
            0..=8 => {
                let range = self.range(12);
                let tags: Vec<u64> = (self.tags + 1..).take(range.clone().count()).collect();
                self.tags += tags.len() as u64;
                run(replica, |index| write(index, range.start, &tags));
                self.head.extend(range.zip(tags));
            }
            9..=11 => {
                let longest = *self.rng.pick(&[8, 8, 3000]);
                let range = self.range(longest);
                run(replica, |index| unmap(index, range.start, range.end - range.start));
                self.head.retain(|lba, _| !range.contains(lba));
            }
            12..=14 => self.snapshots.push((take(replica), self.head.clone())),
            15 if !self.snapshots.is_empty() => {
                let (id, _) = self.snapshots.remove(chosen);
                run(replica, |index| plain(index, LogOp::DropSnapshot(id)));
            }
            16 if may_roll_back && !self.snapshots.is_empty() => {
                self.snapshots.truncate(chosen + 1);
                self.head = self.snapshots[chosen].1.clone();
                run(replica, |index| plain(index, LogOp::Rollback(self.snapshots[chosen].0)));
            }
            17 => {
                self.capacity += *self.rng.pick(&[1, 700, FAR]);
                replica.grow(BlockCount(self.capacity));
                ready(replica.checkpoint()).unwrap();
            }
            _ => {
                if let Some(covered) = ready(replica.checkpoint()).unwrap() {
                    replica.purge(covered).unwrap();
                }
            }
        }
    }

    fn steps(&mut self, replica: &Replica, count: u32, may_roll_back: bool) {
        (0..count).for_each(|_| self.step(replica, may_roll_back));
        self.snapshots.push((take(replica), self.head.clone()));
    }

    /// Compares every snapshot with every possible base.
    fn check(&mut self, replica: &Replica, what: &str) {
        for (at, (id, now)) in self.snapshots.iter().enumerate() {
            let empty = Blocks::new();
            let bases = self.snapshots[..=at].iter().map(|(id, blocks)| (Some(*id), blocks));
            for (base, before) in bases.chain([(None, &empty)]) {
                let from = *self.rng.pick(&[0, 0, 7, 505]);
                let all = now.keys().chain(before.keys());
                let differing = all.filter(|lba| **lba >= from && now.get(lba) != before.get(lba));
                let expected: BTreeMap<u64, bool> = differing.map(|lba| (*lba, !now.contains_key(lba))).collect();
                assert_eq!(changes(replica, *id, base, from).0, Vec::from_iter(expected), "{what}, snapshot {at}");
            }
            let mut ranges: Vec<_> = now.keys().take(200).map(|lba| *lba..lba + 1).collect();
            ranges.push(500..540);
            let data = ready(SnapshotReader::new(replica, *id).unwrap().read(&ranges)).unwrap();
            let content = |lba| now.get(&lba).map_or(vec![0; BLOCK_SIZE], |tag| block(*tag));
            let expected: Vec<Vec<u8>> = ranges.into_iter().flatten().map(content).collect();
            assert!(data.payload == expected.concat(), "{what}, snapshot {at}");
            assert_eq!(data.crcs, expected.iter().map(|block| crc32fast::hash(block)).collect::<Vec<_>>());
        }
    }
}

fn full_rebuild(source: &Replica, receiver: &Replica) {
    let mut export = ready(source.begin_export()).unwrap();
    receiver.grow(source.config().blocks);
    let at = source.applied().unwrap();
    let mut install = receiver.begin_install(at, Bytes::from_static(b"state"), export.history()).unwrap();
    while let Some(chunk) = ready(export.next(64)).unwrap() {
        ready(install.write(chunk)).unwrap();
    }
    ready(install.finish()).unwrap();
}

/// Calls `midway` after each pass.
fn delta_rebuild(source: &Replica, receiver: &Replica, midway: impl Fn()) {
    loop {
        let start = Source::new(source).unwrap();
        let (offer, state) = (start.offer().clone(), start.state().clone());
        let (mut writer, request) = ready(Receiver::begin(receiver, offer.clone())).unwrap();
        let is_last = request.view == offer.history.snapshots.len();
        let mut pass = ready(start.pass(request)).unwrap();
        while let Some(piece) = ready(pass.next()).unwrap() {
            ready(writer.write(piece)).unwrap();
        }
        midway();
        if is_last {
            return ready(receiver.finish_rebuild(offer.applied, state)).unwrap();
        }
    }
}

#[test]
fn changes_are_exact_after_rollbacks_deletions_growth_and_restarts() {
    for seed in 0..8 {
        let mut model = Model::new(seed);
        let (disks, replica) = new_replica(model.capacity);
        for _ in 0..3 {
            model.steps(&replica, 30, true);
            model.check(&replica, &format!("seed {seed}"));
        }
        ready(replica.checkpoint()).unwrap();
        model.check(&open(&disks.copy()).replica(volume(1)).unwrap(), &format!("seed {seed}, reopened"));
    }
}

#[test]
fn a_clone_lists_the_blocks_of_its_origin() {
    for seed in 0..4 {
        let mut model = Model::new(seed);
        let (_disks, origin) = new_replica(model.capacity);
        model.steps(&origin, 30, true);
        let snapshot = model.snapshots.drain(..).next_back().unwrap().0;
        let clone = ready(origin.pool().clone_replica(volume(1), snapshot, volume(2), origin.config())).unwrap();
        ready(origin.pool().delete_replica(volume(1))).unwrap();
        for steps in [0, 40] {
            model.steps(&clone, steps, true);
            model.check(&clone, &format!("seed {seed}"));
        }
    }
}

#[test]
fn a_rebuilt_replica_lists_the_same_changes_and_refuses_during_the_rebuild() {
    for seed in 0..6 {
        let mut model = Model::new(seed);
        let ((_a, source), (_b, receiver)) = (new_replica(model.capacity), new_replica(model.capacity));
        model.steps(&source, 40, true);
        full_rebuild(&source, &receiver);
        model.check(&receiver, &format!("seed {seed}, full rebuild"));

        source.track_changes_after(source.applied().unwrap().index);
        // After a rollback the receiver starts from an empty map.
        model.steps(&source, 30, seed % 2 == 0);
        let oldest = model.snapshots[0].0;
        delta_rebuild(&source, &receiver, || {
            assert!(matches!(SnapshotReader::new(&receiver, oldest), Err(SnapshotReadError::Rebuilding)));
        });
        model.check(&receiver, &format!("seed {seed}, delta rebuild"));
    }
}

#[test]
fn many_changes_come_in_pages() {
    let (_disks, replica) = new_replica(20_000);
    let tags = [1; 100];
    for lba in (0..10_000).step_by(100) {
        run(&replica, |index| write(index, lba, &tags));
    }
    let base = take(&replica);
    for lba in (0..10_000).step_by(2) {
        run(&replica, |index| write(index, lba, &[2]));
        run(&replica, |index| unmap(index, lba + 1, 1));
        if lba % 50 == 0 {
            replica.purge(ready(replica.checkpoint()).unwrap().unwrap()).unwrap();
        }
    }
    let (found, pages) = changes(&replica, take(&replica), Some(base), 0);
    assert_eq!(found, (0..10_000).map(|lba| (lba, lba % 2 == 1)).collect::<Vec<_>>());
    assert_eq!(pages, 2);
}

#[test]
fn bad_requests_and_deleted_snapshots_are_refused() {
    let (_disks, replica) = new_replica(1000);
    let (older, newer) = (take(&replica), take(&replica));
    let reader = SnapshotReader::new(&replica, older).unwrap();
    let error = |result: Result<(), SnapshotReadError>| result.unwrap_err().to_string();
    let read = |ranges: &[Range<u64>]| ready(reader.read(ranges)).map(drop);
    assert!(error(read(&[0..200, 300..357])).contains("limited to 256 blocks"));
    for range in [999..1001, 5..5, 0..u64::MAX] {
        assert!(error(read(&[range])).contains("outside the volume"));
    }
    assert!(error(ready(reader.changes(Some(newer), Lba(0))).map(drop)).contains("newer"));
    assert_eq!(ready(reader.changes(None, Lba(u64::MAX))).unwrap(), ChangePage::default());
    run(&replica, |index| plain(index, LogOp::DropSnapshot(older)));
    assert!(error(read(&[0..1, 2..3])).contains("has no snapshot"));
    assert!(error(ready(reader.changes(None, Lba(0))).map(drop)).contains("has no snapshot"));
}

#[test]
fn a_corrupt_block_is_reported_and_can_be_repaired() {
    let (disks, replica) = new_replica(1000);
    run(&replica, |index| write(index, 7, &[41, 42]));
    let reader = SnapshotReader::new(&replica, take(&replica)).unwrap();
    let mut page = vec![0; BLOCK_SIZE];
    let device = &disks.devices()[0];
    let is_block = |offset: &u64| device.read_at(*offset, &mut page).is_ok() && page == block(42);
    let offset = (0..256 * MIB).step_by(BLOCK_SIZE).find(is_block).unwrap();
    disks.damage(0, offset, |page| page[100] ^= 1);
    let read = || ready(reader.read(&[7..8, 8..9]));
    assert!(matches!(read(), Err(SnapshotReadError::Pool(PoolError::Corrupt { lba: 8, .. }))));
    assert!(ready(replica.mend(Lba(8), block(42).into())).unwrap());
    assert_eq!(read().unwrap().payload, [block(41), block(42)].concat());
}
