//! Long random workloads that are compared with the model throughout, and crashes that lose
//! nothing.

use std::collections::BTreeMap;
use std::sync::Arc;

use ballast_api::{BlockCount, Lba};
use ballast_pool::sim::{SimDisks, SimFault};
use ballast_pool::*;
use bytes::Bytes;

use crate::support::model::{Op, snapshot_id};
use crate::support::workload::{CAPACITY, Workload, options};
use crate::support::*;

fn config(sides: u8) -> PoolConfig {
    PoolConfig {
        name: String::from("model"),
        devices: Vec::new(),
        journal_bytes: Some(512 << 10),
        meta_bytes: Some(8 * MIB),
        sides,
    }
}

/// `layout` is the number of devices, and the number of legs of each.
fn run(seed: u64, layout: (usize, u8), steps: usize) {
    let (devices, sides) = layout;
    println!("seed {seed}, {devices} devices of {sides} legs, {steps} steps");
    let mut sizes = vec![MIB + (512 << 10) + 100 * 4096; devices];
    sizes[0] += 8 * MIB;
    let sizes: Vec<u64> = sizes.into_iter().flat_map(|size| vec![size; usize::from(sides)]).collect();
    let disks = SimDisks::new(&sizes);
    Pool::create_on(&disks.devices(), &config(sides)).unwrap();
    let pool = Pool::open_on(disks.devices(), options()).unwrap();
    disks.record();
    let mut work = Workload::new(disks.clone(), pool, seed);
    let mut failed = 0;
    for step in 0..steps {
        work.step();
        if sides > 1 {
            failed = cycle_leg_failure(&work, step, failed, sides);
        }
        if step % 50 == 49 {
            let pool = work.pool.clone().unwrap();
            // Write the queued batches, so that the expected state is unambiguous. Verification
            // applies entries, so it runs on a copy.
            while pool.write_batch().unwrap() {}
            let problems = pool.check(true).unwrap();
            assert!(problems.is_empty(), "seed {seed}, step {step}: {problems:?}");
            let copy = Pool::open_on(disks.copy().devices(), options()).unwrap();
            if let Err(what) = work.verify(&copy, disks.events()) {
                panic!("seed {seed}, step {step}: {what}");
            }
        }
    }
    let pool = work.pool.take().unwrap();
    pool.close().unwrap();
    let report = inspect_on(disks.devices(), true).unwrap();
    assert!(report.problems.is_empty(), "seed {seed}: {report}");
    assert!(report.devices.iter().all(|device| device.clean));
    assert_all_blocks_are_freed(seed, &disks.copy());
}

/// Periodically fails a mirror leg, restores it later, and resilvers it under load. Returns the
/// index of the affected disk.
fn cycle_leg_failure(work: &Workload, step: usize, failed: usize, sides: u8) -> usize {
    let (disks, pool) = (&work.disks, work.pool.as_ref().unwrap());
    match step % 300 {
        100 => {
            let failed = (failed + step / 100) % work.members;
            disks.set_fault_of(failed, SimFault::FailWrites);
            return failed;
        }
        200 => {
            disks.set_fault_of(failed, SimFault::None);
            let (device, leg) = (failed / usize::from(sides), failed % usize::from(sides));
            pool.replace_side_on(device, leg, Arc::clone(&disks.devices()[failed])).unwrap();
        }
        201.. => drop(pool.resilver_step().unwrap()),
        _ => {}
    }
    failed
}

/// Deletes all volumes, and asserts that every block is freed, whatever clones and snapshots they
/// had.
fn assert_all_blocks_are_freed(seed: u64, disks: &SimDisks) {
    let pool = Pool::open_on(disks.devices(), options()).unwrap();
    for volume in pool.replicas() {
        ready(pool.delete_replica(volume)).unwrap();
    }
    // A clone, its origin and the dead list of each snapshot take a few checkpoints each.
    for _ in 0..200 {
        ready(pool.checkpoint()).unwrap();
        if pool.stats().allocated_bytes == 0 {
            return pool.close().unwrap();
        }
    }
    panic!("seed {seed}: {} bytes stay allocated", pool.stats().allocated_bytes);
}

#[test]
fn random_work_agrees_with_the_model() {
    const LAYOUTS: [(usize, u8); 6] = [(1, 1), (1, 2), (2, 1), (2, 2), (3, 1), (1, 3)];
    for seed in seeds() {
        run(1000 + seed, LAYOUTS[seed as usize % LAYOUTS.len()], 1500);
    }
}

