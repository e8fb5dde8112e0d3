//! Mirrors. When a leg fails, returns, is corrupted or is lost, no acknowledged write is lost and
//! no wrong data is read.

use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, Mutex};

use ballast_api::{BlockCount, Lba};
use ballast_pool::sim::{SimDisks, SimFault};
use ballast_pool::*;
use bytes::Bytes;

use crate::support::workload::{BLOCKS, CAPACITY, Workload, options};
use crate::support::*;

const META: u64 = 8 * MIB;
const JOURNAL: u64 = MIB + META;
const EXTENTS: u64 = JOURNAL + (512 << 10);

fn config(sides: u8) -> PoolConfig {
    PoolConfig {
        name: String::from("mirrored"),
        journal_bytes: Some(512 << 10),
        meta_bytes: Some(META),
        sides,
        ..PoolConfig::default()
    }
}

fn select_devices(disks: &SimDisks, which: &[usize]) -> Vec<Arc<dyn Device>> {
    let all = disks.devices();
    which.iter().map(|at| Arc::clone(&all[*at])).collect()
}

fn open(disks: &SimDisks, which: &[usize]) -> Result<Pool, PoolError> {
    Pool::open_on(select_devices(disks, which), options())
}

/// Opens the pool and abandons the missing legs.
fn open_without(disks: &SimDisks, which: &[usize]) -> Result<Pool, PoolError> {
    Pool::open_on(select_devices(disks, which), OpenOptions { lost_sides: true, ..options() })
}

fn states(pool: &Pool) -> Vec<SideState> {
    pool.stats().devices.iter().flat_map(|device| device.sides.iter().map(|side| side.state.clone())).collect()
}

fn is_out(state: &SideState) -> bool {
    matches!(state, SideState::Out { .. })
}

fn put(pool: &Pool, replica: &Replica, records: Vec<LogRecord>) -> Result<(), PoolError> {
    let (tx, rx) = std::sync::mpsc::channel();
    replica.append(records, Box::new(move |result| tx.send(result).unwrap()))?;
    while pool.write_batch().unwrap_or(false) {}
    rx.recv().unwrap()
}

fn resilver(pool: &Pool) {
    while pool.resilver_step().unwrap() {}
}

#[test]
fn the_pool_continues_without_a_failed_leg_and_resilvers_it_when_it_returns() {
    for fault in [SimFault::FailWrites, SimFault::FailFlushes] {
        let disks = SimDisks::new(&[EXTENTS + 200 * 4096; 2]);
        Pool::create_on(&disks.devices(), &config(2)).unwrap();
        let pool = open(&disks, &[1, 0]).unwrap();
        assert_eq!(states(&pool), [SideState::Online, SideState::Online]);
        let store = create_replica(&pool);
        put(&pool, &store, vec![write(1, 1, &[1])]).unwrap();
        disks.set_fault_of(0, fault);
        put(&pool, &store, vec![write(2, 2, &[2])]).unwrap();
        ready(store.apply(2, &[], None)).unwrap();
        let after = pool.stats();
        assert!(after.devices.len() == 1 && after.devices[0].fenced.is_none());
        assert!(
            matches!(&states(&pool)[..], [SideState::Out { reason }, SideState::Online] if reason.contains("simulated"))
        );
        drop((store, pool));
        disks.set_fault_of(0, SimFault::None);

        // The stale leg alone is refused, with advice. The other leg is sufficient.
        let refused = open(&disks, &[0]).unwrap_err();
        assert!(matches!(refused, PoolError::SideMissing { index: 0, side: 1, .. }), "{refused}");
        assert!(refused.to_string().contains("lost_sides"));
        let pool = open(&disks.copy(), &[1]).unwrap();
        assert!(is_out(&states(&pool)[0]));
        let store = pool.replica(volume(1)).unwrap();
        assert_eq!(store.log_state().last, Some(mark(2)));
        drop((store, pool));

        // With both legs, the stale one is resilvered, and serves no reads until then.
        let pool = open(&disks, &[0, 1]).unwrap();
        assert!(matches!(states(&pool)[0], SideState::Resilvering { done: 0, .. }));
        let store = pool.replica(volume(1)).unwrap();
        ready(store.apply(2, &[], None)).unwrap();
        assert_eq!(read_tags(&store, 1, 2), [1, 2]);
        assert!(pool.resilver_step().unwrap());
        assert!(matches!(states(&pool)[0], SideState::Resilvering { done: 1.., total, .. } if total > EXTENTS));
        put(&pool, &store, vec![write(3, 3, &[3])]).unwrap();
        resilver(&pool);
        assert_eq!(states(&pool), [SideState::Online, SideState::Online]);
        drop((store, pool));
        // The resilvered leg has all data, even if the other is lost.
        assert!(matches!(open(&disks, &[0]), Err(PoolError::SideMissing { side: 1, .. })));
        let pool = open_without(&disks, &[0]).unwrap();
        let store = pool.replica(volume(1)).unwrap();
        ready(store.apply(3, &[], None)).unwrap();
        assert_eq!(read_tags(&store, 1, 3), [1, 2, 3]);
        assert!(pool.check(true).unwrap().is_empty());
        drop((store, pool));
        // An abandoned leg is not accepted again.
        assert!(matches!(open(&disks, &[0, 1]), Err(PoolError::BadLabel { device, .. }) if device == "sim1"));
        drop(open(&disks, &[0]).unwrap());
    }
}

