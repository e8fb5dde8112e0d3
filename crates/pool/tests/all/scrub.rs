//! The scrub finds exactly the damaged blocks, has them repaired, and resumes after a restart.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ballast_api::{BlockCount, Lba, SnapshotId, VolumeId};
use ballast_pool::sim::SimDisks;
use ballast_pool::*;
use bytes::Bytes;

use crate::support::workload::options;
use crate::support::*;

const JOURNAL: u64 = MIB + 8 * MIB;
const EXTENTS: u64 = JOURNAL + (512 << 10);

fn pool(blocks: u64) -> (SimDisks, Pool) {
    let disks = SimDisks::new(&[EXTENTS + blocks * 4096]);
    let config = small_config("scrub");
    Pool::create_on(&disks.devices(), &config).unwrap();
    let pool = Pool::open_on(disks.devices(), options()).unwrap();
    (disks, pool)
}

fn create(pool: &Pool, n: u8) -> Replica {
    ready(pool.create_replica(volume(n), ReplicaConfig { blocks: BlockCount(100_000), user: Bytes::new() })).unwrap()
}

/// Writes and applies, with a manual pool.
fn put(pool: &Pool, replica: &Replica, lba: u64, tags: &[u64]) {
    let index = replica.log_state().last.map_or(1, |last| last.index + 1);
    replica.append(vec![write(index, lba, tags)], Box::new(|result| result.unwrap())).unwrap();
    while pool.write_batch().unwrap() {}
    ready(replica.apply(index, &[], None)).unwrap();
}

/// The offset of the `nth` block written. A new pool allocates blocks in order.
fn address(nth: u64) -> u64 {
    EXTENTS + nth * 4096
}

/// Runs a whole scrub, and repairs each damaged block with the contents that `good_copy` returns.
fn scrub(pool: &Pool, mut good_copy: impl FnMut(&Damage) -> Option<Vec<u8>>) -> ScrubResult {
    let mut damages = pool.damages();
    assert!(pool.start_scrub().unwrap());
    while pool.scrub_step().unwrap() {
        while let Ok(damage) = damages.try_recv() {
            if let Some(bytes) = good_copy(&damage) {
                assert!(ready(pool.replica(damage.volume).unwrap().mend(damage.lba, bytes.into())).unwrap());
            }
        }
    }
    pool.scrub_status().last.unwrap()
}

fn nothing_to_repair(damage: &Damage) -> Option<Vec<u8>> {
    panic!("{damage:?}")
}

/// Corrupts a block as disks do: a bit flip, a foreign sector, zeroes, or another block's contents.
fn corrupt(disks: &SimDisks, rng: &mut Rng, nth: u64) {
    let (kind, at, other) = (rng.below(4), rng.below(4096), 1_000_000 + rng.below(1000));
    disks.damage(0, address(nth), |page| match kind {
        0 => page[at as usize] ^= 1 << (at % 8),
        1 => page[at as usize / 512 * 512..][..512].copy_from_slice(&block(other)[..512]),
        2 => page.fill(0),
        _ => page.copy_from_slice(&block(other)),
    });
}

