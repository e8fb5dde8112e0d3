//! Tests every crash point. A random workload is recorded on simulated disks. For each device
//! write, the test simulates a power loss there, recovers the pool, compares it with the model, and
//! uses it a little more.
//!
//! `CRASH_SEEDS=n` runs more seeds, `CRASH_SEED=n` replays one.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};

use ballast_pool::sim::{SimDisks, SimFault};
use ballast_pool::*;
use ballast_test_support::seed_share;

use crate::support::workload::{BLOCKS, Workload, options};
use crate::support::*;

struct Run {
    points: u64,
    /// Blocks that were relocated between the crash points.
    moved: u64,
    violations: Vec<String>,
}

fn config(sides: u8) -> PoolConfig {
    PoolConfig {
        name: String::from("crash"),
        devices: Vec::new(),
        journal_bytes: Some(512 << 10),
        meta_bytes: Some(8 * MIB),
        sides,
    }
}

fn disks(seed: u64, sides: u8) -> SimDisks {
    // The first disk also holds 8 MiB of metadata. With about a hundred extent blocks, they are
    // reused soon and sometimes run out.
    let (devices, blocks) = match seed % 4 {
        3 => (2, 64),
        1 => (1, 66),
        _ => (1, 110),
    };
    let mut sizes = vec![MIB + (512 << 10) + blocks * 4096; devices];
    sizes[0] += 8 * MIB;
    let sizes: Vec<u64> = sizes.into_iter().flat_map(|size| vec![size; usize::from(sides)]).collect();
    SimDisks::new(&sizes)
}

/// Runs the workload of one seed, and then all its crashes.
fn run(seed: u64, sides: u8, fault: SimFault, early_reuse: bool, every: usize) -> Run {
    let mut rng = Rng::new(seed ^ 0xc0ffee);
    let disks = disks(seed, sides);
    let pool_id = Pool::create_on(&disks.devices(), &config(sides)).unwrap();
    let pool = Pool::open_on(disks.devices(), options()).unwrap();
    assert_eq!(pool.id(), pool_id);
    if early_reuse {
        pool.break_reuse_rule();
    }
    let mut work = Workload::new(disks.clone(), pool, seed);
    // These steps count as durable. They fragment the free space and advance the journal ring.
    for _ in 0..rng.below(if early_reuse { 1 } else { 250 }) {
        work.step();
    }
    disks.record();
    if sides > 1 {
        disks.set_own_fates();
    }
    disks.set_fault(fault);
    work.moved = 0;
    for _ in 0..90 {
        work.step();
    }
    work.pool = None;
    let mut run = Run { points: 0, moved: work.moved, violations: Vec::new() };
    let pick = rng.clone();
    let offset = pick.clone().below(every as u64) as usize;
    let mut cut = 0;
    let wanted = |point: usize| {
        // Crash immediately after each write.
        let is = point > 0 && disks.is_write(point - 1);
        cut += usize::from(is);
        is && cut % every == offset
    };
    let mut crash_rng = rng.clone();
    disks.crashes(
        wanted,
        |n| crash_rng.below(n),
        |point, after| {
            run.points += 1;
            let result = catch_unwind(AssertUnwindSafe(|| {
                if sides > 1 {
                    check_legs_agree(&work, point, &after, sides)?;
                }
                recover(&work, point, &after, &mut rng)
            }));
            let result = result.unwrap_or_else(|_| Err(String::from("panicked")));
            if let Err(what) = result {
                run.violations.push(format!("seed {seed}, crash point {point}: {what}"));
            }
        },
    );
    run
}

/// Opens the pool after a crash, compares it with the model, and writes more.
fn recover(work: &Workload, point: usize, disks: &SimDisks, rng: &mut Rng) -> Result<(), String> {
    let pool = Pool::open_on(disks.devices(), options()).map_err(|e| format!("open: {e}"))?;
    work.verify(&pool, point)?;
    let mut expected: Vec<(u8, BTreeMap<u64, u64>)> = Vec::new();
    for n in 1..=3 {
        let Ok(replica) = pool.replica(volume(n)) else { continue };
        let mut written = BTreeMap::new();
        let next = replica.log_state().last.map_or(1, |last| last.index + 1);
        for index in next..next + 2 {
            let (lba, tag) = (BLOCKS[rng.below(24) as usize], (1 << 40) + rng.below(1 << 20));
            let (tx, rx) = std::sync::mpsc::channel();
            let done = Box::new(move |result: Result<(), PoolError>| {
                let _ = tx.send(result.is_ok());
            });
            match replica.append(vec![write(index, lba, &[tag])], done) {
                Ok(()) => {}
                Err(PoolError::NoSpace { .. }) => break,
                Err(e) => return Err(format!("append after recovery: {e}")),
            }
            ready(replica.apply(index, &[], None)).map_err(|e| format!("apply after recovery: {e}"))?;
            if rx.recv() != Ok(true) {
                return Err(String::from("an append after recovery was not acknowledged"));
            }
            written.insert(lba, tag);
        }
        expected.push((n, written));
    }
    let pool = match rng.below(3) {
        0 => pool,
        1 => {
            ready(pool.checkpoint()).map_err(|e| format!("checkpoint after recovery: {e}"))?;
            pool
        }
        _ => {
            // Reopen it without a clean shutdown.
            let copy = disks.copy();
            drop(pool);
            Pool::open_on(copy.devices(), options()).map_err(|e| format!("second open: {e}"))?
        }
    };
    for (n, written) in expected {
        let replica = pool.replica(volume(n)).map_err(|e| e.to_string())?;
        if let Some(last) = replica.log_state().last {
            ready(replica.apply(last.index, &[], None)).map_err(|e| format!("apply: {e}"))?;
        }
        for (lba, tag) in written {
            let data =
                ready(replica.read(ballast_api::Lba(lba), ballast_api::BlockCount(1))).map_err(|e| e.to_string())?;
            if data.payload != block(tag) {
                return Err(format!("volume {n}: block {lba} written after recovery is not there"));
            }
        }
    }
    let problems = pool.check(true).map_err(|e| e.to_string())?;
    if problems.is_empty() { Ok(()) } else { Err(format!("after working on: {}", problems.join("\n"))) }
}

