//! Devices that hang, and devices that cannot read some blocks.

#![allow(clippy::unwrap_used)]

mod support;

use std::sync::{Mutex, MutexGuard, PoisonError, mpsc};
use std::time::{Duration, Instant};

use ballast_api::{BlockCount, Lba};
use ballast_pool::sim::{SimDisks, SimFault};
use ballast_pool::*;
use bytes::Bytes;
use support::workload::options;
use support::*;

const JOURNAL: u64 = MIB + 8 * MIB;
const EXTENTS: u64 = JOURNAL + (512 << 10);
/// Long enough for a busy machine not to seem hung.
const LIMIT: Duration = Duration::from_secs(2);
const PATIENCE: Duration = Duration::from_secs(60);

/// Tests with threads and clocks, one after the other.
fn alone() -> MutexGuard<'static, ()> {
    static ALONE: Mutex<()> = Mutex::new(());
    ALONE.lock().unwrap_or_else(PoisonError::into_inner)
}

type Work = Box<dyn FnOnce() -> Result<(), PoolError> + Send>;

/// Opens the pool as soon as the calls that hung have come back and let go of the devices.
fn open_unlocked(disks: &SimDisks, options: OpenOptions) -> Pool {
    let begun = Instant::now();
    loop {
        match Pool::open_on(disks.devices(), options.clone()) {
            Err(PoolError::Locked { .. }) if begun.elapsed() < PATIENCE => {
                std::thread::sleep(Duration::from_millis(10));
            }
            opened => return opened.unwrap(),
        }
    }
}

#[test]
fn a_device_that_hangs_fences_the_pool_and_keeps_nobody_waiting() {
    let _alone = alone();
    // Who meets it first: the writer, the checkpoint, a reader.
    for first in 0..3 {
        let disks = make_on(&[64 * MIB]);
        let options = || OpenOptions { hung_after: LIMIT, ..OpenOptions::default() };
        let pool = Pool::open_on(disks.devices(), options()).unwrap();
        let one = replica(&pool, 1, 10_000);
        append(&one, vec![write(1, 70, &[1, 2, 3])]).unwrap();
        wait(one.apply(1, &[], None)).unwrap();
        disks.set_fault(SimFault::Hang);
        let begun = Instant::now();
        let config = ReplicaConfig { blocks: BlockCount(7), user: Bytes::new() };
        let (a, b, c, d, e) = (one.clone(), one.clone(), one.clone(), one.clone(), pool.clone());
        let mut works: Vec<(&str, Work)> = vec![
            ("append", Box::new(move || append(&a, vec![write(2, 71, &[9])]))),
            ("checkpoint", Box::new(move || wait(b.checkpoint()).map(drop))),
            ("read", Box::new(move || wait(c.read(Lba(70), BlockCount(3))).map(drop))),
            ("mend", Box::new(move || wait(d.mend(Lba(70), block(1).into())).map(drop))),
            ("create", Box::new(move || wait(e.create_replica(volume(2), config)).map(drop))),
        ];
        works.rotate_left(first);
        let (tx, rx) = mpsc::channel();
        let mut count = 0;
        for (name, work) in works {
            let tx = tx.clone();
            std::thread::spawn(move || tx.send((name, work())));
            std::thread::sleep(Duration::from_millis(20));
            count += 1;
        }
        for _ in 0..count {
            let (name, result) = rx.recv_timeout(PATIENCE).expect("somebody waits for ever");
            let error = result.unwrap_err();
            assert!(matches!(error, PoolError::Fenced { .. }), "{name}: {error}");
            assert!(error.to_string().contains("sim0: an operation has not completed in 2s"), "{name}: {error}");
        }
        assert!(begun.elapsed() >= LIMIT);
        assert!(pool.stats().devices[0].fenced.is_some());
        let (tx, rx) = mpsc::channel();
        std::thread::spawn(move || tx.send(pool.close()));
        assert!(matches!(rx.recv_timeout(PATIENCE).expect("closing hangs"), Err(PoolError::Fenced { .. })));
        drop(one);
        // What hangs may still be written: until it has come back nobody else gets the device.
        assert!(!disks.devices()[0].lock().unwrap());
        disks.set_fault(SimFault::None);
        let pool = open_unlocked(&disks, options());
        assert_eq!(pool.check(true).unwrap(), Vec::<String>::new());
        if let Ok(one) = pool.replica(volume(1)) {
            wait(one.apply(1, &[], None)).unwrap();
            assert_eq!(read(&one, 70, 1).payload, block(1), "an answered write");
        }
        pool.close().unwrap();
    }
}

