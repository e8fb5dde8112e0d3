//! A random workload on a manual pool, recorded in a model.

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use ballast_api::{BlockCount, Lba};
use ballast_pool::sim::SimDisks;
use ballast_pool::*;
use bytes::Bytes;

use super::model::{Acked, Contents, Life, Map, Op, Version, not_acked, snapshot_id};
use super::{Rng, mark, ready, volume};

/// The blocks that are used: around a leaf boundary, so that entries touch two leaves.
pub const BLOCKS: [u64; 24] = {
    let mut blocks = [0; 24];
    let mut at = 0;
    while at < 24 {
        blocks[at] = if at < 16 { 504 + at as u64 } else { 2000 + at as u64 };
        at += 1;
    }
    blocks
};
pub const CAPACITY: u64 = 4096;

pub fn options() -> OpenOptions {
    OpenOptions { manual: true, tail_memory: 8192, map_memory: 1 << 16, ..OpenOptions::default() }
}

/// A pool under test and what it must hold.
pub struct Workload {
    pub disks: SimDisks,
    /// How many of the disks belong to the pool.
    pub members: usize,
    pub pool: Option<Pool>,
    pub rng: Rng,
    pub lives: Vec<Life>,
    /// Blocks that were relocated.
    pub moved: u64,
    /// It stays in flight while other steps run.
    relocation: Option<Relocation>,
    next_life: u64,
    next_tag: u64,
}

impl Workload {
    pub fn new(disks: SimDisks, pool: Pool, seed: u64) -> Self {
        let members = disks.devices().len();
        let (pool, rng) = (Some(pool), Rng::new(seed));
        Self { disks, members, pool, rng, lives: Vec::new(), moved: 0, relocation: None, next_life: 1, next_tag: 1 }
    }

    fn pool(&self) -> Pool {
        self.pool.clone().unwrap()
    }

    fn now(&self) -> usize {
        self.disks.events()
    }

    fn ack(&self, acked: &Acked) {
        acked.store(self.now(), Ordering::Relaxed);
    }

    fn live(&self, volume: u8) -> Option<usize> {
        self.lives.iter().position(|life| life.volume == volume && life.deleted.is_none())
    }

    fn tag(&mut self) -> u64 {
        self.next_tag += 1;
        self.next_tag
    }

    pub fn create(&mut self, n: u8) {
        let number = self.next_life;
        self.next_life += 1;
        let user = Bytes::copy_from_slice(&number.to_le_bytes());
        let config = ReplicaConfig { blocks: BlockCount(CAPACITY), user };
        let origin = self.rng.percent(50).then(|| self.any_snapshot()).flatten();
        let life = match origin {
            Some((source, snapshot, map)) => {
                let life = Life::new(n, number, self.now(), map);
                ready(self.pool().clone_replica(volume(source), snapshot_id(snapshot), volume(n), config)).unwrap();
                life
            }
            None => {
                let life = Life::new(n, number, self.now(), Map::new());
                ready(self.pool().create_replica(volume(n), config)).unwrap();
                life
            }
        };
        self.ack(&life.created.1);
        self.lives.push(life);
    }

    /// A random snapshot of any volume, with its contents.
    fn any_snapshot(&mut self) -> Option<(u8, u64, Map)> {
        let mut all: Vec<(u8, u64, Map)> = Vec::new();
        for life in self.lives.iter_mut().filter(|life| life.deleted.is_none()) {
            let era = life.era();
            let contents = era.contents_at(era.last_applied());
            all.extend(contents.snapshots.into_iter().map(|(number, map)| (life.volume, number, map)));
        }
        let at = self.rng.below(all.len().max(1) as u64) as usize;
        (at < all.len()).then(|| all.swap_remove(at))
    }