#[test]
fn ten_thousand_damaged_blocks_are_found_and_none_is_returned() {
    const BLOCKS: u64 = 3072;
    let (disks, pool) = pool(BLOCKS + 100);
    let replicas = [1, 2, 3].map(|n| create(&pool, n));
    // By the order of writing: volume, address, tag.
    let mut written: Vec<(VolumeId, u64, u64)> = Vec::new();
    let mut rng = Rng::new(1);
    while (written.len() as u64) < BLOCKS {
        let replica = &replicas[rng.below(3) as usize];
        // Sparse in some places, dense in others, each block once.
        let lba = written.len() as u64 * (1 + written.len() as u64 / 1024 * 7);
        let tags: Vec<u64> = (1..=4).map(|tag| written.len() as u64 + tag).collect();
        put(&pool, replica, lba, &tags);
        written.extend(tags.iter().zip(lba..).map(|(tag, lba)| (replica.volume(), lba, *tag)));
    }
    let clean = scrub(&pool, nothing_to_repair);
    assert_eq!((clean.checked, clean.damaged), (BLOCKS, 0));
    for round in 0..10 {
        let mut damaged = BTreeMap::new();
        while damaged.len() < 1000 {
            let nth = rng.below(BLOCKS);
            let (volume, lba, tag) = written[nth as usize];
            if damaged.insert((volume, lba), (nth, tag)).is_none() {
                corrupt(&disks, &mut rng, nth);
            }
        }
        for (volume, lba) in damaged.keys() {
            let read = ready(pool.replica(*volume).unwrap().read(Lba(*lba), BlockCount(1)));
            assert!(matches!(read, Err(PoolError::Corrupt { .. })), "round {round}: {volume} {lba} was returned");
        }
        let result = scrub(&pool, |damage| {
            let (nth, tag) =
                damaged.remove(&(damage.volume, damage.lba.0)).expect("only damaged blocks are reported, once each");
            assert_eq!((damage.device.as_str(), damage.block * 4096), ("sim0", address(nth)));
            Some(block(tag))
        });
        assert_eq!(damaged.len(), 0, "round {round}: not found");
        assert_eq!((result.checked, result.damaged, result.repaired, result.unrepaired), (BLOCKS, 1000, 1000, 0));
        for (volume, lba, tag) in &written {
            let data = ready(pool.replica(*volume).unwrap().read(Lba(*lba), BlockCount(1))).unwrap();
            assert!(data.payload == block(*tag), "round {round}: {volume} {lba}");
        }
    }
    assert_eq!(pool.stats().mended_blocks, 10_000);
    assert_eq!(pool.check(true).unwrap(), Vec::<String>::new());
}

#[test]
fn unrepaired_damage_is_found_again_by_the_next_scrub() {
    let (disks, pool) = pool(200);
    let store = create(&pool, 1);
    (0..10).for_each(|nth| put(&pool, &store, nth * 1000, &[nth + 1]));
    for nth in [2, 5, 7] {
        disks.damage(0, address(nth), |page| page[77] ^= 1);
    }
    // No repairer is subscribed.
    assert!(pool.start_scrub().unwrap());
    while pool.scrub_step().unwrap() {}
    let last = pool.scrub_status().last.unwrap();
    assert_eq!((last.checked, last.damaged, last.repaired, last.unrepaired), (10, 3, 0, 3));
    // One block is repaired, one is overwritten, and one has no good copy.
    let last = scrub(&pool, |damage| match damage.lba.0 {
        2000 => Some(block(3)),
        5000 => {
            put(&pool, &store, 5000, &[99]);
            // Remove it from the log too.
            ready(store.checkpoint()).unwrap();
            store.purge(store.log_state().last.unwrap()).unwrap();
            None
        }
        7000 => None,
        other => panic!("{other}"),
    });
    assert_eq!((last.checked, last.damaged, last.repaired, last.unrepaired), (10, 3, 2, 1));
    let last = scrub(&pool, |damage| {
        assert_eq!((damage.volume, damage.lba.0), (volume(1), 7000));
        Some(block(8))
    });
    assert_eq!((last.damaged, last.unrepaired), (1, 0));
    assert_eq!(scrub(&pool, nothing_to_repair).checked, 10);
}

#[test]
fn damage_in_snapshots_and_logs_is_found_and_repaired() {
    let (disks, pool) = pool(200);
    let store = create(&pool, 1);
    put(&pool, &store, 7, &[1]);
    let snapshot = SnapshotId::from_bytes([3; 16]);
    store.append(vec![plain(2, LogOp::Snapshot(snapshot))], Box::new(|result| result.unwrap())).unwrap();
    while pool.write_batch().unwrap() {}
    ready(store.apply(2, &[], None)).unwrap();
    put(&pool, &store, 7, &[2]);
    put(&pool, &store, 7, &[3]);
    (0..3).for_each(|nth| disks.damage(0, address(nth), |page| page[77] ^= 1));
    let mut found = Vec::new();
    let last = scrub(&pool, |damage| {
        let tag = (1..=3).find(|tag| crc32fast::hash(&block(*tag)) == damage.crc).unwrap();
        found.push(tag);
        Some(block(tag))
    });
    found.sort_unstable();
    assert_eq!((found, last.checked, last.damaged, last.unrepaired), (vec![1, 2, 3], 3, 3, 0));
    let view = ready(store.open_snapshot(snapshot)).unwrap();
    assert_eq!(ready(view.read(Lba(7), BlockCount(1))).unwrap().payload, block(1));
    assert_eq!(ready(store.read_log(3..4, 1 << 20)).unwrap().len(), 1);
    assert_eq!(ready(store.read(Lba(7), BlockCount(1))).unwrap().payload, block(3));
    assert_eq!(pool.check(true).unwrap(), Vec::<String>::new());
    // Each version can be served to another replica.
    for tag in 1..=3 {
        let copy = ready(store.copy_of(Lba(7), crc32fast::hash(&block(tag)))).unwrap();
        assert_eq!(copy.unwrap(), block(tag));
    }
    assert!(ready(store.copy_of(Lba(7), 1)).unwrap().is_none() && ready(store.copy_of(Lba(8), 0)).unwrap().is_none());
}

