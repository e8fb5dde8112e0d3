//! Only free space is discarded, whenever the power fails.

use std::os::unix::fs::{FileExt, MetadataExt};
use std::time::{Duration, Instant};

use ballast_pool::sim::SimDisks;
use ballast_pool::*;
use ballast_test_support::seed_share;

use crate::support::workload::{Workload, options};
use crate::support::*;

/// Runs a random workload with discards, and crashes it at its writes. Odd seeds use sparse files,
/// and half of all seeds use mirrors.
fn run(seed: u64) -> (u64, u64) {
    let mut rng = Rng::new(seed ^ 0xd15c);
    let sparse = |disks: &SimDisks| {
        if seed % 2 == 1 {
            disks.set_host_limit(1 << 40);
        }
    };
    // A few pieces of 1 MiB, and a remainder.
    let sides = 1 + seed as u8 / 2 % 2;
    let size = MIB + 8 * MIB + (512 << 10) + (3 + seed % 3) * MIB + 77 * 4096;
    let disks = SimDisks::new(&vec![size; sides.into()]);
    sparse(&disks);
    let config = PoolConfig { sides, ..small_config("discard") };
    Pool::create_on(&disks.devices(), &config).unwrap();
    let mut work = Workload::new(disks.clone(), Pool::open_on(disks.devices(), options()).unwrap(), seed);
    let mut discarded = 0;
    let mut steps = |work: &mut Workload, count: u64| {
        for _ in 0..count {
            work.step();
            let empty = rng.percent(2);
            if empty {
                work.delete_everything();
            }
            // A piece is discarded only if the previous pass also found it free.
            let passes = if empty { 2 } else { u64::from(rng.percent(20)) };
            discarded += (0..passes).map(|_| work.pool.as_ref().unwrap().discard().unwrap()).sum::<u64>();
        }
    };
    steps(&mut work, 400);
    disks.record();
    steps(&mut work, 120);
    work.pool = None;
    let (mut points, mut crash_rng) = (0, Rng::new(seed));
    disks.crashes(
        |point| point > 0 && disks.is_write(point - 1) && point % 3 == 0,
        |n| crash_rng.below(n),
        |point, after| {
            points += 1;
            sparse(&after);
            let pool = Pool::open_on(after.devices(), options()).unwrap();
            if let Err(what) = work.verify(&pool, point) {
                panic!("seed {seed}, crash point {point}: {what}");
            }
            // Two passes discard all free space. It is then reused until the pool is full.
            pool.discard().unwrap();
            pool.discard().unwrap();
            let volume = create_replica(&pool);
            for index in 1..=20 {
                let tags = [index; 64];
                match volume.append(vec![write(index, index * 64, &tags)], Box::new(|result| result.unwrap())) {
                    Ok(()) => {}
                    Err(PoolError::NoSpace { .. }) => break,
                    Err(other) => panic!("seed {seed}, crash point {point}: {other}"),
                }
                ready(volume.apply(index, &[], None)).unwrap();
            }
            let problems = pool.check(true).unwrap();
            assert!(problems.is_empty(), "seed {seed}, crash point {point}: {problems:?}");
        },
    );
    (points, discarded)
}

fn create_replica(pool: &Pool) -> Replica {
    let config = ReplicaConfig { blocks: ballast_api::BlockCount(1 << 20), user: bytes::Bytes::new() };
    ready(pool.create_replica(volume(9), config)).unwrap()
}

#[test]
fn blocks_that_recovery_needs_are_never_discarded() {
    let (mut points, mut discarded) = (0, [0; 4]);
    for seed in 0..seed_share(8).max(4) {
        let (more, bytes) = run(seed);
        points += more;
        discarded[seed as usize % 4] += bytes;
    }
    println!("{points} crash points, {discarded:?} bytes discarded");
    assert!(points > 200 && discarded.iter().all(|bytes| *bytes > 0), "{points}, {discarded:?}");
}

#[test]
fn a_sparse_file_shrinks_when_its_volumes_are_deleted() {
    let dir = tempfile::tempdir().unwrap();
    let paths = create_file_pool(dir.path(), &[1 << 30]);
    let on_disk = || std::fs::metadata(&paths[0]).unwrap().blocks() * 512;
    let options = OpenOptions { discard_after: Some(Duration::from_millis(300)), ..OpenOptions::default() };
    let pool = Pool::open(&paths, options.clone()).unwrap();
    let fill = |pool: &Pool, n: u8| {
        let replica = replica(pool, n, 1 << 20);
        let tags: Vec<u64> = (1..=256).collect();
        for index in 1..=256 {
            replica.append(vec![write(index, index * 256, &tags)], Box::new(|result| result.unwrap())).unwrap();
        }
        wait(replica.wait_durable(256)).unwrap();
        wait(replica.apply(256, &[], None)).unwrap();
        assert_eq!(read(&replica, 256 * 256, 256).payload.len(), 1 << 20);
    };
    fill(&pool, 1);
    assert!(on_disk() > 256 * MIB);
    wait(pool.delete_replica(volume(1))).unwrap();
    // The space that is preallocated for the next writes remains.
    let start = Instant::now();
    while on_disk() > 120 * MIB || pool.stats().discarded_bytes < 150 * MIB {
        assert!(start.elapsed() < Duration::from_secs(100), "{} MiB: {:?}", on_disk() >> 20, pool.stats());
        std::thread::sleep(Duration::from_millis(50));
    }
    let stats = pool.stats();
    assert!(stats.devices[0].prepared_bytes < 100 * MIB, "{stats:?}");
    assert_eq!((stats.allocated_bytes, stats.free_bytes), (0, stats.capacity_bytes));
    // The holes are known after a crash, and are preallocated before reuse. Holes that the crash
    // kept from being punched are punched then.
    drop(pool);
    let file = std::fs::File::options().write(true).open(&paths[0]).unwrap();
    let (written, mut filled) = (on_disk(), 0);
    for at in (100..250).map(|mib| mib * MIB) {
        if rustix::fs::seek(&file, rustix::fs::SeekFrom::Hole(at)).unwrap() == at {
            file.write_all_at(&vec![1; MIB as usize], at).unwrap();
            filled += MIB;
        }
    }
    assert!(filled > 50 * MIB && on_disk() > written + 50 * MIB, "{filled}");
    let pool = Pool::open(&paths, options).unwrap();
    let start = Instant::now();
    while on_disk() > written + filled / 2 {
        assert!(start.elapsed() < Duration::from_secs(100), "{} MiB: {:?}", on_disk() >> 20, pool.stats());
        std::thread::sleep(Duration::from_millis(50));
    }
    assert!(pool.stats().devices[0].prepared_bytes < 110 * MIB);
    fill(&pool, 2);
    assert!(on_disk() > 256 * MIB);
    assert_eq!(pool.check(true).unwrap(), Vec::<String>::new());
    pool.close().unwrap();
}