    /// One random step.
    pub fn step(&mut self) {
        let n = 1 + self.rng.below(3) as u8;
        let Some(at) = self.live(n) else { return self.create(n) };
        let replica = self.pool().replica(volume(n)).unwrap();
        if self.rng.percent(30) {
            self.relocate(&replica);
        }
        match self.rng.below(100) {
            0..34 => self.append(at, &replica),
            34..52 => drop(self.pool().write_batch().unwrap()),
            52..70 => self.apply(at, &replica),
            70..78 => self.purge(at, &replica),
            78..83 => self.truncate(at, &replica),
            83..88 => self.vote(at, &replica),
            88..95 => self.checkpoint(),
            95..97 => self.install(at, &replica),
            97 => self.reopen(),
            _ => self.delete(at),
        }
    }

    /// Starts a relocation, or finishes the one in flight. The model does not change.
    fn relocate(&mut self, replica: &Replica) {
        match self.relocation.take().map(Relocation::finish) {
            None => self.relocation = replica.begin_relocation(Lba(BLOCKS[self.rng.below(24) as usize])).unwrap(),
            Some(Ok(moved)) => self.moved += moved,
            // Its replica was deleted or rebuilt meanwhile.
            Some(Err(PoolError::Closed | PoolError::UnknownReplica { .. })) => {}
            Some(Err(error)) => panic!("relocation: {error}"),
        }
    }

    fn op(&mut self, named: &[u64]) -> Op {
        let lba = BLOCKS[self.rng.below(24) as usize];
        let mut pick = || named[self.rng.below(named.len() as u64) as usize];
        let snapshot = if named.is_empty() { None } else { Some(pick()) };
        match (self.rng.below(20), snapshot) {
            (0 | 1, _) => Op::Nothing,
            (2, _) => Op::Unmap(lba, 1 + self.rng.below(20)),
            (3 | 4, _) => Op::Unmap(self.rng.below(100), 3900),
            (5 | 6, _) => Op::Snapshot(self.tag()),
            (7 | 8, Some(snapshot)) => Op::DropSnapshot(snapshot),
            (9, Some(snapshot)) => Op::Rollback(snapshot),
            _ => {
                let count = if lba < 600 { 1 + self.rng.below(520 - lba) % 4 } else { 1 };
                Op::Write(lba, (0..count).map(|_| self.tag()).collect())
            }
        }
    }

    pub fn append(&mut self, at: usize, replica: &Replica) {
        let mut index = replica.log_state().last.map_or(1, |last| last.index + 1);
        let named: Vec<u64> = self.lives[at].era().named();
        let ops: Vec<Op> = (0..1 + self.rng.below(3)).map(|_| self.op(&named)).collect();
        let mut records = Vec::new();
        let mut log = (*self.lives[at].era().log()).clone();
        for op in ops {
            records.push(op.record(index));
            log.insert(index, op);
            index += 1;
        }
        let version = Version { issued: self.now(), acked: not_acked(), value: Rc::new(log) };
        let (acked, disks) = (Arc::clone(&version.acked), self.disks.clone());
        let done = Box::new(move |result: Result<(), PoolError>| {
            // A pool that is dropped refuses what it has not written.
            if result.is_ok() {
                acked.store(disks.events(), Ordering::Relaxed);
            }
        });
        // `issued` is taken before the call, which may write other batches to free space.
        match replica.append(records, done) {
            Ok(()) => self.lives[at].era().logs.push(version),
            Err(PoolError::NoSpace { .. }) => {}
            Err(e) => panic!("append: {e}"),
        }
        let last = index - 1;
        if self.rng.percent(30) {
            replica.note_committed(mark(last));
        }
    }

    pub fn apply(&mut self, at: usize, replica: &Replica) {
        let Some(last) = replica.log_state().last else { return };
        let applied = self.lives[at].era().last_applied();
        let from = applied.map_or(1, |index| index + 1);
        if from > last.index {
            return;
        }
        let upto = from + self.rng.below(last.index - from + 1);
        let skips: Vec<u64> = (from..=upto).filter(|_| self.rng.percent(10)).collect();
        let blob = self.rng.percent(30).then(|| Bytes::copy_from_slice(&upto.to_le_bytes()));
        // This first waits until the entries are durable.
        ready(replica.apply(upto, &skips, blob)).unwrap();
        let issued = self.now();
        let era = self.lives[at].era();
        let log = era.log();
        for index in from..=upto {
            let op = if skips.contains(&index) { Op::Nothing } else { log[&index].clone() };
            era.history.push((index, op));
        }
        // An apply is not acknowledged. A crash may lose it until a checkpoint makes it durable.
        era.applied.push(Version { issued, acked: not_acked(), value: Some(upto) });
    }

