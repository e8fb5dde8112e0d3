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
const TIMEOUT: Duration = Duration::from_secs(60);

/// Serializes the tests that depend on threads and clocks.
fn serialize() -> MutexGuard<'static, ()> {
    static SERIAL: Mutex<()> = Mutex::new(());
    SERIAL.lock().unwrap_or_else(PoisonError::into_inner)
}

type Work = Box<dyn FnOnce() -> Result<(), PoolError> + Send>;

/// Opens the pool as soon as the hung calls have returned and released the devices.
fn open_unlocked(disks: &SimDisks, options: OpenOptions) -> Pool {
    let begun = Instant::now();
    loop {
        match Pool::open_on(disks.devices(), options.clone()) {
            Err(PoolError::Locked { .. }) if begun.elapsed() < TIMEOUT => {
                std::thread::sleep(Duration::from_millis(10));
            }
            opened => return opened.unwrap(),
        }
    }
}

#[test]
fn a_hung_device_faults_the_pool_and_fails_every_waiter() {
    let _serial = serialize();
    // The first to block is the writer, the checkpoint or a reader.
    for first in 0..3 {
        let disks = create_sim_pool(&[64 * MIB]);
        let options = || OpenOptions { hung_after: LIMIT, ..OpenOptions::default() };
        let pool = Pool::open_on(disks.devices(), options()).unwrap();
        let store = replica(&pool, 1, 10_000);
        append(&store, vec![write(1, 70, &[1, 2, 3])]).unwrap();
        wait(store.apply(1, &[], None)).unwrap();
        disks.set_fault(SimFault::Hang);
        let begun = Instant::now();
        let config = ReplicaConfig { blocks: BlockCount(7), user: Bytes::new() };
        let (a, b, c, d, e) = (store.clone(), store.clone(), store.clone(), store.clone(), pool.clone());
        let mut operations: Vec<(&str, Work)> = vec![
            ("append", Box::new(move || append(&a, vec![write(2, 71, &[9])]))),
            ("checkpoint", Box::new(move || wait(b.checkpoint()).map(drop))),
            ("read", Box::new(move || wait(c.read(Lba(70), BlockCount(3))).map(drop))),
            ("repair", Box::new(move || wait(d.mend(Lba(70), block(1).into())).map(drop))),
            ("create", Box::new(move || wait(e.create_replica(volume(2), config)).map(drop))),
        ];
        operations.rotate_left(first);
        let (tx, rx) = mpsc::channel();
        let mut count = 0;
        for (name, work) in operations {
            let tx = tx.clone();
            std::thread::spawn(move || tx.send((name, work())));
            std::thread::sleep(Duration::from_millis(20));
            count += 1;
        }
        for _ in 0..count {
            let (name, result) = rx.recv_timeout(TIMEOUT).expect("an operation hangs");
            let error = result.unwrap_err();
            assert!(matches!(error, PoolError::Fenced { .. }), "{name}: {error}");
            assert!(error.to_string().contains("sim0: an operation has not completed in 2s"), "{name}: {error}");
        }
        assert!(begun.elapsed() >= LIMIT);
        assert!(pool.stats().devices[0].fenced.is_some());
        let (tx, rx) = mpsc::channel();
        std::thread::spawn(move || tx.send(pool.close()));
        assert!(matches!(rx.recv_timeout(TIMEOUT).expect("closing hangs"), Err(PoolError::Fenced { .. })));
        drop(store);
        // A hung write may still land, so the device stays locked until it returns.
        assert!(!disks.devices()[0].lock().unwrap());
        disks.set_fault(SimFault::None);
        let pool = open_unlocked(&disks, options());
        assert_eq!(pool.check(true).unwrap(), Vec::<String>::new());
        if let Ok(store) = pool.replica(volume(1)) {
            wait(store.apply(1, &[], None)).unwrap();
            assert_eq!(read(&store, 70, 1).payload, block(1), "an acknowledged write");
        }
        pool.close().unwrap();
    }
}