#[test]
fn ten_thousand_bit_flips_on_mirror_legs_are_found_and_repaired() {
    let disks = SimDisks::new(&[EXTENTS + 200 * 4096; 2]);
    let config = PoolConfig { sides: 2, ..small_config("scrub") };
    Pool::create_on(&disks.devices(), &config).unwrap();
    let pool = Pool::open_on(disks.devices(), OpenOptions { tail_memory: 0, ..options() }).unwrap();
    let store = create(&pool, 1);
    const BLOCKS: u64 = 100;
    (0..BLOCKS).for_each(|nth| put(&pool, &store, nth, &[nth + 1]));
    let mut rng = Rng::new(5);
    for round in 0..100 {
        for nth in 0..BLOCKS {
            disks.damage(rng.below(2) as usize, address(nth), |page| {
                page[rng.below(4096) as usize] ^= 1 << rng.below(8)
            });
        }
        let last = scrub(&pool, nothing_to_repair);
        assert_eq!((last.checked, last.damaged, last.repaired), (BLOCKS, BLOCKS, BLOCKS), "round {round}");
    }
    assert_eq!(pool.check(true).unwrap(), Vec::<String>::new(), "every leg is good");
}

#[test]
fn a_scrub_resumes_after_a_restart_and_its_result_persists() {
    let (disks, pool) = pool(200);
    let store = create(&pool, 1);
    // Each in a leaf of its own.
    (0..20).for_each(|nth| put(&pool, &store, nth * 1000, &[nth + 1]));
    let idle = pool.scrub_status();
    assert_eq!((idle.state, idle.last, idle.total_bytes), (ScrubState::Idle, None, 0));
    assert!(!pool.pause_scrub().unwrap() && !pool.resume_scrub().unwrap() && !pool.cancel_scrub().unwrap());
    assert!(pool.start_scrub().unwrap());
    assert!(!pool.start_scrub().unwrap(), "one at a time");
    (0..8).for_each(|_| assert!(pool.scrub_step().unwrap()));
    drop(store);
    pool.close().unwrap();

    let pool = Pool::open_on(disks.devices(), options()).unwrap();
    let status = pool.scrub_status();
    assert_eq!((status.state, status.checked), (ScrubState::Running, 8));
    assert_eq!((status.done_bytes, status.total_bytes), (8 * 4096, 20 * 4096));
    assert!(pool.pause_scrub().unwrap());
    assert!(!pool.scrub_step().unwrap());
    // The pause survives a crash.
    drop(pool);
    let pool = Pool::open_on(disks.devices(), options()).unwrap();
    assert_eq!(pool.scrub_status().state, ScrubState::Paused);
    assert!(pool.resume_scrub().unwrap());
    // A replica that is created during a scrub is left to the next one.
    put(&pool, &create(&pool, 2), 0, &[1]);
    let mut steps = 0;
    while pool.scrub_step().unwrap() {
        steps += 1;
    }
    assert_eq!(steps, 13, "12 leaves and the end");
    pool.close().unwrap();
    let pool = Pool::open_on(disks.devices(), options()).unwrap();
    let status = pool.scrub_status();
    let last = status.last.unwrap();
    assert_eq!((status.state, last.checked, last.damaged), (ScrubState::Idle, 20, 0));
    assert!(last.started <= last.finished);
    // A cancelled scrub leaves no result.
    assert!(pool.start_scrub().unwrap() && pool.scrub_step().unwrap() && pool.cancel_scrub().unwrap());
    assert!(!pool.scrub_step().unwrap());
    assert_eq!(pool.scrub_status().last, Some(last));
    assert_eq!(scrub(&pool, nothing_to_repair).checked, 21);
}

/// Polls until a condition holds.
fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    let begun = Instant::now();
    while !condition() {
        assert!(begun.elapsed() < Duration::from_secs(120), "timed out waiting for {what}");
        std::thread::sleep(Duration::from_millis(10));
    }
}

