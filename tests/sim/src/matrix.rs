//! Damages every kind of block in every way, has every kind of reader find it, and does so for every layout of a volume.
//!
//! A read must return the right data or an error, and may fail only if no replica has the block or its map entry. The
//! status must then list the block, also after a restart. Otherwise redundancy must return by itself.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use ballast_api::{BLOCK_SIZE, BlockCount, Lba};
use ballast_pool::internal::{BlockKind, StoredBlock};
use ballast_pool::sim::SimDisks;
use ballast_target::{BlockDevice as _, DeviceError};
use futures_util::FutureExt as _;

use crate::client::{BLOCKS, Client};
use crate::node::Node;
use crate::volume::MAIN;
use crate::world::{Layout, World};
use crate::{admin, block, verify};

/// [`Case::run`] fails if a pool has a kind that is not listed.
const KINDS: [BlockKind; 14] = [
    BlockKind::Label,
    BlockKind::Superblock,
    BlockKind::Head,
    BlockKind::PageBitmap,
    BlockKind::Node,
    BlockKind::Value('A'),
    BlockKind::Value('D'),
    BlockKind::Value('E'),
    BlockKind::Value('L'),
    BlockKind::Value('O'),
    BlockKind::Batch,
    BlockKind::Payload,
    BlockKind::SnapshotPayload,
    BlockKind::LastPayload,
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Harm {
    Flipped,
    Zeroed,
    /// It has what it had before it was last written.
    Stale,
    /// It has the contents of another block of the pool, of the same kind if there is one.
    Misplaced,
    Unreadable,
}
const HARMS: [Harm; 5] = [Harm::Flipped, Harm::Zeroed, Harm::Stale, Harm::Misplaced, Harm::Unreadable];

/// What meets the damage first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Finder {
    Start,
    Replay,
    Read,
    Write,
    Scrub,
    Audit,
    Rebuild,
}
const FINDERS: [Finder; 7] =
    [Finder::Start, Finder::Replay, Finder::Read, Finder::Write, Finder::Scrub, Finder::Audit, Finder::Rebuild];

/// The replicas, and how many of them are damaged, each in another place. Two replicas have a witness.
const SPREADS: [(usize, usize); 5] = [(1, 1), (2, 1), (2, 2), (3, 1), (3, 3)];

/// The workload fills the start of three leaves, so that each needs a page of its own.
const LEAVES: [u64; 3] = [2 * 512, 3 * 512, 4 * 512];
const FILLED: u64 = 500;
/// Enough for a delta and a dead list to need pages too.
const CHANGED: u64 = 310;
const PER_WRITE: u64 = 20;
const IO_MILLIS: u64 = 120_000;

#[derive(Clone, Copy, Debug)]
struct Case {
    kind: BlockKind,
    harm: Harm,
    finder: Finder,
    replicas: usize,
    damaged: usize,
}

pub(crate) fn count() -> u64 {
    (KINDS.len() * HARMS.len() * FINDERS.len() * SPREADS.len()) as u64
}

/// Numbers beyond [`count`] repeat the cases with other blocks and timings.
pub(crate) fn run(number: u64) -> String {
    let mut rest = number as usize;
    let mut digit = |base: usize| {
        let digit = rest % base;
        rest /= base;
        digit
    };
    let (harm, finder) = (HARMS[digit(HARMS.len())], FINDERS[digit(FINDERS.len())]);
    let ((replicas, damaged), kind) = (SPREADS[digit(SPREADS.len())], KINDS[digit(KINDS.len())]);
    let case = Case { kind, harm, finder, replicas, damaged };
    print!("{case:?}: ");
    case.run(number)
}