    fn purge(&mut self, at: usize, replica: &Replica) {
        let Some(mark) = *replica.checkpointed().borrow() else { return };
        let keep = self.rng.below(4);
        let Some(upto) = mark.index.checked_sub(keep) else { return };
        let era = self.lives[at].era();
        if era.last_purged() >= Some(upto) || !era.log().contains_key(&upto) {
            return;
        }
        let issued = self.now();
        replica.purge(replica.log_mark(upto).unwrap()).unwrap();
        self.lives[at].era().purged.push(Version { issued, acked: not_acked(), value: Some(upto) });
    }

    fn truncate(&mut self, at: usize, replica: &Replica) {
        let Some(last) = replica.log_state().last else { return };
        let era = self.lives[at].era();
        let low = era.last_applied().max(era.last_purged()).unwrap_or(0);
        if low >= last.index {
            return;
        }
        let after = low + self.rng.below(last.index - low);
        let mut log = (*self.lives[at].era().log()).clone();
        log.retain(|index, _| *index <= after);
        let version = Version { issued: self.now(), acked: not_acked(), value: Rc::new(log) };
        ready(replica.truncate_after(Some(after))).unwrap();
        self.ack(&version.acked);
        self.lives[at].era().logs.push(version);
    }

    fn vote(&mut self, at: usize, replica: &Replica) {
        let value = self.tag();
        let version = Version { issued: self.now(), acked: not_acked(), value };
        ready(replica.save_hard_state(Bytes::copy_from_slice(&value.to_le_bytes()))).unwrap();
        self.ack(&version.acked);
        self.lives[at].votes.push(version);
    }

    pub fn checkpoint(&mut self) {
        ready(self.pool().checkpoint()).unwrap();
        self.checkpointed();
    }

    fn checkpointed(&mut self) {
        let now = self.now();
        for life in self.lives.iter_mut().filter(|life| life.deleted.is_none()) {
            let era = life.era();
            era.applied.last().unwrap().acked.fetch_min(now, Ordering::Relaxed);
            era.purged.last().unwrap().acked.fetch_min(now, Ordering::Relaxed);
        }
    }