/// As without a mirror, an unreadable block may have been acknowledged.
#[test]
fn a_last_batch_that_is_unreadable_on_every_leg_is_not_treated_as_torn() {
    let disks = SimDisks::new(&[EXTENTS + 200 * 4096; 2]);
    Pool::create_on(&disks.devices(), &config(2)).unwrap();
    let pool = open(&disks, &[0, 1]).unwrap();
    let store = create_replica(&pool);
    put(&pool, &store, vec![write(1, 1, &[1])]).unwrap();
    disks.set_fault_of(0, SimFault::FailWrites);
    put(&pool, &store, vec![write(2, 2, &[2])]).unwrap();
    assert!(is_out(&states(&pool)[0]));
    let is_last = |at: &u64| {
        let mut found = false;
        disks.damage(1, *at, |page| found = *page == block(2)[..]);
        found
    };
    let payload = (0..200).map(|nth| EXTENTS + nth * 4096).find(is_last).unwrap();
    let last = |disks: &SimDisks| open(disks, &[0, 1]).unwrap().replica(volume(1)).unwrap().log_state().last;
    let broken = disks.copy();
    broken.make_unreadable(1, payload);
    assert_eq!(last(&broken), Some(mark(2)));
    let torn = disks.copy();
    torn.damage(1, payload, |page| page[0] ^= 1);
    assert_eq!(last(&torn), Some(mark(1)));
}

fn create_replica(pool: &Pool) -> Replica {
    let config = ReplicaConfig { blocks: BlockCount(CAPACITY), user: Bytes::new() };
    ready(pool.create_replica(volume(1), config)).unwrap()
}

fn read_tags(replica: &Replica, lba: u64, count: u64) -> Vec<u64> {
    crate::support::model::tags(&ready(replica.read(Lba(lba), BlockCount(count))).unwrap().payload)
}

#[test]
fn a_failure_of_the_last_leg_faults_the_pool() {
    let disks = SimDisks::new(&[EXTENTS + 200 * 4096; 2]);
    Pool::create_on(&disks.devices(), &config(2)).unwrap();
    let pool = open(&disks, &[0, 1]).unwrap();
    let store = create_replica(&pool);
    disks.set_fault(SimFault::FailWrites);
    assert!(matches!(put(&pool, &store, vec![write(1, 1, &[1])]), Err(PoolError::Fenced { .. })));
    assert!(pool.stats().devices[0].fenced.is_some());
    disks.set_fault(SimFault::None);
    assert!(matches!(put(&pool, &store, vec![write(1, 1, &[1])]), Err(PoolError::Fenced { .. })));
    drop((store, pool));
    // Neither leg acknowledged a write without the other.
    let pool = open(&disks, &[0, 1]).unwrap();
    assert_eq!(states(&pool), [SideState::Online, SideState::Online]);
}

#[derive(Default, Debug)]
struct Outcomes {
    points: u64,
    /// Crash points at which the good leg had not recorded the failure yet.
    unrecorded: u64,
    violations: Vec<String>,
}