#[test]
fn a_hung_mirror_leg_is_taken_out_without_failing_any_operation() {
    let _serial = serialize();
    // The first to block is a write, a read or a checkpoint.
    for first in 0..3 {
        let disks = SimDisks::new(&[64 * MIB; 2]);
        Pool::create_on(&disks.devices(), &PoolConfig { sides: 2, ..small_config("devices") }).unwrap();
        let options = || OpenOptions { hung_after: LIMIT, ..OpenOptions::default() };
        let pool = Pool::open_on(disks.devices(), options()).unwrap();
        let store = replica(&pool, 1, 10_000);
        append(&store, vec![write(1, 70, &[1, 2, 3])]).unwrap();
        wait(store.apply(1, &[], None)).unwrap();
        // Leg 1 serves the reads at this offset.
        disks.set_fault_of(1, SimFault::Hang);
        let mut operations: Vec<Box<dyn Fn()>> = vec![
            Box::new(|| append(&store, vec![write(store.log_state().last.unwrap().index + 1, 71, &[9])]).unwrap()),
            Box::new(|| assert_eq!(read(&store, 70, 1).payload, block(1))),
            Box::new(|| assert!(wait(store.checkpoint()).is_ok())),
        ];
        operations.rotate_left(first);
        operations.iter().for_each(|work| work());
        drop(operations);
        let device = &pool.stats().devices[0];
        assert!(device.fenced.is_none() && device.sides[0].state == SideState::Online, "{device:?}");
        let state = &device.sides[1].state;
        assert!(matches!(state, SideState::Out { reason } if reason.contains("has not responded for 2s")), "{state:?}");
        drop(store);
        pool.close().unwrap();
        // A hung write may still land, so the device stays locked until it returns.
        assert!(!disks.devices()[1].lock().unwrap());
        disks.set_fault_of(1, SimFault::None);
        let begun = Instant::now();
        let pool = open_unlocked(&disks, options());
        while pool.stats().devices[0].sides.iter().any(|side| side.state != SideState::Online) {
            assert!(begun.elapsed() < TIMEOUT, "the resilver does not finish");
            std::thread::sleep(Duration::from_millis(10));
        }
        let store = pool.replica(volume(1)).unwrap();
        wait(store.apply(2, &[], None)).unwrap();
        assert_eq!(read(&store, 70, 2).payload, [block(1), block(9)].concat());
        drop(store);
        pool.close().unwrap();
    }
}

#[test]
fn a_stall_of_all_legs_takes_none_out() {
    let _serial = serialize();
    let disks = SimDisks::new(&[64 * MIB; 2]);
    Pool::create_on(&disks.devices(), &PoolConfig { sides: 2, ..small_config("devices") }).unwrap();
    // The legs are compared with each other, which needs a margin on a busy machine.
    let limit = 2 * LIMIT;
    let options = OpenOptions { hung_after: limit, ..OpenOptions::default() };
    let pool = Pool::open_on(disks.devices(), options).unwrap();
    let store = replica(&pool, 1, 10_000);
    append(&store, vec![write(1, 70, &[1])]).unwrap();
    wait(store.apply(1, &[], None)).unwrap();
    disks.set_fault(SimFault::Hang);
    std::thread::scope(|scope| {
        let write = scope.spawn(|| append(&store, vec![write(2, 71, &[2])]));
        let read = scope.spawn(|| read(&store, 70, 1).payload);
        std::thread::sleep(limit * 7 / 4);
        disks.set_fault(SimFault::None);
        write.join().unwrap().unwrap();
        assert_eq!(read.join().unwrap(), block(1));
    });
    let device = &pool.stats().devices[0];
    assert!(device.fenced.is_none() && device.sides.iter().all(|side| side.state == SideState::Online), "{device:?}");
    drop(store);
    pool.close().unwrap();
}

