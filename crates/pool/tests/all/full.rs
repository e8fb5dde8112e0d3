//! Pools that run out of data, metadata, journal or file system space. No data is lost, and all
//! space can be reclaimed.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc;
use std::time::Duration;

use ballast_api::{BlockCount, SnapshotId};
use ballast_pool::sim::SimDisks;
use ballast_pool::*;
use bytes::Bytes;

use crate::support::model::tags;
use crate::support::workload::options;
use crate::support::*;

const BLOCKS: u64 = 20_000;
/// The number of times that the pool fills up.
const FILLS: u64 = 100;
/// Snapshots of each volume at a time.
const SNAPSHOTS: usize = 3;

/// What a volume holds: blocks and their tags.
type Map = BTreeMap<u64, u64>;

/// One volume, and what it and its snapshots must hold.
struct Volume {
    pool: Pool,
    replica: Replica,
    n: u8,
    index: u64,
    map: Map,
    snapshots: Vec<(SnapshotId, Map)>,
    rng: Rng,
}

impl Volume {
    fn new(pool: &Pool, n: u8) -> Self {
        let replica = replica(pool, n, BLOCKS);
        let (pool, rng) = (pool.clone(), Rng::new(u64::from(n)));
        Self { pool, replica, n, index: 0, map: Map::new(), snapshots: Vec::new(), rng }
    }

    /// Returns `false` if the write was refused for lack of space.
    fn write(&mut self) -> bool {
        let (lba, count) = (self.rng.below(BLOCKS - 256), 1 + self.rng.below(256));
        let index = self.index + 1;
        let written: Vec<u64> = (0..count).map(|at| (u64::from(self.n) << 40) + (index << 8) + at).collect();
        match append(&self.replica, vec![write(index, lba, &written)]) {
            Ok(()) => {}
            Err(PoolError::NoSpace { .. }) => return false,
            Err(other) => panic!("{other}"),
        }
        self.index = index;
        self.map.extend((lba..).zip(written));
        true
    }

    fn apply(&self) {
        if self.index > 0 {
            wait(self.replica.apply(self.index, &[], None)).unwrap();
        }
    }

    /// Operations that need no space are never refused.
    fn put(&mut self, op: LogOp) {
        self.index += 1;
        append(&self.replica, vec![plain(self.index, op)]).unwrap();
        self.apply();
    }

    fn unmap(&mut self, lba: u64, count: u64) {
        self.put(LogOp::Unmap { lba: ballast_api::Lba(lba), count: BlockCount(count) });
        self.map.retain(|at, _| *at < lba || *at >= lba + count);
    }

    fn take_snapshot(&mut self) {
        let id = SnapshotId::random();
        self.put(LogOp::Snapshot(id));
        self.snapshots.push((id, self.map.clone()));
    }

    fn drop_snapshot(&mut self, nth: usize) {
        let (id, _) = self.snapshots.remove(nth);
        self.put(LogOp::DropSnapshot(id));
    }

    /// Frees the blocks that the log holds.
    fn purge(&self) {
        if let Some(covered) = wait(self.replica.checkpoint()).unwrap() {
            self.replica.purge(covered).unwrap();
        }
    }

    fn free_space(&mut self) {
        match self.rng.below(10) {
            0 => {
                wait(self.pool.delete_replica(volume(self.n))).unwrap();
                wait(self.pool.checkpoint()).unwrap();
                self.replica = replica(&self.pool, self.n, BLOCKS);
                (self.index, self.map) = (0, Map::new());
                self.snapshots.clear();
            }
            1..3 => self.unmap(0, BLOCKS),
            3..7 if !self.snapshots.is_empty() => {
                let nth = self.rng.below(self.snapshots.len() as u64) as usize;
                self.drop_snapshot(nth);
            }
            _ => {
                let lba = self.rng.below(BLOCKS / 2);
                self.unmap(lba, BLOCKS / 3);
            }
        }
        self.purge();
    }

    fn verify(&self, step: usize) {
        self.apply();
        let check = |map: &Map, read: &dyn Fn(u64) -> BlockData| {
            for lba in (0..BLOCKS).step_by(200 * step) {
                let expected = (lba..lba + 200).map(|at| map.get(&at).copied().unwrap_or(0));
                assert!(tags(&read(lba).payload).into_iter().eq(expected), "volume {}, blocks from {lba}", self.n);
            }
        };
        check(&self.map, &|lba| read(&self.replica, lba, 200));
        for (id, map) in &self.snapshots {
            let view = wait(self.replica.open_snapshot(*id)).unwrap();
            check(map, &|lba| wait(view.read(ballast_api::Lba(lba), BlockCount(200))).unwrap());
        }
    }
}