/// Fails a leg under load, and then crashes at random points.
fn fail_leg_and_crash(seed: u64, outcomes: &mut Outcomes) {
    let mut rng = Rng::new(seed ^ 0xdead);
    let groups = 1 + seed as usize % 2;
    let disks = SimDisks::new(&vec![EXTENTS + 100 * 4096; 2 * groups]);
    Pool::create_on(&disks.devices(), &config(2)).unwrap();
    let mut work = Workload::new(disks.clone(), open(&disks, &(0..2 * groups).collect::<Vec<_>>()).unwrap(), seed);
    for _ in 0..rng.below(60) {
        work.step();
    }
    disks.record();
    disks.set_own_fates();
    for _ in 0..rng.below(20) {
        work.step();
    }
    let dead = rng.below(2 * groups as u64) as usize;
    disks.set_fault_of(dead, if rng.percent(50) { SimFault::FailWrites } else { SimFault::FailFlushes });
    for _ in 0..25 {
        work.step();
    }
    work.pool = None;
    let without = |which: usize| (0..2 * groups).filter(|at| *at != which).collect::<Vec<_>>();
    let (good, stale, all) = (without(dead), without(dead ^ 1), (0..2 * groups).collect::<Vec<_>>());
    let mut crash_rng = rng.clone();
    disks.crashes(
        |_| rng.percent(20),
        |n| crash_rng.below(n),
        |point, left| {
            outcomes.points += 1;
            let verify = |pool: Result<Pool, PoolError>, what: &str| -> Result<Pool, String> {
                let pool = pool.map_err(|e| format!("{what}: {e}"))?;
                work.verify(&pool, point).map_err(|e| format!("{what}: {e}"))?;
                Ok(pool)
            };
            let mut run = || -> Result<(), String> {
                // The failed leg alone is always refused.
                match open(&left.copy(), &stale) {
                    Err(PoolError::SideMissing { .. }) => {}
                    Err(e) => return Err(format!("the stale leg alone: {e}")),
                    Ok(_) => return Err(String::from("the stale leg alone was accepted")),
                }
                match open(&left.copy(), &good) {
                    // If the failed leg is still required, it has every acknowledged write.
                    Err(PoolError::SideMissing { .. }) => {
                        outcomes.unrecorded += 1;
                        verify(open_without(&left.copy(), &stale), "the leg that is not recorded as out")?;
                        verify(open_without(&left.copy(), &good), "the good leg, by force")?;
                    }
                    pool => drop(verify(pool, "the good leg")?),
                }
                let pool = verify(open(&left, &all), "both legs")?;
                resilver(&pool);
                if states(&pool).iter().any(|state| *state != SideState::Online) {
                    return Err(format!("after the resilver: {:?}", states(&pool)));
                }
                drop(pool);
                verify(open_without(&left, &stale), "the resilvered leg").map(drop)
            };
            if let Err(what) = run() {
                outcomes.violations.push(format!("seed {seed}, crash point {point}: {what}"));
            }
        },
    );
}

#[test]
fn a_leg_failure_at_any_point_loses_no_acknowledged_write() {
    let setting = |name: &str| std::env::var(name).ok().and_then(|value| value.parse::<u64>().ok());
    let seeds = match setting("CRASH_SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..setting("CRASH_SEEDS").unwrap_or(60),
    };
    let single = seeds.end - seeds.start == 1;
    let mut outcomes = Outcomes::default();
    seeds.for_each(|seed| fail_leg_and_crash(seed, &mut outcomes));
    println!("points {}, not on record at {}", outcomes.points, outcomes.unrecorded);
    assert!(outcomes.violations.is_empty(), "{}", outcomes.violations.join("\n\n"));
    assert!(single || (outcomes.points > 1000 && outcomes.unrecorded * 10 < outcomes.points * 9), "{outcomes:?}");
}

/// A mirror with a checkpointed workload, and later batches in its journal.
fn used_mirror(seed: u64) -> (SimDisks, Workload) {
    let disks = SimDisks::new(&[EXTENTS + 110 * 4096; 2]);
    Pool::create_on(&disks.devices(), &config(2)).unwrap();
    let mut work = Workload::new(disks.clone(), open(&disks, &[0, 1]).unwrap(), seed);
    for _ in 0..150 {
        work.step();
    }
    work.checkpoint();
    for _ in 0..12 {
        let at = work.lives.iter().rposition(|life| life.deleted.is_none()).unwrap();
        let replica = work.pool.as_ref().unwrap().replica(volume(work.lives[at].volume)).unwrap();
        work.append(at, &replica);
        while work.pool.as_ref().unwrap().write_batch().unwrap() {}
    }
    (disks, work)
}