/// One of two replicas loses a map leaf in a replay, and the other never returns. Returns whether the leaf was the volume's.
pub(crate) fn lose_a_leaf_of_the_last_replica(seed: u64) -> bool {
    let case =
        Case { kind: BlockKind::Value('L'), harm: Harm::Zeroed, finder: Finder::Replay, replicas: 2, damaged: 1 };
    let mut rig = Rig::new(seed, case.replicas);
    let earlier = case.prepare(&mut rig);
    let harmed = case.harm(&mut rig, &earlier);
    let intact = rig.world.holders(MAIN).into_iter().find(|node| rig.world.nodes[*node].refusal.is_none()).unwrap();
    for node in 0..rig.world.nodes.len() {
        rig.world.nodes[node].is_lazy = false;
        rig.world.switch_off(node, if node == intact { u64::MAX } else { 0 });
    }
    rig.world.wait(1000);
    let failed = rig.read_all(None);
    assert!(failed.iter().all(|lba| harmed[0].covers.contains(lba)), "a read outside the leaf fails");
    rig.world.wait(2000);
    assert!(failed.is_empty() || !rig.reported().is_empty(), "the status does not list the lost blocks");
    !failed.is_empty()
}

/// The volume under a workload whose every value is known.
struct Rig {
    world: World,
    values: BTreeMap<u64, u64>,
    /// Those of each snapshot, oldest first.
    snapshots: Vec<BTreeMap<u64, u64>>,
    writes: u64,
}

impl Rig {
    fn new(seed: u64, replicas: usize) -> Self {
        let layout = Layout { replicas, grace: Duration::from_secs(20), reads_may_fail: true };
        let mut world = World::with_layout(seed, Some(layout));
        world.recover();
        world.clients.iter().for_each(Client::stop);
        verify::converge(&mut world);
        let mut rig = Self { world, values: BTreeMap::new(), snapshots: Vec::new(), writes: 0 };
        rig.io(|device| device.unmap(0, BLOCKS * BLOCK_SIZE as u64).boxed()).unwrap();
        rig
    }