    /// Runs a full rebuild in several rounds, with snapshots taken and deleted between them.
    fn install(&mut self, at: usize, replica: &Replica) {
        let mut index = replica.log_state().last.map_or(0, |mark| mark.index) + 1000;
        let (mut contents, mut history) = (Contents::default(), History::default());
        let mut unfinished: Option<Installer> = None;
        let installer = loop {
            if !history.snapshots.is_empty() && self.rng.percent(30) {
                let deleted = self.rng.below(history.snapshots.len() as u64) as usize;
                history.snapshots.remove(deleted);
                contents.snapshots.remove(deleted);
            }
            // The current state, then new snapshots that each differ from the previous one, then
            // the head.
            let (known, new, first) = (history.snapshots.len(), self.rng.below(3), index);
            let mut states = vec![contents.head.clone()];
            for view in 0..=new {
                let mut map = states[view as usize].clone();
                for _ in 0..self.rng.below(6) {
                    let lba = BLOCKS[self.rng.below(24) as usize];
                    if self.rng.percent(30) {
                        map.remove(&lba)
                    } else {
                        map.insert(lba, self.tag())
                    };
                }
                index += 10;
                if view < new {
                    let (number, blocks, mapped) = (self.tag(), BlockCount(CAPACITY), BlockCount(map.len() as u64));
                    let id = snapshot_id(number);
                    history.snapshots.push(SnapshotInfo { id, mark: mark(index), birth: index, blocks, mapped });
                    contents.snapshots.push((number, map.clone()));
                } else {
                    contents.head = map.clone();
                }
                states.push(map);
            }
            let state = Bytes::from_static(b"state");
            let mut installer = match unfinished.take() {
                None => replica.begin_install(mark(index), state, &history).unwrap(),
                Some(mut unfinished) => {
                    unfinished.go_on(mark(index), state, &history).unwrap();
                    unfinished
                }
            };
            for leaf in BLOCKS.chunk_by(|a, b| a / 512 == b / 512) {
                for (view, pair) in states.windows(2).enumerate() {
                    let birth = first + 10 * view as u64 + 5;
                    for lba in leaf.iter().filter(|lba| pair[0].get(lba) != pair[1].get(lba)) {
                        let chunk =
                            ExportChunk { view: (known + view) as u32, lba: Lba(*lba), ..ExportChunk::default() };
                        let chunk = match pair[1].get(lba) {
                            None => ExportChunk { holes: 1, ..chunk },
                            Some(tag) => {
                                let bytes = super::block(*tag);
                                let crcs = vec![crc32fast::hash(&bytes)];
                                ExportChunk { births: vec![birth], crcs, payload: Bytes::from(bytes), ..chunk }
                            }
                        };
                        match ready(installer.write(chunk)) {
                            Ok(()) => {}
                            Err(PoolError::NoSpace { .. }) => return,
                            Err(e) => panic!("install: {e}"),
                        }
                        if self.rng.percent(10) {
                            self.checkpoint();
                        }
                    }
                }
            }
            if self.rng.percent(60) {
                break installer;
            }
            unfinished = Some(installer);
        };
        if self.rng.percent(30) {
            return; // Abandon the rebuild.
        }
        let issued = self.now();
        let acked = self.lives[at].install(issued, index, contents);
        ready(installer.finish()).unwrap();
        self.ack(&acked);
    }

    fn delete(&mut self, at: usize) {
        let acked = not_acked();
        self.lives[at].deleted = Some((self.now(), Arc::clone(&acked)));
        ready(self.pool().delete_replica(volume(self.lives[at].volume))).unwrap();
        self.ack(&acked);
    }

    /// Deletes all volumes and frees their blocks.
    pub fn delete_everything(&mut self) {
        self.relocation = None;
        for n in 1..=3 {
            if let Some(at) = self.live(n) {
                self.delete(at);
            }
        }
        // A volume whose snapshots had clones takes several steps.
        (0..12).for_each(|_| self.checkpoint());
    }

    fn reopen(&mut self) {
        self.close();
        let mut devices = self.disks.devices();
        devices.truncate(self.members);
        self.pool = Some(Pool::open_on(devices, options()).unwrap());
    }

    pub fn close(&mut self) {
        self.pool.take().unwrap().close().unwrap();
        self.checkpointed();
    }

    /// Compares the pool with the states that the model allows at `point`.
    pub fn verify(&self, pool: &Pool, point: usize) -> Result<(), String> {
        let problems = pool.check(true).map_err(|e| format!("check: {e}"))?;
        if !problems.is_empty() {
            return Err(problems.join("\n"));
        }
        for n in 1..=3 {
            let lives: Vec<&Life> = self.lives.iter().filter(|life| life.volume == n).collect();
            let Ok(replica) = pool.replica(volume(n)) else {
                match lives.iter().find(|life| life.must_live(point)) {
                    Some(life) => return Err(format!("volume {n} life {} is missing", life.number)),
                    None => continue,
                }
            };
            let number = u64::from_le_bytes(replica.config().user[..8].try_into().unwrap());
            let Some(life) = lives.iter().find(|life| life.number == number && life.may_live(point)) else {
                return Err(format!("volume {n}: life {number} cannot be alive"));
            };
            life.check(point, &replica, &BLOCKS)?;
        }
        let problems = pool.check(true).map_err(|e| format!("check: {e}"))?;
        if problems.is_empty() { Ok(()) } else { Err(format!("after applying again: {}", problems.join("\n"))) }
    }
}