fn page(disks: &SimDisks, disk: usize, offset: u64) -> Vec<u8> {
    let mut bytes = vec![0; 4096];
    disks.devices()[disk].read_at(offset, &mut bytes).unwrap();
    bytes
}

fn found_and_repaired(pool: &Pool) -> [(u64, u64); 2] {
    let stats = pool.stats();
    [0, 1].map(|leg| (stats.devices[0].sides[leg].damaged, stats.devices[0].sides[leg].repaired))
}

/// Corrupts one random block on one leg, 10,000 times.
#[test]
fn a_block_that_is_corrupt_on_one_leg_is_served_and_repaired_from_the_other() {
    let (mut damaged, mut read, mut repaired) = ([0; 3], [0; 3], [0; 3]);
    // Payload, in an open pool.
    let disks = SimDisks::new(&[EXTENTS + 300 * 4096; 2]);
    Pool::create_on(&disks.devices(), &config(2)).unwrap();
    let pool = open(&disks, &[0, 1]).unwrap();
    let store = create_replica(&pool);
    for index in 1..=50 {
        put(&pool, &store, vec![write(index, index * 4, &[index; 4])]).unwrap();
    }
    ready(store.apply(25, &[], None)).unwrap();
    let mut rng = Rng::new(4711);
    for _ in 0..8000 {
        let (leg, block) = (rng.below(2) as usize, rng.below(200));
        let offset = EXTENTS + block * 4096;
        let original = page(&disks, leg, offset);
        let before = found_and_repaired(&pool)[leg];
        disks.damage(leg, offset, |page| page[rng.below(4096) as usize] ^= 1 << rng.below(8));
        // The first half is in the map, and the second only in the log.
        let index = 1 + block / 4;
        if index <= 25 {
            assert_eq!(read_tags(&store, index * 4, 4), [index; 4]);
        } else {
            let records = ready(store.read_log(index..index + 1, usize::MAX)).unwrap();
            assert!(matches!(&records[0].op, LogOp::Write { payload, .. } if *payload == block_of(index)));
        }
        let now = found_and_repaired(&pool)[leg];
        damaged[0] += 1;
        if now != before {
            read[0] += 1;
            repaired[0] += 1;
            assert_eq!(now, (before.0 + 1, before.1 + 1));
            assert_eq!(page(&disks, leg, offset), original);
        } else {
            disks.damage(leg, offset, |page| page.copy_from_slice(&original));
        }
    }
    assert!(pool.check(true).unwrap().is_empty());
    drop((store, pool));

    // Journal and metadata, in a closed pool.
    for seed in 0..20 {
        let (disks, mut work) = used_mirror(seed);
        work.pool = None;
        let now = disks.events();
        let pages = |from: u64, to: u64| {
            (from..to).step_by(4096).filter(|at| page(&disks, 0, *at).iter().any(|byte| *byte != 0)).collect::<Vec<_>>()
        };
        let offsets = [pages(JOURNAL, EXTENTS), pages(MIB, JOURNAL)];
        for nth in 0..100 {
            let left = disks.copy();
            let (leg, kind) = (rng.below(2) as usize, nth % 2);
            let offset = offsets[kind][rng.below(offsets[kind].len() as u64) as usize];
            let original = page(&left, leg, offset);
            left.damage(leg, offset, |page| page[rng.below(4096) as usize] ^= 1 << rng.below(8));
            let pool = open(&left, &[0, 1]).unwrap_or_else(|e| panic!("seed {seed}, {offset}: {e}"));
            work.verify(&pool, now).unwrap_or_else(|e| panic!("seed {seed}, leg {leg}, {offset}: {e}"));
            let found = found_and_repaired(&pool)[leg];
            assert_eq!(found_and_repaired(&pool)[1 - leg], (0, 0));
            damaged[1 + kind] += 1;
            read[1 + kind] += found.0.min(1);
            repaired[1 + kind] += found.1.min(1);
            assert_eq!(found.0, found.1);
            if found.1 > 0 && kind == 0 {
                assert_eq!(page(&left, leg, offset), original);
            }
            drop(pool);
            if found.0 > 0 {
                let alone = open_without(&left, &[leg]).unwrap();
                work.verify(&alone, now).unwrap_or_else(|e| panic!("the repaired leg: {e}"));
            }
        }
    }
    println!("payload, journal, metadata: damaged {damaged:?}, read {read:?}, repaired {repaired:?}");
    assert_eq!(read, repaired);
    assert!(read.iter().zip(&damaged).all(|(read, damaged)| read * 20 > *damaged), "{read:?} of {damaged:?}");
}