/// Runs a test on its own thread, so that a hang fails it.
fn within(seconds: u64, test: impl FnOnce() + Send + 'static) {
    let (tx, rx) = mpsc::channel();
    let thread = std::thread::spawn(move || {
        test();
        let _ = tx.send(());
    });
    if rx.recv_timeout(Duration::from_secs(seconds)) == Err(mpsc::RecvTimeoutError::Timeout) {
        panic!("the test timed out");
    }
    thread.join().unwrap();
}

#[test]
fn a_pool_that_is_filled_again_and_again_loses_nothing() {
    within(300, || {
        let dir = tempfile::tempdir().unwrap();
        let paths = create_file_pool(dir.path(), &[64 * MIB, 32 * MIB]);
        let pool = Pool::open(&paths, OpenOptions::default()).unwrap();
        let empty = pool.stats().allocated_bytes;
        let (fills, snapshots) = (AtomicU64::new(0), AtomicU64::new(0));
        let mut volumes: Vec<Volume> = (1..=4).map(|n| Volume::new(&pool, n)).collect();
        std::thread::scope(|scope| {
            for volume in &mut volumes {
                let (fills, snapshots) = (&fills, &snapshots);
                scope.spawn(move || {
                    while fills.load(Ordering::Relaxed) < FILLS {
                        if !volume.write() {
                            fills.fetch_add(1, Ordering::Relaxed);
                            if volume.snapshots.len() == SNAPSHOTS {
                                volume.drop_snapshot(0);
                            }
                            // A snapshot needs no space, but keeps an unmap from freeing its
                            // blocks.
                            volume.take_snapshot();
                            snapshots.fetch_add(1, Ordering::Relaxed);
                            volume.verify(7);
                            // This counts as one fill, however many steps it takes to free space.
                            while !volume.write() {
                                volume.free_space();
                            }
                        } else if volume.snapshots.len() < SNAPSHOTS && volume.rng.percent(2) {
                            volume.take_snapshot();
                            snapshots.fetch_add(1, Ordering::Relaxed);
                        } else if volume.rng.percent(20) {
                            volume.apply();
                        }
                    }
                });
            }
        });
        volumes.iter().for_each(|volume| volume.verify(1));
        assert_eq!(pool.check(true).unwrap(), Vec::<String>::new());
        println!("{FILLS} times full, with {snapshots:?} snapshots");
        assert!(snapshots.into_inner() >= FILLS);

        // Crash while the pool is full.
        volumes.iter_mut().for_each(Volume::take_snapshot);
        while volumes[0].write() {}
        let keep = |volume: Volume| ((volume.n, volume.index, volume.map, volume.snapshots), volume.pool);
        let (kept, mut pools): (Vec<_>, Vec<_>) = volumes.into_iter().map(keep).unzip();
        pools.clear();
        drop(pool);
        let pool = Pool::open(&paths, OpenOptions::default()).unwrap();
        let mut volumes: Vec<Volume> = kept
            .into_iter()
            .map(|(n, index, map, snapshots)| Volume {
                index,
                map,
                snapshots,
                replica: pool.replica(volume(n)).unwrap(),
                ..Volume::new(&pool, n)
            })
            .collect();
        volumes.iter().for_each(|volume| volume.verify(1));
        for volume in &mut volumes {
            volume.unmap(0, BLOCKS);
            (0..volume.snapshots.len()).for_each(|_| volume.drop_snapshot(0));
            volume.purge();
        }
        // The next checkpoints free the blocks that only snapshots held.
        let shrinks_to = |bytes: u64| {
            for _ in 0..50 {
                if pool.stats().allocated_bytes <= bytes {
                    return true;
                }
                wait(pool.checkpoint()).unwrap();
            }
            false
        };
        // Blocks that a purge has just released count as allocated until the next write.
        assert!(shrinks_to(empty + 2 * MIB), "{:?}", pool.stats());
        assert!(volumes.iter_mut().all(Volume::write), "space is free again");
        volumes.iter().for_each(|volume| volume.verify(1));
        for n in 1..=4 {
            wait(pool.delete_replica(volume(n))).unwrap();
        }
        assert!(shrinks_to(empty), "{:?}", pool.stats());
        assert_eq!(pool.stats().allocated_bytes, empty);
        assert_eq!(pool.check(true).unwrap(), Vec::<String>::new());
    });
}