#[test]
fn blocks_that_are_overwritten_during_a_scrub_are_not_reported() {
    let dir = tempfile::tempdir().unwrap();
    let paths = create_file_pool(dir.path(), &[64 * MIB]);
    // Every block is soon freed and reused, while the scrub takes two seconds for the only leaf.
    let options = OpenOptions { checkpoint_records: 50, scrub_rate: MIB, ..OpenOptions::default() };
    let pool = Pool::open(&paths, options).unwrap();
    let store = replica(&pool, 1, 20_000);
    let mut damages = pool.damages();
    let (mut index, mut scrubs) = (0, 0);
    while scrubs < 3 || index * 8 * 4096 < 128 * MIB {
        scrubs += u32::from(pool.start_scrub().unwrap());
        for _ in 0..20 {
            index += 1;
            append(&store, vec![write(index, index * 37 % 64 * 8, &[index; 8])]).unwrap();
            wait(store.apply(index, &[], None)).unwrap();
        }
        // Holding the borrow would block the checkpointer.
        let covered = *store.checkpointed().borrow();
        if let Some(covered) = covered {
            store.purge(covered).unwrap();
        }
        assert!(damages.try_recv().is_err(), "nothing is damaged");
    }
    wait_until("the last scrub", || pool.scrub_status().state == ScrubState::Idle);
    let last = pool.scrub_status().last.unwrap();
    assert!(last.checked > 0 && last.damaged == 0, "{last:?}");
    pool.close().unwrap();
    assert!(wait(damages.recv()).is_none(), "closing the pool ends the stream");
}

#[test]
fn the_scrub_thread_repairs_keeps_to_its_rate_and_starts_on_schedule() {
    let dir = tempfile::tempdir().unwrap();
    let paths = create_file_pool(dir.path(), &[64 * MIB]);
    let pool = Pool::open(&paths, OpenOptions { scrub_rate: 4 << 20, ..OpenOptions::default() }).unwrap();
    let store = replica(&pool, 1, 10_000);
    for index in 1..=8 {
        append(&store, vec![write(index, index * 256, &[index; 256])]).unwrap();
    }
    wait(store.apply(8, &[], None)).unwrap();
    // Corrupt the file directly, near its end, where nothing else is stored.
    let data = std::fs::read(&paths[0]).unwrap();
    let at = data.as_chunks::<4096>().0.iter().rposition(|page| page[..] == block(8)).unwrap() as u64 * 4096;
    let file = std::fs::OpenOptions::new().write(true).open(&paths[0]).unwrap();
    std::os::unix::fs::FileExt::write_all_at(&file, &[1; 512], at + 512).unwrap();
    file.sync_all().unwrap();
    let mut damages = pool.damages();
    let repairer = std::thread::spawn({
        let store = store.clone();
        move || {
            let mut repaired = 0;
            while let Some(damage) = wait(damages.recv()) {
                assert!(wait(store.mend(damage.lba, block(damage.lba.0 / 256).into())).unwrap());
                repaired += 1;
                if repaired == 1 {
                    break;
                }
            }
            repaired
        }
    });
    let begun = Instant::now();
    assert!(pool.start_scrub().unwrap());
    wait_until("the end of the scrub", || pool.scrub_status().last.is_some());
    // 8 MiB at 4 MiB/s, less the first and the last piece.
    assert!(begun.elapsed() > Duration::from_millis(1800), "{:?}", begun.elapsed());
    let last = pool.scrub_status().last.unwrap();
    assert_eq!((last.checked, last.damaged, last.unrepaired), (2048, 1, 0));
    assert_eq!(repairer.join().unwrap(), 1);
    // This rate would take days. A new rate takes effect immediately.
    pool.set_scrub_rate(100);
    assert!(pool.start_scrub().unwrap());
    wait_until("the first piece", || pool.scrub_status().state == ScrubState::Running);
    pool.set_scrub_rate(0);
    wait_until("the end of the second scrub", || pool.scrub_status().state == ScrubState::Idle);
    drop(store);
    pool.close().unwrap();

    let before = last.finished;
    let every = Duration::from_secs(1);
    let pool = Pool::open(&paths, OpenOptions { scrub_rate: 0, scrub_every: every, ..OpenOptions::default() }).unwrap();
    wait_until("a scheduled scrub", || pool.scrub_status().last.is_some_and(|last| last.started > before + every));
    pool.close().unwrap();
}