#[test]
fn thousands_of_snapshots_can_be_read_scrubbed_and_deleted() {
    const SNAPSHOTS: u64 = 4000;
    let disks = SimDisks::new(&[MIB + 32 * MIB + (512 << 10) + (SNAPSHOTS + 500) * 4096]);
    Pool::create_on(&disks.devices(), &PoolConfig { meta_bytes: Some(32 * MIB), ..config(1) }).unwrap();
    let pool = Pool::open_on(disks.devices(), options()).unwrap();
    let config = ReplicaConfig { blocks: BlockCount(CAPACITY), user: Bytes::new() };
    let store = ready(pool.create_replica(volume(1), config)).unwrap();
    let mut index = 0;
    let mut put = |op: &Op| {
        index += 1;
        store.append(vec![op.record(index)], Box::new(|result| result.unwrap())).unwrap();
        while pool.write_batch().unwrap() {}
        ready(store.apply(index, &[], None)).unwrap();
        if index % 100 == 0 {
            ready(store.checkpoint()).unwrap();
            store.purge(mark(index)).unwrap();
        }
    };
    for number in 1..=SNAPSHOTS {
        put(&Op::Write(number % 20, vec![number]));
        put(&Op::Snapshot(number));
    }
    assert_eq!(store.snapshots().len() as u64, SNAPSHOTS);
    let newest = |number: u64, lba: u64| (1..=number).rev().find(|tag| tag % 20 == lba).unwrap_or(0);
    for number in (1..=SNAPSHOTS).step_by(97) {
        let view = ready(store.open_snapshot(snapshot_id(number))).unwrap();
        let shown = ready(view.read(Lba(0), BlockCount(20))).unwrap();
        assert_eq!(
            crate::support::model::tags(&shown.payload),
            (0..20).map(|lba| newest(number, lba)).collect::<Vec<_>>()
        );
    }
    assert!(pool.start_scrub().unwrap());
    while pool.scrub_step().unwrap() {}
    let scrubbed = pool.scrub_status().last.unwrap();
    assert_eq!((scrubbed.checked, scrubbed.damaged), (SNAPSHOTS, 0));
    assert_eq!(pool.check(true).unwrap(), Vec::<String>::new());
    for number in 1..=SNAPSHOTS {
        put(&Op::DropSnapshot(number * 7 % (SNAPSHOTS + 1)));
    }
    (0..50).for_each(|_| ready(pool.checkpoint()).unwrap());
    assert_eq!(
        (store.snapshots().len(), pool.stats().allocated_bytes),
        (0, 20 * 4096),
        "only the head's blocks remain"
    );
    drop(store);
    pool.close().unwrap();
    assert_all_blocks_are_freed(0, &disks);
}

#[test]
fn deleting_a_snapshot_frees_its_unique_blocks() {
    let disks = SimDisks::new(&[MIB + 8 * MIB + (512 << 10) + 100 * 4096]);
    Pool::create_on(&disks.devices(), &config(1)).unwrap();
    let pool = Pool::open_on(disks.devices(), options()).unwrap();
    let config = ReplicaConfig { blocks: BlockCount(CAPACITY), user: Bytes::new() };
    let store = ready(pool.create_replica(volume(1), config)).unwrap();
    let mut index = 0;
    // Applies the operations, purges the log, and returns the allocated blocks.
    let mut put = |ops: &[Op]| {
        for op in ops {
            index += 1;
            store.append(vec![op.record(index)], Box::new(|result| result.unwrap())).unwrap();
        }
        while pool.write_batch().unwrap() {}
        ready(store.apply(index, &[], None)).unwrap();
        ready(store.checkpoint()).unwrap();
        store.purge(mark(index)).unwrap();
        (0..8).for_each(|_| ready(pool.checkpoint()).unwrap());
        pool.stats().allocated_bytes / 4096
    };
    let unique = || ready(store.unique_blocks()).unwrap().into_iter().map(|(_, blocks)| blocks).collect::<Vec<_>>();
    let write = |tags: &[u64]| Op::Write(510, tags.to_vec());
    let used =
        put(&[write(&[1, 2, 3]), Op::Snapshot(1), write(&[4]), Op::Snapshot(2), write(&[5, 6]), Op::Snapshot(3)]);
    // Block 2 is in the first two snapshots, 3 still in the volume.
    assert_eq!((used, unique()), (6, vec![1, 1, 0]));
    assert_eq!((put(&[Op::Unmap(0, 600)]), unique()), (6, vec![1, 1, 2]));
    assert_eq!((put(&[Op::DropSnapshot(2)]), unique()), (5, vec![2, 2]));
    assert_eq!((put(&[Op::DropSnapshot(1)]), unique()), (3, vec![3]));
    assert_eq!((put(&[Op::DropSnapshot(3)]), unique()), (0, vec![]));
}