    fn io<T: Send + 'static>(
        &mut self,
        work: impl for<'a> FnOnce(&'a ballast_target::volume::RaftVolume) -> futures_util::future::BoxFuture<'a, T>
        + Send
        + 'static,
    ) -> T {
        let task = self.world.clients[0].spawn(work);
        self.world.expect(IO_MILLIS, "the volume serves no I/O", |_| task.is_finished());
        task.now_or_never().unwrap().unwrap()
    }

    fn serves_within(&mut self, millis: u64) -> bool {
        let task = self.world.clients[0].spawn(|device| device.read(0, BLOCK_SIZE as u32).boxed());
        self.world.run(millis, |_| task.is_finished());
        task.now_or_never().is_some_and(|read| read.unwrap().is_ok())
    }

    fn write(&mut self, blocks: Range<u64>) {
        self.writes += 1;
        let values = Vec::from_iter(blocks.map(|lba| (lba, block::value(self.writes, lba))));
        self.values.extend(values.iter().copied());
        let writes = Vec::from_iter(values.chunks(PER_WRITE as usize).map(|values| {
            let data = values.iter().flat_map(|(_, value)| block::encode(*value, false));
            (values[0].0 * BLOCK_SIZE as u64, Vec::from_iter(data))
        }));
        self.io(|device| {
            let writes = writes.into_iter().map(|(offset, data)| device.write(offset, data.into(), false));
            futures_util::future::try_join_all(writes).boxed()
        })
        .unwrap();
    }

    fn snapshot(&mut self) {
        let leader = self.world.leader().unwrap().0;
        admin::take_snapshot(&self.world, 0, leader);
        self.snapshots.push(self.values.clone());
        let count = self.snapshots.len();
        self.world
            .expect(10_000, "no snapshot", |world| world.leader().is_some_and(|it| it.1.snapshots.len() == count));
    }

    fn checkpoint(&mut self) {
        verify::converge(&mut self.world);
        for process in self.world.nodes.iter().flat_map(|node| &node.process) {
            process.pool.checkpoint().now_or_never().unwrap().unwrap();
        }
    }

    /// Reads through the target. Returns the blocks that fail.
    fn read(&mut self, blocks: Range<u64>) -> BTreeSet<u64> {
        let (offset, bytes) =
            (blocks.start * BLOCK_SIZE as u64, (blocks.end - blocks.start) as u32 * BLOCK_SIZE as u32);
        match self.io(move |device| device.read(offset, bytes).boxed()) {
            Ok(data) => {
                let expected = blocks.clone().map(|lba| self.values.get(&lba).copied().unwrap_or(0));
                assert!(block::values(&data).eq(expected), "wrong data in {blocks:?}");
                BTreeSet::new()
            }
            Err(DeviceError::Corrupt { .. }) => blocks.collect(),
            Err(error) => panic!("I/O error: {error}"),
        }
    }

    /// The blocks of the reads that fail. `suspect` and its neighbours are read singly.
    fn read_all(&mut self, suspect: Option<u64>) -> BTreeSet<u64> {
        let mut bounds =
            BTreeSet::from_iter(LEAVES.iter().flat_map(|start| [0, 100, 200, 300, 400, FILLED].map(|at| start + at)));
        bounds.extend(suspect.into_iter().flat_map(|lba| [lba, lba + 1]));
        let bounds = Vec::from_iter(bounds);
        let runs = bounds.windows(2).filter(|run| run[1] - run[0] <= 100);
        runs.flat_map(|run| self.read(run[0]..run[1])).collect()
    }

    /// The blocks that a replica cannot read by itself, in the volume or in a snapshot.
    fn unreadable_in(&self, node: usize) -> BTreeSet<u64> {
        let Some(store) = self.world.nodes[node].store(MAIN).filter(|store| !store.is_rebuilding()) else {
            return BTreeSet::new();
        };
        let mut failed = BTreeSet::new();
        let views = store.snapshots().into_iter().map(|info| Some(info.id)).chain([None]);
        for (id, values) in views.zip(self.snapshots.iter().chain([&self.values])) {
            let view = id.map(|id| store.open_snapshot(id).now_or_never().unwrap().unwrap());
            for (lba, value) in values {
                let read = match &view {
                    Some(view) => view.read(Lba(*lba), BlockCount(1)).now_or_never(),
                    None => store.read(Lba(*lba), BlockCount(1)).now_or_never(),
                };
                match read.unwrap() {
                    Ok(data) => assert_eq!(block::decode(&data.payload), *value, "wrong data on node {node}"),
                    Err(_) => _ = failed.insert(*lba),
                }
            }
        }
        failed
    }

    fn scrub(&mut self) {
        for process in self.world.nodes.iter().flat_map(|node| &node.process) {
            process.pool.start_scrub().unwrap();
            while process.pool.scrub_step().unwrap() {}
        }
        self.world.wait(3000);
    }

    /// Cuts the power once no checkpoint is due. A real pool starts one at once.
    fn restart(&mut self) {
        let is_idle = |node: &Node| node.process.as_ref().is_none_or(|process| !process.pool.wants_checkpoint());
        self.world.run(5000, |world| world.nodes.iter().all(is_idle));
        (0..self.world.nodes.len()).for_each(|node| self.world.switch_off(node, 0));
        self.world.wait(1000);
    }

    /// The blocks that any replica's status lists.
    fn reported(&self) -> BTreeSet<u64> {
        let ranges = self.world.nodes.iter().filter_map(|node| node.status(MAIN)).flat_map(|status| status.damage);
        ranges.flat_map(|range| range.lba..range.lba + range.blocks).collect()
    }
}

fn page(disks: &SimDisks, offset: u64) -> Vec<u8> {
    let mut page = vec![0; BLOCK_SIZE];
    disks.devices()[0].read_at(offset, &mut page).unwrap();
    page
}

impl Case {
    fn run(self, seed: u64) -> String {
        let mut rig = Rig::new(seed, self.replicas);
        let earlier = self.prepare(&mut rig);
        let harmed = self.harm(&mut rig, &earlier);
        self.find(&mut rig, &harmed);
        self.check(&mut rig, &harmed)
    }