/// A pool without threads on simulated disks.
fn small(blocks: u64, options: OpenOptions) -> (SimDisks, Pool) {
    let disks = SimDisks::new(&[MIB + 8 * MIB + (512 << 10) + blocks * 4096]);
    let config = small_config("small");
    Pool::create_on(&disks.devices(), &config).unwrap();
    let pool = Pool::open_on(disks.devices(), options).unwrap();
    (disks, pool)
}

fn create(pool: &Pool, n: u32, user: usize) -> Result<Replica, PoolError> {
    let mut id = [0; 16];
    id[..4].copy_from_slice(&n.to_le_bytes());
    let config = ReplicaConfig { blocks: BlockCount(1 << 40), user: Bytes::from(vec![1; user]) };
    ready(pool.create_replica(ballast_api::VolumeId::from_bytes(id), config))
}

fn put(pool: &Pool, replica: &Replica, records: Vec<LogRecord>) -> Result<(), PoolError> {
    let (tx, rx) = mpsc::channel();
    replica.append(records, Box::new(move |result| tx.send(result).unwrap()))?;
    while pool.write_batch().unwrap() {}
    rx.recv().unwrap()
}

fn is_metadata(error: &PoolError) -> bool {
    matches!(error, PoolError::NoSpace { limit: SpaceLimit::Metadata, .. }) && error.to_string().contains("metadata")
}

/// Each block has its own leaf, and the log is never purged, so the metadata region fills long
/// before the extent area.
#[test]
fn a_full_metadata_region_refuses_writes_and_nothing_else() {
    let (disks, pool) = small(60_000, options());
    let one = create(&pool, 1, 0).unwrap();
    let two = create(&pool, 2, 0).unwrap();
    let mut index = 0;
    let scattered = |index: u64| (index * 7919) % (1 << 22) * 512;
    let full = loop {
        if let Err(full) = pool.admit(8) {
            break full;
        }
        let records = (index + 1..=index + 8).map(|index| write(index, scattered(index), &[index])).collect();
        put(&pool, &one, records).unwrap();
        index += 8;
        if index.is_multiple_of(512) {
            ready(one.apply(index, &[], None)).unwrap();
        }
    };
    assert!(is_metadata(&full), "{full}");
    assert!(index > 10_000, "{index}");
    assert!(is_metadata(&create(&pool, 3, 0).unwrap_err()));
    // Writes that were admitted earlier may still arrive. An excess is refused before a checkpoint
    // can fail.
    let late = loop {
        let records = (index + 1..=index + 8).map(|index| write(index, scattered(index), &[index])).collect();
        match put(&pool, &one, records) {
            Ok(()) => index += 8,
            Err(refused) => break refused,
        }
        ready(one.apply(index, &[], None)).unwrap();
    };
    assert!(is_metadata(&late), "{late}");
    // Operations that free space or that Raft needs still succeed.
    ready(one.save_hard_state(Bytes::from(vec![7; 60_000]))).unwrap();
    ready(two.save_hard_state(Bytes::from(vec![7; 60_000]))).unwrap();
    put(&pool, &one, vec![nothing(index + 1), nothing(index + 2)]).unwrap();
    ready(one.truncate_after(Some(index + 1))).unwrap();
    ready(pool.checkpoint()).unwrap();
    drop((one, two, pool));
    let pool = Pool::open_on(disks.devices(), options()).unwrap();
    let one = pool.replicas().iter().map(|id| pool.replica(*id).unwrap()).find(|one| one.applied().is_some()).unwrap();
    index = one.log_state().last.unwrap().index;
    ready(one.apply(index, &[], None)).unwrap();
    for index in (1..index).step_by(97) {
        assert_eq!(ready(one.read(ballast_api::Lba(scattered(index)), BlockCount(1))).unwrap().payload, block(index));
    }
    assert!(is_metadata(&pool.admit(1).unwrap_err()), "after a crash as well");
    // Purge the log, and then unmap half of the map.
    let covered = ready(one.checkpoint()).unwrap().unwrap();
    one.purge(covered).unwrap();
    put(&pool, &one, vec![unmap(index + 1, 0, 1 << 30)]).unwrap();
    ready(one.apply(index + 1, &[], None)).unwrap();
    ready(pool.checkpoint()).unwrap();
    drop(pool.admit(8).unwrap());
    put(&pool, &one, vec![write(index + 2, 5, &[5])]).unwrap();
    assert_eq!(pool.check(true).unwrap(), Vec::<String>::new());
    ready(pool.delete_replica(one.volume())).unwrap();
    // Each checkpoint frees a part.
    (0..20).for_each(|_| ready(pool.checkpoint()).unwrap());
    assert_eq!(pool.stats().allocated_bytes, 0);
}