/// `MODEL_SEEDS=n` runs more seeds, `MODEL_SEED=n` replays one.
fn seeds() -> std::ops::Range<u64> {
    let setting = |name: &str| std::env::var(name).ok().and_then(|value| value.parse::<u64>().ok());
    match setting("MODEL_SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..setting("MODEL_SEEDS").unwrap_or(40),
    }
}

/// Writes, and takes and deletes snapshots, while a checkpoint is being committed. Then checks
/// everything, also after a crash.
#[test]
fn changes_during_a_checkpoint_are_not_lost() {
    type Map = BTreeMap<u64, u64>;
    for seed in 0..150 {
        let disks = SimDisks::new(&[MIB + 8 * MIB + (512 << 10) + 3000 * 4096]);
        Pool::create_on(&disks.devices(), &config(1)).unwrap();
        let pool = Pool::open_on(disks.devices(), options()).unwrap();
        let config = ReplicaConfig { blocks: BlockCount(CAPACITY), user: Bytes::new() };
        let store = ready(pool.create_replica(volume(1), config)).unwrap();
        let mut rng = Rng::new(seed);
        let (mut index, mut map, mut snapshots) = (0, Map::new(), Vec::<(u64, Map)>::new());
        let mut work = |rng: &mut Rng, map: &mut Map, snapshots: &mut Vec<(u64, Map)>| {
            for _ in 0..rng.below(8) {
                index += 1;
                let lba = rng.below(3) * 512 + rng.below(4);
                let op = match rng.below(8) {
                    0 | 1 => {
                        snapshots.push((index, map.clone()));
                        Op::Snapshot(index)
                    }
                    2 if !snapshots.is_empty() => {
                        Op::DropSnapshot(snapshots.swap_remove(rng.below(snapshots.len() as u64) as usize).0)
                    }
                    3 => {
                        map.remove(&lba);
                        Op::Unmap(lba, 1)
                    }
                    _ => {
                        map.insert(lba, index);
                        Op::Write(lba, vec![index])
                    }
                };
                store.append(vec![op.record(index)], Box::new(|result| result.unwrap())).unwrap();
                while pool.write_batch().unwrap() {}
                ready(store.apply(index, &[], None)).unwrap();
            }
        };
        for round in 0..25 {
            work(&mut rng, &mut map, &mut snapshots);
            pool.checkpoint_while(|| work(&mut rng, &mut map, &mut snapshots)).unwrap();
            if round % 5 != 4 {
                continue;
            }
            let crashed = Pool::open_on(disks.copy().devices(), options()).unwrap();
            // Replay does not apply entries, so only the running pool has those applied since the
            // checkpoint.
            assert_eq!(crashed.check(true).unwrap(), Vec::<String>::new(), "seed {seed}, after a crash");
            assert_eq!(pool.check(true).unwrap(), Vec::<String>::new(), "seed {seed}");
            let tags = |map: &Map, first: u64| {
                (first..first + 4).map(|lba| map.get(&lba).copied().unwrap_or(0)).collect::<Vec<_>>()
            };
            for first in [0, 512, 1024] {
                let head = ready(store.read(Lba(first), BlockCount(4))).unwrap();
                assert_eq!(crate::support::model::tags(&head.payload), tags(&map, first), "seed {seed}");
                for (number, then) in &snapshots {
                    let view = ready(store.open_snapshot(snapshot_id(*number))).unwrap();
                    let shown = ready(view.read(Lba(first), BlockCount(4))).unwrap();
                    assert_eq!(
                        crate::support::model::tags(&shown.payload),
                        tags(then, first),
                        "seed {seed}, snapshot {number}"
                    );
                }
            }
        }
    }
}