    fn needs_batch(self) -> bool {
        self.kind == BlockKind::Batch && self.finder == Finder::Replay
    }

    /// Leaves every kind of block in each pool. Returns the disks as they were before the last checkpoints.
    fn prepare(self, rig: &mut Rig) -> Vec<SimDisks> {
        let mut earlier = Vec::new();
        // Only the third newest version of a leaf is stored as a delta.
        let has_deltas = self.kind == BlockKind::Value('O');
        for round in 0..if has_deltas { 4 } else { 2 } {
            if round > 0 {
                rig.snapshot();
            }
            earlier = rig.world.nodes.iter().map(|node| node.disks.copy()).collect();
            let count = if round == 0 { FILLED } else { CHANGED };
            LEAVES.iter().for_each(|start| rig.write(*start..start + count));
            rig.checkpoint();
        }
        rig.world.wait(1000);
        rig.world.nodes.iter_mut().for_each(|node| node.is_lazy = true);
        // The log of the last checkpoint needs pages, and the journal needs batches with a last one that writes.
        if self.kind == BlockKind::Value('E') {
            LEAVES.iter().for_each(|start| rig.write(*start..start + FILLED));
        }
        // A checkpoint lets the log be purged, and a start follows another one.
        if (self.kind, self.finder) != (BlockKind::Value('E'), Finder::Start) {
            rig.checkpoint();
        }
        LEAVES.iter().for_each(|start| rig.write(start + 60..start + 63));
        verify::converge(&mut rig.world);
        earlier
    }

    /// Returns what it has damaged.
    fn harm(self, rig: &mut Rig, earlier: &[SimDisks]) -> Vec<StoredBlock> {
        let world = &mut rig.world;
        let mut holders = world.holders(MAIN);
        holders.rotate_left(world.random.index(self.replicas));
        let mut harmed: Vec<StoredBlock> = Vec::new();
        for node in holders.into_iter().take(self.damaged) {
            let pool = &world.nodes[node].process.as_ref().unwrap().pool;
            if self.finder == Finder::Start {
                pool.checkpoint().now_or_never().unwrap().unwrap();
            }
            let all = pool.census(MAIN).unwrap();
            assert!(all.iter().all(|block| KINDS.contains(&block.kind)), "a kind of block is not tested");
            let is_elsewhere = |block: &&StoredBlock| {
                block.covers.is_empty() || harmed.iter().all(|other| other.covers != block.covers)
            };
            let candidates = Vec::from_iter(all.iter().filter(|block| block.kind == self.kind).filter(is_elsewhere));
            if candidates.is_empty() {
                // A pool that starts from its checkpoint reads no batch, and its log may be empty.
                let may_lack =
                    [BlockKind::Batch, BlockKind::LastPayload].contains(&self.kind) && self.finder == Finder::Start;
                assert!(may_lack, "the workload left no block of this kind");
                continue;
            }
            let chosen = (*world.random.pick(&candidates)).clone();
            let (disks, offset) = (world.nodes[node].disks.clone(), chosen.offset);
            let mut contents = page(&disks, offset);
            let differs = |block: &&StoredBlock| page(&disks, block.offset) != contents;
            let other = candidates.iter().copied().chain(&all).find(differs).unwrap();
            match self.harm {
                Harm::Flipped => contents[world.random.index(48)] ^= 1 << world.random.below(8),
                Harm::Zeroed => contents.fill(0),
                Harm::Stale => contents = page(&earlier[node], offset),
                Harm::Misplaced => contents = page(&disks, other.offset),
                Harm::Unreadable => {}
            }
            disks.devices()[0].write_many(&[(offset, &contents)]).unwrap();
            disks.devices()[0].flush().unwrap();
            if self.harm == Harm::Unreadable {
                disks.make_unreadable(0, offset);
            }
            world.nodes[node].refusal = Some(None);
            harmed.push(chosen);
        }
        harmed
    }