/// With scattered writes, each snapshot has its own copy of the map until checkpoints convert it to
/// deltas. Writes that outpace this must wait, and not be refused for space that the next
/// checkpoint frees.
#[test]
fn snapshots_in_quick_succession_do_not_fill_the_metadata_region() {
    const LEAVES: u64 = 40;
    const SNAPSHOTS: u64 = 60;
    within(300, || {
        let dir = tempfile::tempdir().unwrap();
        let other = tempfile::tempdir().unwrap();
        let open = |dir: &tempfile::TempDir| {
            let pool = Pool::open(&create_file_pool(dir.path(), &[256 * MIB]), OpenOptions::default()).unwrap();
            (replica(&pool, 1, LEAVES * 512), pool)
        };
        let ((replica, pool), (target, receiver)) = (open(&dir), open(&other));
        let put = |records: Vec<LogRecord>| {
            let (admission, last) = (pool.admit_write(1).unwrap(), records.last().unwrap().mark.index);
            append(&replica, records).unwrap();
            drop(admission);
            wait(replica.apply(last, &[], None)).unwrap();
        };
        for part in 0..2 * LEAVES {
            put(vec![write(part + 1, part * 256, &[1; 256])]);
        }
        let changed = |leaf: u64, round: u64| leaf * 512 + round;
        for round in 0..SNAPSHOTS {
            let next = 2 * LEAVES + 1 + round * (LEAVES + 1);
            put((0..LEAVES).map(|leaf| write(next + leaf, changed(leaf, round), &[2 + round])).collect());
            let id = SnapshotId::from_bytes([round as u8; 16]);
            put(vec![plain(next + LEAVES, LogOp::Snapshot(id))]);
        }
        let whole = SNAPSHOTS * LEAVES * 8192;
        let stats = pool.stats();
        assert!(stats.metadata_bytes < whole / 4, "{stats:?}");
        let check = |pool: &Pool, replica: &Replica| {
            for round in (0..SNAPSHOTS).step_by(9) {
                let view = wait(replica.open_snapshot(SnapshotId::from_bytes([round as u8; 16]))).unwrap();
                for leaf in 0..LEAVES {
                    let data = wait(view.read(ballast_api::Lba(changed(leaf, 0)), BlockCount(SNAPSHOTS))).unwrap();
                    let expected = (0..SNAPSHOTS).map(|at| if at <= round { 2 + at } else { 1 });
                    assert!(tags(&data.payload).into_iter().eq(expected), "leaf {leaf} in snapshot {round}");
                }
            }
            assert_eq!(pool.check(true).unwrap(), Vec::<String>::new());
        };
        check(&pool, &replica);
        // The same holds for the receiver of a full rebuild.
        let mut export = wait(replica.begin_export()).unwrap();
        let at = replica.applied().unwrap();
        let mut installer = target.begin_install(at, Bytes::new(), export.history()).unwrap();
        while let Some(chunk) = wait(export.next(256)).unwrap() {
            wait(installer.write(chunk)).unwrap();
        }
        wait(installer.finish()).unwrap();
        check(&receiver, &target);
        let stats = receiver.stats();
        assert!(stats.metadata_bytes < whole / 4, "{stats:?}");
    });
}

