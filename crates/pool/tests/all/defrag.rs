//! Aged pools: large writes stay contiguous, and volumes that are read sequentially are defragmented.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use ballast_api::{BlockCount, Lba};
use ballast_pool::sim::SimDisks;
use ballast_pool::*;

use crate::support::model::{snapshot_id, tags};
use crate::support::*;

/// The log keeps this fraction of the volume, as a replica's log does in a small pool.
const LOG_SHARE: u64 = 16;

/// A volume, and the tag of each of its blocks.
struct Volume {
    disks: SimDisks,
    pool: Pool,
    replica: Replica,
    tags: Vec<u64>,
    index: u64,
    rng: Rng,
}

fn manual() -> OpenOptions {
    OpenOptions { manual: true, cache: 0, ..OpenOptions::default() }
}

fn disks(blocks: u64, percent_full: u64) -> SimDisks {
    let disks = SimDisks::new(&[13 * MIB + blocks * 100 / percent_full * 4096]);
    Pool::create_on(&disks.devices(), &PoolConfig { journal_bytes: Some(4 * MIB), ..small_config("aged") }).unwrap();
    disks
}

impl Volume {
    fn aged(blocks: u64, percent_full: u64) -> Self {
        let disks = disks(blocks, percent_full);
        Self::aged_in(Pool::open_on(disks.devices(), manual()).unwrap(), disks, blocks)
    }

    /// Fills a volume, and overwrites as many blocks at random.
    fn aged_in(pool: Pool, disks: SimDisks, blocks: u64) -> Self {
        let replica = replica(&pool, 1, blocks);
        let mut volume = Self { disks, pool, replica, tags: vec![0; blocks as usize], index: 0, rng: Rng::new(7) };
        volume.write((0..blocks).step_by(32).collect(), 32);
        volume.overwrite(blocks);
        volume
    }

    fn blocks(&self) -> u64 {
        self.tags.len() as u64
    }

    fn log(&mut self, records: Vec<LogRecord>) {
        self.replica.append(records, Box::new(|result| result.unwrap())).unwrap();
        wait(self.replica.apply(self.index, &[], None)).unwrap();
    }

    /// Writes `count` blocks at each address.
    fn write(&mut self, lbas: Vec<u64>, count: u64) {
        let tail = self.blocks() / LOG_SHARE;
        for between_purges in lbas.chunks((tail / count) as usize) {
            for batch in between_purges.chunks((32 / count) as usize) {
                let mut records = Vec::new();
                for lba in batch {
                    self.index += 1;
                    let new = &mut self.tags[*lba as usize..][..count as usize];
                    new.iter_mut().zip(0..).for_each(|(tag, at)| *tag = self.index * 32 + at);
                    records.push(write(self.index, *lba, new));
                }
                self.log(records);
            }
            wait(self.replica.checkpoint()).unwrap();
            let first = self.replica.first_of_tail(self.index, u64::MAX, tail);
            self.replica.purge(mark(first.max(2) - 1)).unwrap();
        }
    }

    fn overwrite(&mut self, count: u64) {
        let lbas = (0..count).map(|_| self.rng.below(self.tags.len() as u64)).collect();
        self.write(lbas, 1);
    }

    /// Verifies the volume with reads of 128 KiB, and returns the disk requests for each.
    fn scan(&self) -> f64 {
        let before = self.disks.reads();
        for (lba, expected) in (0..).step_by(32).zip(self.tags.chunks(32)) {
            assert_eq!(tags(&read(&self.replica, lba, 32).payload), expected, "lba {lba}");
        }
        (self.disks.reads() - before) as f64 / (self.blocks() / 32) as f64
    }

    /// Scans twice, defragments, and returns the blocks that moved.
    fn defragment(&self) -> u64 {
        while self.pool.write_batch().unwrap() {}
        let before = self.pool.fragmentation().moved_bytes;
        (0..2).for_each(|_| _ = self.scan());
        assert!((0..100_000).any(|_| !self.pool.defrag_step().unwrap()), "defragmentation does not end");
        (self.pool.fragmentation().moved_bytes - before) / 4096
    }

    /// Rewrites the first quarter three times with 128 KiB, and returns the extents of each write.
    fn extents_of_large_writes(&mut self) -> f64 {
        let lbas: Vec<u64> = (0..self.blocks() / 4).step_by(32).collect();
        let mut extents = 0;
        for _ in 0..3 {
            self.write(lbas.clone(), 32);
            let before = self.disks.reads();
            lbas.iter().for_each(|lba| drop(read(&self.replica, *lba, 32)));
            extents += self.disks.reads() - before;
        }
        extents as f64 / (3 * lbas.len()) as f64
    }

    fn assert_consistent(&self) {
        while self.pool.write_batch().unwrap() {}
        assert_eq!(self.pool.check(true).unwrap(), Vec::<String>::new());
    }
}

#[test]
fn large_writes_to_an_aged_pool_are_contiguous() {
    let extents = Volume::aged(16_384, 70).extents_of_large_writes();
    assert!(extents < 1.5, "{extents}");
}