fn block_of(index: u64) -> Vec<u8> {
    block(index).repeat(4)
}

#[test]
fn a_block_that_is_corrupt_on_all_legs_is_reported_and_can_be_repaired() {
    let disks = SimDisks::new(&[EXTENTS + 200 * 4096; 2]);
    Pool::create_on(&disks.devices(), &config(2)).unwrap();
    let pool = open(&disks, &[0, 1]).unwrap();
    let store = create_replica(&pool);
    put(&pool, &store, vec![write(1, BLOCKS[0], &[1])]).unwrap();
    ready(store.apply(1, &[], None)).unwrap();
    (0..2).for_each(|leg| disks.damage(leg, EXTENTS, |page| page[9] ^= 1));
    let read = || ready(store.read(Lba(BLOCKS[0]), BlockCount(1)));
    assert!(matches!(read(), Err(PoolError::Corrupt { .. })));
    assert!(ready(store.mend(Lba(BLOCKS[0]), Bytes::from(block(1)))).unwrap());
    assert_eq!(read().unwrap().payload, block(1));
    assert_eq!(page(&disks, 0, EXTENTS), page(&disks, 1, EXTENTS));
}

/// A disk with pages that are unreadable until they are rewritten.
#[derive(Debug)]
struct BadSectors {
    disk: Arc<dyn Device>,
    pages: Mutex<BTreeSet<u64>>,
}

impl BadSectors {
    fn new(disk: &Arc<dyn Device>, pages: impl IntoIterator<Item = u64>) -> Arc<Self> {
        let pages = pages.into_iter().map(|offset| offset / 4096).collect();
        Arc::new(Self { disk: Arc::clone(disk), pages: Mutex::new(pages) })
    }

    fn left(&self) -> usize {
        self.pages.lock().unwrap().len()
    }
}

impl Device for BadSectors {
    fn name(&self) -> String {
        self.disk.name()
    }

    fn len(&self) -> u64 {
        self.disk.len()
    }

    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        let end = (offset + buf.len() as u64).div_ceil(4096);
        match self.pages.lock().unwrap().range(offset / 4096..end).next() {
            Some(page) => Err(io::Error::other(format!("page {page} cannot be read"))),
            None => self.disk.read_at(offset, buf),
        }
    }

    fn write_many(&self, writes: &[(u64, &[u8])]) -> io::Result<()> {
        let mut pages = self.pages.lock().unwrap();
        for (offset, bytes) in writes {
            let written = offset / 4096..(offset + bytes.len() as u64) / 4096;
            pages.retain(|page| !written.contains(page));
        }
        self.disk.write_many(writes)
    }

    fn flush(&self) -> io::Result<()> {
        self.disk.flush()
    }

    fn lock(&self) -> io::Result<bool> {
        self.disk.lock()
    }

    fn unlock(&self) -> io::Result<()> {
        self.disk.unlock()
    }
}