/// Checks that after recovery each leg alone shows the same state as the whole mirror.
fn check_legs_agree(work: &Workload, point: usize, after: &SimDisks, sides: u8) -> Result<(), String> {
    let disks = after.copy();
    let open = |disks: &SimDisks, which: &dyn Fn(usize) -> bool| -> Result<String, String> {
        let devices = disks.devices().into_iter().enumerate().filter(|(at, _)| which(*at)).map(|(_, device)| device);
        let lost = OpenOptions { lost_sides: true, ..options() };
        let pool = Pool::open_on(devices.collect(), lost).map_err(|e| format!("open: {e}"))?;
        let shown = fingerprint(&pool)?;
        work.verify(&pool, point)?;
        Ok(shown)
    };
    // Recover, and crash again before any new write.
    let pool = Pool::open_on(disks.devices(), options()).map_err(|e| format!("open: {e}"))?;
    let shown = fingerprint(&pool)?;
    let left = disks.copy();
    drop(pool);
    for leg in 0..usize::from(sides) {
        let alone = open(&left.copy(), &|at| at % usize::from(sides) == leg).map_err(|e| format!("leg {leg}: {e}"))?;
        if alone != shown {
            return Err(format!("leg {leg} alone shows\n{alone}\ntogether they showed\n{shown}"));
        }
    }
    Ok(())
}

/// The complete visible state of a pool's replicas.
fn fingerprint(pool: &Pool) -> Result<String, String> {
    let mut out = String::new();
    for volume in pool.replicas() {
        let replica = pool.replica(volume).map_err(|e| e.to_string())?;
        let log = replica.log_state();
        let state = (log, replica.applied(), replica.committed(), replica.hard_state(), replica.state_at_checkpoint());
        out += &format!("{volume}: {state:?}");
        for lba in BLOCKS {
            let data =
                ready(replica.read(ballast_api::Lba(lba), ballast_api::BlockCount(1))).map_err(|e| e.to_string())?;
            out += &format!(" {:x}", data.crcs[0]);
        }
        out += "\n";
    }
    Ok(out)
}

fn setting(name: &str) -> Option<u64> {
    std::env::var(name).ok().and_then(|value| value.parse().ok())
}

#[test]
fn every_crash_point_recovers() {
    crash_points(1, 30, 1);
}

#[test]
fn every_crash_point_of_mirrors_recovers_and_the_legs_agree() {
    crash_points(2, 20, 3);
    crash_points(3, 4, 7);
}

fn crash_points(sides: u8, seeds: u64, every: usize) {
    let seeds: Vec<u64> = match setting("CRASH_SEED") {
        Some(seed) => vec![seed],
        None => (0..setting("CRASH_SEEDS").unwrap_or(seed_share(seeds))).collect(),
    };
    let (mut points, mut moved, mut violations) = (0, 0, Vec::new());
    for seed in &seeds {
        let run = run(*seed, sides, SimFault::None, false, every);
        (points, moved) = (points + run.points, moved + run.moved);
        violations.extend(run.violations);
        if violations.len() > 20 {
            break;
        }
    }
    let (count, found) = (seeds.len(), violations.len());
    println!("sides: {sides}, crash points: {points}, seeds: {count}, relocated blocks: {moved}, violations: {found}");
    assert!(count < 20 || moved > 0, "nothing was relocated");
    assert!(violations.is_empty(), "{}", violations.join("\n\n"));
    assert!(points > 50 * seeds.len() as u64 / every as u64, "the workload writes too little to mean anything");
}

/// Tests the harness: it must detect disks that ignore flushes.
#[test]
fn lost_flushes_are_noticed() {
    let is_noticed = (0..4).any(|seed| !run(seed, 1, SimFault::LyingFlush, false, 7).violations.is_empty());
    assert!(is_noticed, "the harness did not notice that nothing is ever flushed");
}

/// Tests the harness: it must detect blocks that are reused before their release is durable.
#[test]
fn early_reuse_is_noticed() {
    let is_noticed = (0..40).any(|seed| !run(4 * seed + 1, 1, SimFault::None, true, 1).violations.is_empty());
    assert!(is_noticed, "the harness did not notice that blocks are reused too early");
}

/// Tests the harness: it must detect a relocation that is not crash safe.
#[test]
fn unsafe_relocation_is_noticed() {
    for bug in [PoolBug::UnstoredRelocation, PoolBug::UnflushedRelocation] {
        bug.plant();
        let seed = (0..400).find(|seed| !run(*seed, 1, SimFault::None, false, 2).violations.is_empty());
        assert!(seed.is_some(), "the harness did not notice {bug:?}");
        println!("{bug:?} is noticed in seed {seed:?}");
    }
}