#[test]
fn a_scanned_volume_is_defragmented_once() {
    // In the fullest pool, the log's blocks keep a third of the chunks from being emptied.
    for (percent_full, limit) in [(30, 8.0), (70, 8.0), (78, 14.0)] {
        let mut volume = Volume::aged(16_384, percent_full);
        let before = volume.scan();
        let moved = volume.defragment();
        let after = volume.scan();
        println!("{percent_full}% full: {before:.1} requests, then {after:.1}; {moved} blocks moved");
        assert!(before > 20.0 && after <= limit, "{percent_full}% full: {before} requests, then {after}");
        assert!(moved <= 2 * volume.blocks(), "{moved}");
        assert!(volume.defragment() <= volume.blocks() / 100 * u64::from(percent_full > 70));
        volume.assert_consistent();
        let extents = volume.extents_of_large_writes();
        assert!(extents < 2.5 || percent_full > 70, "{percent_full}% full: {extents}");
        volume.pool = Pool::open_on(volume.disks.copy().devices(), manual()).unwrap();
        volume.replica = volume.pool.replica(volume.replica.volume()).unwrap();
        wait(volume.replica.apply(volume.index, &[], None)).unwrap();
        volume.scan();
    }
}

#[test]
fn nothing_moves_without_repeated_sequential_reads() {
    let mut volume = Volume::aged(4096, 50);
    (0..4096).for_each(|_| drop(read(&volume.replica, volume.rng.below(1024) * 4, 4)));
    volume.scan();
    assert!(!volume.pool.defrag_step().unwrap());
    let fragmentation = volume.pool.fragmentation();
    assert_eq!((fragmentation.moved_bytes, fragmentation.backlog_bytes), (0, 0));
    assert!(fragmentation.scanned_extents > fragmentation.scanned_bytes / 4096 / 2 && fragmentation.free_space > 0.0);
}

#[test]
fn shared_blocks_stay_until_their_snapshot_is_deleted() {
    let mut volume = Volume::aged(4096, 50);
    for (op, moves) in [(LogOp::Snapshot(snapshot_id(1)), false), (LogOp::DropSnapshot(snapshot_id(1)), true)] {
        volume.index += 1;
        volume.log(vec![plain(volume.index, op)]);
        (0..4).for_each(|_| wait(volume.pool.checkpoint()).unwrap());
        assert_eq!(volume.defragment() > 0, moves);
        volume.assert_consistent();
    }
}

#[test]
fn a_pool_at_its_threshold_moves_nothing_and_takes_writes() {
    let volume = Volume::aged(8192, 84);
    assert_eq!(volume.defragment(), 0);
    assert!(volume.pool.takes_writes());
}

#[test]
fn a_damaged_block_stays_where_repair_finds_it() {
    let mut volume = Volume::aged(4096, 50);
    volume.write(vec![9], 1);
    let (_, disk, offset) = *volume.pool.logged_blocks(volume.replica.volume()).last().unwrap();
    volume.replica.purge(mark(volume.index)).unwrap();
    (0..2).for_each(|_| _ = volume.scan());
    volume.disks.damage(disk, offset, |bytes| bytes[0] ^= 1);
    while volume.pool.defrag_step().unwrap() {}
    assert!(volume.pool.fragmentation().moved_bytes / 4096 >= volume.blocks() - 1);
    assert!(matches!(wait(volume.replica.read(Lba(9), BlockCount(1))), Err(PoolError::Corrupt { .. })));
    assert!(wait(volume.replica.repair_block(Lba(9), block(volume.tags[9]).into())).unwrap());
    volume.scan();
    volume.assert_consistent();
}

/// A disk that can acknowledge writes without performing them.
#[derive(Debug)]
struct Lossy(Arc<dyn Device>, AtomicBool);

impl Device for Lossy {
    fn name(&self) -> String {
        self.0.name()
    }

    fn len(&self) -> u64 {
        self.0.len()
    }

    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        self.0.read_at(offset, buf)
    }

    fn write_many(&self, writes: &[(u64, &[u8])]) -> io::Result<()> {
        if self.1.load(Ordering::Relaxed) { Ok(()) } else { self.0.write_many(writes) }
    }

    fn flush(&self) -> io::Result<()> {
        self.0.flush()
    }
}

#[test]
fn a_disk_that_drops_the_copies_loses_nothing() {
    let disks = disks(4096, 50);
    let lossy = Arc::new(Lossy(disks.devices().remove(0), AtomicBool::new(false)));
    let volume = Volume::aged_in(Pool::open_on(vec![lossy.clone()], manual()).unwrap(), disks, 4096);
    lossy.1.store(true, Ordering::Relaxed);
    assert_eq!(volume.defragment(), 0);
    lossy.1.store(false, Ordering::Relaxed);
    assert!(volume.defragment() > 0);
    volume.scan();
    volume.assert_consistent();
}

#[test]
fn the_thread_defragments_beside_reads_and_writes() {
    let disks = disks(8192, 70);
    let pool = Pool::open_on(disks.devices(), OpenOptions { cache: 1 << 20, ..OpenOptions::default() }).unwrap();
    let mut volume = Volume::aged_in(pool, disks, 8192);
    let deadline = Instant::now() + Duration::from_secs(300);
    while volume.pool.fragmentation().moved_bytes < 8 * MIB {
        assert!(Instant::now() < deadline, "{:?}", volume.pool.fragmentation());
        volume.scan();
        volume.overwrite(64);
    }
    volume.scan();
    volume.pool.clone().close().unwrap();
    let report = inspect_on(volume.disks.devices(), true).unwrap();
    assert!(report.problems.is_empty(), "{report}");
}