#[test]
fn a_block_that_is_unreadable_on_one_leg_is_read_from_the_other() {
    let (disks, mut work) = used_mirror(3);
    work.pool = None;
    let now = disks.events();
    // Even pages are bad on one leg, and odd pages on the other. The labels are readable.
    let size = EXTENTS + 110 * 4096;
    let bad = |first: u64| (MIB + first * 4096..size).step_by(8192);
    let legs = [0, 1].map(|leg| BadSectors::new(&disks.devices()[leg], bad(leg as u64)));
    let before = legs[0].left();
    let pool = Pool::open_on(vec![legs[0].clone(), legs[1].clone()], options()).unwrap();
    for n in 1..=3 {
        let Ok(replica) = pool.replica(volume(n)) else { continue };
        for lba in BLOCKS {
            ready(replica.read(Lba(lba), BlockCount(1))).unwrap();
        }
        let log = replica.log_state();
        let first = log.purged.map_or(0, |purged| purged.index + 1);
        ready(replica.read_log(first..u64::MAX, usize::MAX)).unwrap();
    }
    let found = found_and_repaired(&pool);
    assert!(found.iter().all(|(damaged, repaired)| damaged == repaired && *damaged > 10), "{found:?}");
    assert!(legs[0].left() < before);
    // The check also reads blocks that were not repaired above.
    legs.iter().for_each(|leg| leg.pages.lock().unwrap().clear());
    work.verify(&pool, now).unwrap();
    assert_eq!(states(&pool), [SideState::Online, SideState::Online]);
}

#[test]
fn a_pool_opens_with_a_dead_leg_that_is_recorded_as_out() {
    let disks = SimDisks::new(&[EXTENTS + 100 * 4096; 2]);
    Pool::create_on(&disks.devices(), &config(2)).unwrap();
    let dead = |disks: &SimDisks| -> Vec<Arc<dyn Device>> {
        let all = (0..EXTENTS).step_by(4096);
        vec![BadSectors::new(&disks.devices()[0], all), Arc::clone(&disks.devices()[1])]
    };
    for start in
        [|devices| Pool::open_on(devices, options()), |devices| Pool::open_or_create_on(devices, &config(2), options())]
    {
        let disks = disks.copy();
        assert!(matches!(start(dead(&disks)), Err(PoolError::SideMissing { side: 0, .. })));
        let pool = open(&disks, &[0, 1]).unwrap();
        disks.set_fault_of(0, SimFault::FailWrites);
        let store = create_replica(&pool);
        drop((store, pool));
        let pool = start(dead(&disks)).unwrap();
        assert!(is_out(&states(&pool)[0]));
        assert!(pool.replica(volume(1)).is_ok());
        // The device recovers, and rejoins without a restart.
        disks.set_fault_of(0, SimFault::None);
        pool.replace_side_on(0, 0, Arc::clone(&disks.devices()[0])).unwrap();
        resilver(&pool);
        assert_eq!(states(&pool), [SideState::Online, SideState::Online]);
        drop(pool);
        assert!(open_without(&disks, &[0]).unwrap().replica(volume(1)).is_ok());
    }
}

/// The power fails again during recovery. The pool must still open from each leg alone.
#[test]
fn a_second_crash_during_recovery_leaves_every_leg_usable() {
    let mut points = 0;
    for seed in 0..3 {
        let disks = SimDisks::new(&[EXTENTS + 100 * 4096; 2]);
        Pool::create_on(&disks.devices(), &config(2)).unwrap();
        let pool = open(&disks, &[0, 1]).unwrap();
        let store = create_replica(&pool);
        put(&pool, &store, vec![write(1, 1, &[1])]).unwrap();
        drop((store, pool));
        disks.record();
        disks.set_own_fates();
        let pool = open(&disks, &[0, 1]).unwrap();
        let store = pool.replica(volume(1)).unwrap();
        put(&pool, &store, vec![write(2, 2, &[2])]).unwrap();
        drop((store, pool));
        let (mut first, mut second) = (Rng::new(seed), Rng::new(seed ^ 0xffff));
        disks.crashes(
            |_| true,
            |n| first.below(n),
            |point, left| {
                left.record();
                left.set_own_fates();
                drop(open(&left, &[0, 1]).unwrap());
                left.crashes(
                    |_| true,
                    |n| second.below(n),
                    |again, left| {
                        points += 1;
                        for leg in 0..2 {
                            let pool = open_without(&left.copy(), &[leg])
                                .unwrap_or_else(|e| panic!("seed {seed}, points {point} and {again}, leg {leg}: {e}"));
                            let store = pool.replica(volume(1)).unwrap();
                            ready(store.apply(1, &[], None)).unwrap();
                            assert_eq!(read_tags(&store, 1, 1), [1]);
                        }
                    },
                );
            },
        );
    }
    assert!(points > 1000, "{points}");
}