    fn find(self, rig: &mut Rig, harmed: &[StoredBlock]) {
        if matches!(self.finder, Finder::Start | Finder::Replay) {
            (0..rig.world.nodes.len()).for_each(|node| rig.world.switch_off(node, 0));
        }
        // An only replica that has lost a batch has lost committed entries, and still elects itself.
        rig.world.volumes[0].may_fork = self.needs_batch() && self.replicas == 1;
        rig.world.nodes.iter_mut().for_each(|node| node.is_lazy = false);
        let first = rig.world.holders(MAIN).first().copied();
        let controller = &mut rig.world.volumes[0].controller;
        match self.finder {
            Finder::Start | Finder::Replay => rig.world.wait(1000),
            Finder::Read => _ = rig.read_all(harmed.first().map(|block| block.covers.start).filter(|lba| *lba > 0)),
            Finder::Write => LEAVES.iter().for_each(|start| rig.write(start + FILLED - 1..start + FILLED)),
            Finder::Scrub => rig.scrub(),
            // The replica that leaves is audited for, and a new one is rebuilt.
            Finder::Audit if self.replicas > 1 => controller.wanted -= 1,
            Finder::Audit => controller.draining = first,
            Finder::Rebuild => controller.wanted += 1,
        }
        if matches!(self.finder, Finder::Audit | Finder::Rebuild) {
            rig.world.run(30_000, |_| false);
        }
    }

    fn check(self, rig: &mut Rig, harmed: &[StoredBlock]) -> String {
        let refusals = Vec::from_iter(rig.world.nodes.iter().filter_map(|node| node.refusal.clone().flatten()));
        let may_refuse = self.needs_batch() && self.harm == Harm::Unreadable;
        assert!(may_refuse || refusals.is_empty(), "a pool does not open: {refusals:?}");
        if self.needs_batch() && self.damaged == self.replicas && !rig.serves_within(60_000) {
            let is_reported = |node: &Node| node.status(MAIN).is_some_and(|status| !status.detail.is_empty());
            assert!(
                !refusals.is_empty() || rig.world.nodes.iter().any(is_reported),
                "no status says why the volume is closed"
            );
            return String::from("known fault: every replica has lost a journal batch");
        }
        let may_lose =
            BTreeSet::from_iter(harmed.iter().filter(|_| self.replicas == 1).flat_map(|it| it.covers.clone()));
        let suspect = harmed.first().filter(|block| block.covers.end == block.covers.start + 1);
        let failed = rig.read_all(suspect.map(|block| block.covers.start));
        assert!(failed.is_subset(&may_lose), "a read fails although a replica has its blocks: {:?}", failed.first());
        rig.scrub();
        if may_lose.is_empty() {
            let is_whole = |rig: &Rig| {
                let holders = rig.world.holders(MAIN);
                rig.world.volumes[0].controller.is_settled
                    && holders.iter().all(|node| rig.unreadable_in(*node).is_empty())
            };
            // Some seeds limit rebuilds to a few blocks a second.
            let is_repaired = (0..90).any(|_| {
                is_whole(rig) || {
                    rig.world.wait(10_000);
                    false
                }
            });
            rig.world.expect(1, "redundancy did not return", |_| is_repaired);
        }
        rig.restart();
        let failed = rig.read_all(suspect.map(|block| block.covers.start));
        assert!(failed.is_subset(&may_lose), "a read fails after a restart: {:?}", failed.first());
        rig.world.wait(2000);
        let lost = BTreeSet::from_iter(rig.world.holders(MAIN).into_iter().flat_map(|node| rig.unreadable_in(node)));
        assert!(lost.is_subset(&may_lose), "blocks are unreadable that the damage does not describe");
        assert!(lost.is_subset(&rig.reported()), "the status does not list the lost blocks");
        format!("lost: {}", lost.len())
    }
}