#[test]
fn closing_does_not_wait_for_a_device_that_hangs() {
    let _serial = serialize();
    for close in [true, false] {
        let disks = create_sim_pool(&[64 * MIB]);
        let options = OpenOptions { hung_after: LIMIT, ..OpenOptions::default() };
        let pool = Pool::open_on(disks.devices(), options).unwrap();
        let store = replica(&pool, 1, 10_000);
        append(&store, vec![write(1, 70, &[1, 2, 3])]).unwrap();
        disks.set_fault(SimFault::Hang);
        let (tx, appended) = mpsc::channel();
        store.append(vec![write(2, 70, &[4])], Box::new(move |result| tx.send(result).unwrap())).unwrap();
        drop(store);
        let (tx, closed) = mpsc::channel();
        std::thread::spawn(move || tx.send(if close { pool.close().is_err() } else { true }));
        assert!(closed.recv_timeout(TIMEOUT).expect("closing hangs"));
        assert!(appended.recv_timeout(TIMEOUT).expect("the append hangs").is_err());
        disks.set_fault(SimFault::None);
    }
}

/// The voluntary context switches of all threads with this name.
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
fn a_busy_device_is_not_reported_as_hung_and_an_idle_scrub_thread_sleeps() {
    let _serial = serialize();
    let disks = create_sim_pool(&[64 * MIB]);
    let options = OpenOptions { hung_after: LIMIT, ..OpenOptions::default() };
    let pool = Pool::open_on(disks.devices(), options).unwrap();
    let store = replica(&pool, 1, 10_000);
    let begun = Instant::now();
    let mut index = 0;
    while begun.elapsed() < LIMIT * 3 / 2 {
        index += 1;
        append(&store, vec![write(index, index % 100, &[index])]).unwrap();
        wait(store.apply(index, &[], None)).unwrap();
        // Holding the borrow would block the checkpointer.
        let covered = *store.checkpointed().borrow();
        if let Some(covered) = covered {
            store.purge(covered).unwrap();
        }
    }
    pool.check_open().unwrap();
    wait(pool.checkpoint()).unwrap();
    let begun = Instant::now();
    // The thread may still wake once or twice.
    while {
        let before = sleeps("pool-scrub");
        assert!(before > 0, "there is a scrub thread");
        std::thread::sleep(LIMIT / 2);
        sleeps("pool-scrub") > before
    } {
        assert!(begun.elapsed() < TIMEOUT, "the scrub thread never sleeps");
    }
    disks.set_fault(SimFault::Hang);
    assert!(matches!(append(&store, vec![nothing(index + 1)]), Err(PoolError::Fenced { .. })));
    disks.set_fault(SimFault::None);
}

#[test]
fn an_unreadable_block_is_damage_and_does_not_fault_the_pool() {
    let disks = create_sim_pool(&[EXTENTS + 200 * 4096]);
    let pool = Pool::open_on(disks.devices(), OpenOptions { tail_memory: 0, ..options() }).unwrap();
    let store = create(&pool, 1);
    put(&pool, &store, 70, &[1, 2, 3]);
    put(&pool, &store, 90, &[4]);
    disks.make_unreadable(0, EXTENTS + 4096);
    let get = |lba, count| ready(store.read(Lba(lba), BlockCount(count))).map(|data| data.payload);
    assert_eq!(get(70, 1).unwrap(), block(1));
    assert!(matches!(get(70, 3), Err(PoolError::Corrupt { lba: 71, .. })));
    assert!(matches!(ready(store.read_log(1..2, 1 << 20)), Err(PoolError::Corrupt { lba: 71, .. })));
    // The scrub finds the block, and rewriting makes it readable, as on real disks.
    let mut damages = pool.damages();
    assert!(pool.start_scrub().unwrap() && pool.scrub_step().unwrap());
    let damage = damages.try_recv().unwrap();
    assert_eq!((damage.volume, damage.lba, damage.block), (volume(1), Lba(71), EXTENTS / 4096 + 1));
    assert!(ready(store.mend(damage.lba, block(2).into())).unwrap());
    drop(damage);
    while pool.scrub_step().unwrap() {}
    let last = pool.scrub_status().last.unwrap();
    assert_eq!((last.checked, last.damaged, last.repaired), (4, 1, 1));
    assert_eq!(get(70, 3).unwrap(), [block(1), block(2), block(3)].concat());
    let device = &pool.stats().devices[0];
    assert!(device.fenced.is_none() && device.bad_blocks >= 3, "{device:?}");
    put(&pool, &store, 5, &[6]);
}