#[test]
fn a_side_of_a_mirror_that_hangs_is_left_out_and_nobody_notices_more_than_a_pause() {
    let _alone = alone();
    // Who meets it first: a write, a read, a checkpoint.
    for first in 0..3 {
        let disks = SimDisks::new(&[64 * MIB; 2]);
        Pool::create_on(&disks.devices(), &PoolConfig { sides: 2, ..small_config("devices") }).unwrap();
        let options = || OpenOptions { hung_after: LIMIT, ..OpenOptions::default() };
        let pool = Pool::open_on(disks.devices(), options()).unwrap();
        let one = replica(&pool, 1, 10_000);
        append(&one, vec![write(1, 70, &[1, 2, 3])]).unwrap();
        wait(one.apply(1, &[], None)).unwrap();
        // The one that is read from here.
        disks.set_fault_of(1, SimFault::Hang);
        let mut works: Vec<Box<dyn Fn()>> = vec![
            Box::new(|| append(&one, vec![write(one.log_state().last.unwrap().index + 1, 71, &[9])]).unwrap()),
            Box::new(|| assert_eq!(read(&one, 70, 1).payload, block(1))),
            Box::new(|| assert!(wait(one.checkpoint()).is_ok())),
        ];
        works.rotate_left(first);
        works.iter().for_each(|work| work());
        drop(works);
        let device = &pool.stats().devices[0];
        assert!(device.fenced.is_none() && device.sides[0].state == SideState::Online, "{device:?}");
        let state = &device.sides[1].state;
        assert!(matches!(state, SideState::Out { reason } if reason.contains("has not responded for 2s")), "{state:?}");
        drop(one);
        pool.close().unwrap();
        // What hangs may still be written: until it has come back nobody else gets the device.
        assert!(!disks.devices()[1].lock().unwrap());
        disks.set_fault_of(1, SimFault::None);
        let begun = Instant::now();
        let pool = open_unlocked(&disks, options());
        while pool.stats().devices[0].sides.iter().any(|side| side.state != SideState::Online) {
            assert!(begun.elapsed() < PATIENCE, "it is not filled");
            std::thread::sleep(Duration::from_millis(10));
        }
        let one = pool.replica(volume(1)).unwrap();
        wait(one.apply(2, &[], None)).unwrap();
        assert_eq!(read(&one, 70, 2).payload, [block(1), block(9)].concat());
        drop(one);
        pool.close().unwrap();
    }
}

#[test]
fn a_stall_of_all_sides_costs_none_of_them() {
    let _alone = alone();
    let disks = SimDisks::new(&[64 * MIB; 2]);
    Pool::create_on(&disks.devices(), &PoolConfig { sides: 2, ..small_config("devices") }).unwrap();
    // The sides are compared to each other: on a busy machine that takes some room.
    let limit = 2 * LIMIT;
    let options = OpenOptions { hung_after: limit, ..OpenOptions::default() };
    let pool = Pool::open_on(disks.devices(), options).unwrap();
    let one = replica(&pool, 1, 10_000);
    append(&one, vec![write(1, 70, &[1])]).unwrap();
    wait(one.apply(1, &[], None)).unwrap();
    disks.set_fault(SimFault::Hang);
    std::thread::scope(|scope| {
        let write = scope.spawn(|| append(&one, vec![write(2, 71, &[2])]));
        let read = scope.spawn(|| read(&one, 70, 1).payload);
        std::thread::sleep(limit * 7 / 4);
        disks.set_fault(SimFault::None);
        write.join().unwrap().unwrap();
        assert_eq!(read.join().unwrap(), block(1));
    });
    let device = &pool.stats().devices[0];
    assert!(device.fenced.is_none() && device.sides.iter().all(|side| side.state == SideState::Online), "{device:?}");
    drop(one);
    pool.close().unwrap();
}