#[test]
fn replicas_are_refused_before_they_fill_the_metadata_region() {
    for user in [0, 3000, 60_000] {
        let (disks, pool) = small(100, options());
        let mut created = 0;
        let full = loop {
            match create(&pool, created, user) {
                Ok(replica) => {
                    replica.note_committed(mark(1));
                    created += 1;
                }
                Err(full) => break full,
            }
            // No checkpoint runs, so the refusal must account for what the next one adds.
        };
        assert!(is_metadata(&full) && created > 10, "{created}: {full}");
        println!("{created} replicas with {user} bytes each");
        ready(pool.checkpoint()).unwrap();
        drop(pool);
        let pool = Pool::open_on(disks.devices(), options()).unwrap();
        assert_eq!(pool.replicas().len(), created as usize);
        // All replicas append at once, to a small journal.
        for id in pool.replicas() {
            let replica = pool.replica(id).unwrap();
            replica.append(vec![nothing(1)], Box::new(|result| result.unwrap())).unwrap();
            replica.note_committed(mark(1));
        }
        while pool.write_batch().unwrap() {}
        for id in pool.replicas() {
            ready(pool.delete_replica(id)).unwrap();
        }
        ready(pool.checkpoint()).unwrap();
        create(&pool, 1, user).unwrap();
        assert_eq!(pool.check(true).unwrap(), Vec::<String>::new());
    }
}

#[test]
fn a_pool_over_its_threshold_accepts_only_writes_that_are_already_logged() {
    let (_disks, pool) = small(1000, OpenOptions { read_only_percent: 50, ..options() });
    let store = create(&pool, 1, 0).unwrap();
    let mut index = 0;
    let refused = loop {
        match pool.admit_write(10) {
            Err(refused) => break refused,
            Ok(_) => index += 1,
        }
        put(&pool, &store, vec![write(index, index * 10, &[index; 10])]).unwrap();
    };
    assert!(matches!(refused, PoolError::NoSpace { limit: SpaceLimit::Threshold(50), .. }), "{refused}");
    assert!(refused.to_string().contains("more than 50%"), "{refused}");
    assert_eq!(index, 51);
    let stats = pool.stats();
    assert!(stats.read_only);
    assert_eq!((stats.mapped_bytes, stats.log_bytes, stats.logical_bytes), (0, 510 * 4096, 4096 << 40));
    drop(pool.admit_write(0).unwrap());
    // Entries from another replica's log are accepted.
    drop(pool.admit(10).unwrap());
    put(&pool, &store, vec![write(index + 1, 0, &[1; 10]), unmap(index + 2, 0, 25)]).unwrap();
    ready(store.apply(index + 2, &[], None)).unwrap();
    assert_eq!(store.usage(), Usage { logical: 1 << 40, mapped: 495, inherited: 0, snapshots: 0, log: 25 });
    let covered = ready(store.checkpoint()).unwrap().unwrap();
    store.purge(covered).unwrap();
    assert!(pool.write_batch().unwrap());
    // With 495 of 1000 blocks in use the pool stays read-only, until one percent below the
    // threshold.
    assert!(pool.stats().read_only && pool.admit_write(1).is_err());
    put(&pool, &store, vec![unmap(index + 3, 0, 30)]).unwrap();
    ready(store.apply(index + 3, &[], None)).unwrap();
    while pool.write_batch().unwrap() {}
    assert!(!pool.stats().read_only);
    drop(pool.admit_write(10).unwrap());
}

/// Admissions never exceed the free space that the file system reports, and every admitted write
/// succeeds.
#[test]
fn a_sparse_pool_admits_only_writes_that_fit_in_its_file_system() {
    // Both legs of a mirror may be on the same file system.
    for sides in [1, 2_u8] {
        let disks = SimDisks::new(&vec![MIB + 8 * MIB + (512 << 10) + 60_000 * 4096; sides.into()]);
        disks.set_host_limit(MIB + 8 * MIB + (512 << 10) + 10_000 * 4096);
        disks.set_host_room(u64::from(sides) * 10_000 * 4096);
        let config = PoolConfig { sides, ..small_config("thin") };
        Pool::create_on(&disks.devices(), &config).unwrap();
        let pool = Pool::open_on(disks.devices(), options()).unwrap();
        let store = create(&pool, 1, 0).unwrap();
        let mut admissions = Vec::new();
        while let Ok(admission) = pool.admit(100) {
            admissions.push(admission);
        }
        assert!((70..100).contains(&admissions.len()), "{sides} legs: {}", admissions.len());
        for (index, admission) in (1..).zip(admissions) {
            put(&pool, &store, vec![write(index, index * 100, &[index; 100])]).unwrap();
            drop(admission);
        }
        assert!(pool.stats().devices[0].fenced.is_none());
    }
}