#[test]
fn closing_does_not_wait_for_a_device_that_hangs() {
    let _alone = alone();
    for close in [true, false] {
        let disks = make_on(&[64 * MIB]);
        let options = OpenOptions { hung_after: LIMIT, ..OpenOptions::default() };
        let pool = Pool::open_on(disks.devices(), options).unwrap();
        let one = replica(&pool, 1, 10_000);
        append(&one, vec![write(1, 70, &[1, 2, 3])]).unwrap();
        disks.set_fault(SimFault::Hang);
        let (tx, appended) = mpsc::channel();
        one.append(vec![write(2, 70, &[4])], Box::new(move |result| tx.send(result).unwrap())).unwrap();
        drop(one);
        let (tx, closed) = mpsc::channel();
        std::thread::spawn(move || tx.send(if close { pool.close().is_err() } else { true }));
        assert!(closed.recv_timeout(PATIENCE).expect("closing hangs"));
        assert!(appended.recv_timeout(PATIENCE).expect("somebody waits for ever").is_err());
        disks.set_fault(SimFault::None);
    }
}

/// How often the threads of this name have gone to sleep so far.
fn sleeps(name: &str) -> u64 {
    let threads = std::fs::read_dir("/proc/self/task").unwrap();
    let of = |thread: std::fs::DirEntry| {
        let status = std::fs::read_to_string(thread.path().join("status")).ok()?;
        let field = |name: &str| status.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
        (field("Name:")? == name).then(|| field("voluntary_ctxt_switches:")?.parse::<u64>().ok())?
    };
    threads.flatten().filter_map(of).sum()
}

#[test]
fn the_scrub_sleeps_while_nothing_happens_and_no_busy_device_seems_to_hang() {
    let _alone = alone();
    let disks = make_on(&[64 * MIB]);
    let options = OpenOptions { hung_after: LIMIT, ..OpenOptions::default() };
    let pool = Pool::open_on(disks.devices(), options).unwrap();
    let one = replica(&pool, 1, 10_000);
    let begun = Instant::now();
    let mut index = 0;
    while begun.elapsed() < LIMIT * 3 / 2 {
        index += 1;
        append(&one, vec![write(index, index % 100, &[index])]).unwrap();
        wait(one.apply(index, &[], None)).unwrap();
        // A borrowed mark holds up the checkpointer.
        let covered = *one.checkpointed().borrow();
        if let Some(covered) = covered {
            one.purge(covered).unwrap();
        }
    }
    pool.check_open().unwrap();
    wait(pool.checkpoint()).unwrap();
    let begun = Instant::now();
    // It looks a last time or two.
    while {
        let before = sleeps("pool-scrub");
        assert!(before > 0, "there is a scrub thread");
        std::thread::sleep(LIMIT / 2);
        sleeps("pool-scrub") > before
    } {
        assert!(begun.elapsed() < PATIENCE, "the scrub thread never sleeps");
    }
    disks.set_fault(SimFault::Hang);
    assert!(matches!(append(&one, vec![nothing(index + 1)]), Err(PoolError::Fenced { .. })));
    disks.set_fault(SimFault::None);
}

#[test]
fn a_block_that_cannot_be_read_is_damage_and_no_reason_to_fence() {
    let disks = make_on(&[EXTENTS + 200 * 4096]);
    let pool = Pool::open_on(disks.devices(), OpenOptions { tail_memory: 0, ..options() }).unwrap();
    let one = create(&pool, 1);
    put(&pool, &one, 70, &[1, 2, 3]);
    put(&pool, &one, 90, &[4]);
    disks.make_unreadable(0, EXTENTS + 4096);
    let get = |lba, count| ready(one.read(Lba(lba), BlockCount(count))).map(|data| data.payload);
    assert_eq!(get(70, 1).unwrap(), block(1));
    assert!(matches!(get(70, 3), Err(PoolError::Corrupt { lba: 71, .. })));
    assert!(matches!(ready(one.read_log(1..2, 1 << 20)), Err(PoolError::Corrupt { lba: 71, .. })));
    // The scrub finds it, and writing heals it, as with disks.
    let mut damages = pool.damages();
    assert!(pool.start_scrub().unwrap() && pool.scrub_step().unwrap());
    let damage = damages.try_recv().unwrap();
    assert_eq!((damage.volume, damage.lba, damage.block), (volume(1), Lba(71), EXTENTS / 4096 + 1));
    assert!(ready(one.mend(damage.lba, block(2).into())).unwrap());
    drop(damage);
    while pool.scrub_step().unwrap() {}
    let last = pool.scrub_status().last.unwrap();
    assert_eq!((last.checked, last.damaged, last.repaired), (4, 1, 1));
    assert_eq!(get(70, 3).unwrap(), [block(1), block(2), block(3)].concat());
    let device = &pool.stats().devices[0];
    assert!(device.fenced.is_none() && device.bad_blocks >= 3, "{device:?}");
    put(&pool, &one, 5, &[6]);
}
