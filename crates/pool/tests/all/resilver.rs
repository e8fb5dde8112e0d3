//! Replacing mirror legs and adding mirrors: under load, with crashes, and on files.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ballast_pool::sim::SimDisks;
use ballast_pool::*;

use crate::support::workload::{Workload, options};
use crate::support::*;

const META: u64 = 8 * MIB;
const EXTENTS: u64 = MIB + META + (512 << 10);

fn config(paths: &[PathBuf], sides: u8) -> PoolConfig {
    let device = |path: &PathBuf| DeviceConfig { path: path.clone(), size: Some(32 * MIB) };
    PoolConfig {
        name: String::from("mirrored"),
        devices: paths.iter().map(device).collect(),
        journal_bytes: Some(512 << 10),
        meta_bytes: Some(META),
        sides,
    }
}

fn select_devices(disks: &SimDisks, which: &[usize]) -> Vec<Arc<dyn Device>> {
    let all = disks.devices();
    which.iter().map(|at| Arc::clone(&all[*at])).collect()
}

fn open(disks: &SimDisks, which: &[usize]) -> Result<Pool, PoolError> {
    Pool::open_on(select_devices(disks, which), options())
}

fn states(pool: &Pool) -> Vec<SideState> {
    pool.stats().devices.iter().flat_map(|device| device.sides.iter().map(|side| side.state.clone())).collect()
}

fn all_online(pool: &Pool) -> bool {
    states(pool).iter().all(|state| *state == SideState::Online)
}

/// One random append, apply, batch or checkpoint. It never reopens the pool.
fn load(work: &mut Workload, rng: &mut Rng) {
    let at = work.lives.iter().rposition(|life| life.deleted.is_none()).unwrap();
    let pool = work.pool.clone().unwrap();
    let replica = pool.replica(volume(work.lives[at].volume)).unwrap();
    match rng.below(10) {
        0 => work.checkpoint(),
        1..4 => work.apply(at, &replica),
        4..7 => drop(pool.write_batch().unwrap()),
        _ => work.append(at, &replica),
    }
}

#[test]
fn a_replaced_leg_is_resilvered_under_load_and_resumes_after_a_crash() {
    let (mut points, mut resumed, mut violations) = (0, 0, Vec::new());
    for seed in 0..24 {
        let mut rng = Rng::new(seed ^ 0x5eed);
        let disks = SimDisks::new(&[EXTENTS + 1000 * 4096; 3]);
        // Half of the seeds use sparse files, of which only the preallocated part is used.
        let sparse = |disks: &SimDisks| {
            if seed % 2 == 1 {
                disks.set_host_limit(1 << 40);
            }
        };
        sparse(&disks);
        Pool::create_on(&select_devices(&disks, &[0, 1]), &config(&[], 2)).unwrap();
        let mut work = Workload::new(disks.clone(), open(&disks, &[0, 1]).unwrap(), seed);
        work.members = 2;
        for _ in 0..rng.below(150) {
            work.step();
        }
        if work.lives.iter().all(|life| life.deleted.is_some()) {
            work.create(1);
        }
        disks.record();
        disks.set_own_fates();
        work.pool.as_ref().unwrap().replace_side_on(0, 1, Arc::clone(&disks.devices()[2])).unwrap();
        let mut complete = usize::MAX;
        for _ in 0..60 {
            load(&mut work, &mut rng);
            let pool = work.pool.as_ref().unwrap();
            if rng.percent(60) && !pool.resilver_step().unwrap() {
                complete = complete.min(disks.events());
            }
        }
        work.pool = None;
        let mut crash_rng = rng.clone();
        disks.crashes(
            |_| rng.percent(15),
            |n| crash_rng.below(n),
            |point, left| {
                points += 1;
                sparse(&left);
                let mut run = || -> Result<(), String> {
                    let verify = |pool: Result<Pool, PoolError>, what: &str| -> Result<Pool, String> {
                        let pool = pool.map_err(|e| format!("{what}: {e}"))?;
                        work.verify(&pool, point).map_err(|e| format!("{what}: {e}"))?;
                        Ok(pool)
                    };
                    let lost = || OpenOptions { lost_sides: true, ..options() };
                    // An incomplete new leg never opens alone, even by force.
                    let alone = Pool::open_on(select_devices(&left.copy(), &[2]), lost());
                    if point < complete && alone.is_ok() && !all_online(&open(&left.copy(), &[0, 2]).unwrap()) {
                        return Err(String::from("an incomplete leg was accepted"));
                    }
                    // Until the new device has its label, the old one is still a leg.
                    let pool = match open(&left, &[0, 2]) {
                        Err(PoolError::BadLabel { .. }) => {
                            return verify(open(&left, &[0, 1]), "the old legs").map(drop);
                        }
                        pool => verify(pool, "both legs")?,
                    };
                    if let SideState::Resilvering { done: 1.., .. } = states(&pool)[1] {
                        resumed += 1;
                    }
                    while pool.resilver_step().unwrap() {}
                    if !all_online(&pool) {
                        return Err(format!("{:?}", states(&pool)));
                    }
                    drop(pool);
                    verify(Pool::open_on(select_devices(&left, &[2]), lost()), "the new leg").map(drop)
                };
                if let Err(what) = run() {
                    violations.push(format!("seed {seed}, crash point {point}: {what}"));
                }
            },
        );
    }
    println!("crash points {points}, resumed in the middle {resumed}");
    assert!(violations.is_empty(), "{}", violations.join("\n\n"));
    assert!(points > 300 && resumed > 50, "{points} {resumed}");
}

/// The power fails after the journal was copied. The last batch may be only on the current leg, and
/// is still valid.
#[test]
fn a_batch_that_a_crash_left_on_the_current_leg_reaches_the_resilvering_leg() {
    let disks = SimDisks::new(&[EXTENTS + 1200 * 4096; 3]);
    Pool::create_on(&select_devices(&disks, &[0, 1]), &config(&[], 2)).unwrap();
    let pool = open(&disks, &[0, 1]).unwrap();
    let store =
        ready(pool.create_replica(
            volume(1),
            ReplicaConfig { blocks: ballast_api::BlockCount(4096), user: bytes::Bytes::new() },
        ));
    let store = store.unwrap();
    let put = |index: u64| {
        let (tx, rx) = std::sync::mpsc::channel();
        store
            .append(vec![write(index, index * 8, &[index; 8])], Box::new(move |result| tx.send(result).unwrap()))
            .unwrap();
        while pool.write_batch().unwrap() {}
        rx.recv().unwrap().unwrap();
    };
    (1..=120).for_each(put);
    pool.replace_side_on(0, 1, Arc::clone(&disks.devices()[2])).unwrap();
    while !matches!(states(&pool)[1], SideState::Resilvering { done, .. } if done > EXTENTS + 2 * MIB) {
        assert!(pool.resilver_step().unwrap());
    }
    disks.record();
    disks.set_own_fates();
    (121..=123).for_each(put);
    let mut recovered_batches = 0;
    for trial in 0..40 {
        let mut crash_rng = Rng::new(trial);
        disks.crashes(
            |_| true,
            |n| crash_rng.below(n),
            |point, left| {
                let last = |pool: &Pool| pool.replica(volume(1)).unwrap().log_state().last;
                let pool = open(&left, &[0, 2]).unwrap();
                assert!(matches!(states(&pool)[1], SideState::Resilvering { done, .. } if done > EXTENTS));
                let shown = last(&pool);
                while pool.resilver_step().unwrap() {}
                assert!(all_online(&pool));
                drop(pool);
                let lost = OpenOptions { lost_sides: true, ..options() };
                let pool = Pool::open_on(select_devices(&left, &[2]), lost).unwrap();
                assert_eq!(last(&pool), shown, "trial {trial}, crash point {point}");
                assert_eq!(pool.check(true).unwrap(), Vec::<String>::new());
                recovered_batches += usize::from(point > 0 && shown != Some(mark(120)));
            },
        );
    }
    assert!(recovered_batches > 100, "{recovered_batches}");
}

#[test]
fn unsuitable_replacement_legs_are_refused() {
    let blocks = EXTENTS + 100 * 4096;
    let disks = SimDisks::new(&[blocks, blocks + 4096, blocks - 4096, blocks, blocks, blocks]);
    Pool::create_on(&select_devices(&disks, &[0, 1]), &config(&[], 2)).unwrap();
    Pool::create_on(&select_devices(&disks, &[3]), &config(&[], 1)).unwrap();
    disks.damage(4, 0, |page| page[0x438..0x43a].copy_from_slice(&[0x53, 0xef]));
    let pool = open(&disks, &[0, 1]).unwrap();
    let replace = |device, side, disk: usize| pool.replace_side_on(device, side, Arc::clone(&disks.devices()[disk]));
    assert!(matches!(replace(0, 1, 2), Err(PoolError::BadLabel { why, .. }) if why.contains("needs")));
    assert!(matches!(replace(0, 1, 3), Err(PoolError::ForeignDevice { found, .. }) if found.contains("pool")));
    assert!(matches!(replace(0, 1, 4), Err(PoolError::ForeignDevice { found, .. }) if found.contains("ext")));
    assert!(matches!(replace(0, 1, 0), Err(PoolError::Locked { .. })));
    assert!(matches!(replace(0, 2, 5), Err(PoolError::WrongSides { .. })));
    assert!(matches!(replace(1, 0, 5), Err(PoolError::WrongSides { .. })));
    assert!(all_online(&pool), "nothing was changed");
    replace(0, 1, 5).unwrap();
    assert!(
        matches!(replace(0, 0, 1), Err(PoolError::Io { .. } | PoolError::ForeignDevice { .. })),
        "the only current leg cannot be replaced"
    );
    while pool.resilver_step().unwrap() {}
    drop(pool);
    assert!(matches!(open(&disks, &[0, 1]), Err(PoolError::BadLabel { device, .. }) if device == "sim1"));
    assert!(all_online(&open(&disks, &[5, 0]).unwrap()));
}

#[test]
fn adding_a_mirror_completes_after_a_crash_at_any_point() {
    let sizes = [EXTENTS + 100 * 4096, EXTENTS + 130 * 4096, 2 * MIB + 100 * 4096, 2 * MIB + 200 * 4096];
    let disks = SimDisks::new(&sizes);
    for (given, sides) in [(3, 2), (4, 4), (2, 3)] {
        let all = disks.devices();
        assert!(matches!(Pool::create_on(&all[..given], &config(&[], sides)), Err(PoolError::WrongSides { .. })));
    }
    let start = |disks: &SimDisks, which: &[usize]| {
        Pool::open_or_create_on(select_devices(disks, which), &config(&[], 2), options())
    };
    disks.record();
    disks.set_own_fates();
    let pool = start(&disks, &[0, 1]).unwrap();
    let id = pool.id();
    // The smaller leg determines the capacity.
    assert_eq!(pool.stats().capacity_bytes, 100 * 4096);
    let vote = bytes::Bytes::from_static(b"vote");
    let created = disks.events();
    ready(replica(&pool, 1, 100).save_hard_state(vote.clone())).unwrap();
    pool.close().unwrap();
    assert!(matches!(start(&disks, &[0, 1, 2]), Err(PoolError::WrongSides { .. })));
    let before = disks.events();
    let pool = start(&disks, &[3, 0, 2, 1]).unwrap();
    assert!(pool.id() == id && pool.stats().devices.len() == 2, "{:?}", pool.stats());
    assert_eq!(states(&pool).len(), 4);
    let capacity = pool.stats().capacity_bytes;
    drop(pool);
    let mut rng = Rng::new(9);
    let mut points = [0; 2];
    disks.crashes(
        |_| true,
        |n| rng.below(n),
        |point, left| {
            let which: &[usize] = if point < before { &[0, 1] } else { &[0, 1, 2, 3] };
            points[usize::from(point >= before)] += 1;
            let pool = start(&left, which).unwrap_or_else(|e| panic!("crash point {point}: {e}"));
            assert!(point < created || pool.id() == id);
            assert!(all_online(&pool));
            if point >= before {
                assert_eq!(pool.replica(volume(1)).unwrap().hard_state(), Some(vote.clone()), "{point}");
                assert_eq!(pool.stats().capacity_bytes, capacity);
            }
        },
    );
    assert!(points.iter().all(|points| *points > 20), "{points:?}");
}

/// Real files and the pool's own threads.
#[test]
fn a_lost_file_is_replaced_while_the_pool_is_in_use() {
    let dir = tempfile::tempdir().unwrap();
    let [a, b, c, d] = ["a", "b", "c", "d"].map(|name| dir.path().join(name));
    let both = [a.clone(), b.clone()];
    let pool = Pool::open_or_create(&config(&both, 2), OpenOptions::default()).unwrap();
    let store = replica(&pool, 1, 100_000);
    for index in 1..=100 {
        append(&store, vec![write(index, index, &[index; 8])]).unwrap();
    }
    wait(store.apply(100, &[], None)).unwrap();
    drop(store);
    pool.close().unwrap();
    std::fs::remove_file(&b).unwrap();
    let refused = Pool::open(&both, OpenOptions::default()).unwrap_err();
    assert!(matches!(refused, PoolError::SideMissing { side: 1, .. }), "{refused}");
    let refused = Pool::open_or_create(&config(&both, 2), OpenOptions::default()).unwrap_err();
    assert!(matches!(refused, PoolError::SideMissing { .. }) && !b.exists(), "{refused}");
    let lost = OpenOptions { lost_sides: true, ..OpenOptions::default() };
    Pool::open_or_create(&config(&both, 2), lost).unwrap().close().unwrap();
    // The labels now record the leg as out.
    let slow = OpenOptions { resilver_rate: 32 * MIB, ..OpenOptions::default() };
    let pool = Pool::open_or_create(&config(&both, 2), slow).unwrap();
    assert!(matches!(&states(&pool)[..], [SideState::Online, SideState::Out { .. }]) && !b.exists());
    std::fs::File::create(&c).unwrap().set_len(32 * MIB).unwrap();
    let began = Instant::now();
    pool.replace_side(0, 1, &c).unwrap();
    let store = pool.replica(volume(1)).unwrap();
    let mut index = 100;
    let mut seen = false;
    while !all_online(&pool) {
        if index < 400 {
            index += 1;
            append(&store, vec![write(index, index, &[index; 8])]).unwrap();
        }
        seen |= matches!(states(&pool)[1], SideState::Resilvering { done: 1.., .. });
        assert!(began.elapsed() < Duration::from_secs(120), "{:?}", states(&pool));
    }
    // A sparse file is copied in full: here more than 20 MiB, at no more than 32 MiB/s.
    assert!(seen && began.elapsed() > Duration::from_millis(500), "{:?}", began.elapsed());
    wait(store.apply(index, &[], None)).unwrap();
    drop(store);
    pool.close().unwrap();
    std::fs::remove_file(&a).unwrap();

    // Another blank file replaces the lost leg at startup.
    std::fs::File::create(&d).unwrap().set_len(32 * MIB).unwrap();
    let next = config(&[d.clone(), c.clone()], 2);
    let refused = Pool::open_or_create(&next, OpenOptions::default()).unwrap_err();
    assert!(matches!(refused, PoolError::SideMissing { side: 0, .. }), "{refused}");
    let lost = OpenOptions { lost_sides: true, ..OpenOptions::default() };
    let pool = Pool::open_or_create(&next, lost).unwrap();
    while !all_online(&pool) {
        assert!(began.elapsed() < Duration::from_secs(240), "{:?}", states(&pool));
        std::thread::sleep(Duration::from_millis(5));
    }
    let store = pool.replica(volume(1)).unwrap();
    for at in 1..=index {
        assert_eq!(read(&store, at, 1).payload, block(at));
    }
    assert_eq!(pool.check(true).unwrap(), Vec::<String>::new());
    drop(store);
    pool.close().unwrap();
    let report = inspect(&[c, d], true).unwrap();
    assert!(report.problems.is_empty(), "{report}");
}

/// The administrator passes the same replacement options at every start.
#[test]
fn a_healthy_leg_is_replaced_across_restarts() {
    let dir = tempfile::tempdir().unwrap();
    let [a, b, c] = ["a", "b", "c"].map(|name| dir.path().join(name));
    let pool = Pool::open_or_create(&config(&[a.clone(), b.clone()], 2), OpenOptions::default()).unwrap();
    let store = replica(&pool, 1, 100_000);
    append(&store, vec![write(1, 1, &[1; 8])]).unwrap();
    drop(store);
    pool.close().unwrap();
    let next = config(&[c.clone(), b.clone()], 2);
    let refused = Pool::open_or_create(&next, OpenOptions::default()).unwrap_err();
    assert!(matches!(refused, PoolError::SideMissing { side: 0, .. }), "{refused}");
    for start in 0..4 {
        let leaving = std::slice::from_ref(&a);
        let pool = Pool::open_replacing(&next, leaving, OpenOptions::default()).unwrap();
        assert!(pool.replace_leaving(&next, leaving).unwrap());
        let sides = pool.stats().devices[0].sides.clone();
        assert_eq!(
            sides.iter().map(|side| side.name.clone()).collect::<Vec<_>>(),
            [&c, &b].map(|p| p.display().to_string())
        );
        let store = pool.replica(volume(1)).unwrap();
        wait(store.apply(1, &[], None)).unwrap();
        assert_eq!(read(&store, 1, 1).payload, block(1));
        drop(store);
        // The first resilver is interrupted immediately.
        let began = Instant::now();
        while start > 0 && !all_online(&pool) {
            assert!(began.elapsed() < Duration::from_secs(120), "{:?}", states(&pool));
            std::thread::sleep(Duration::from_millis(5));
        }
        pool.close().unwrap();
        match start {
            1 => assert_eq!(wipe(&a).unwrap(), Wiped::Label),
            2 => std::fs::remove_file(&a).unwrap(),
            _ => {}
        }
    }
}

#[test]
fn a_replaced_leg_can_start_the_pool_when_the_other_one_is_lost() {
    let dir = tempfile::tempdir().unwrap();
    let [old, other, new] = ["old", "other", "new"].map(|name| dir.path().join(name));
    let pool = Pool::open_or_create(&config(&[old.clone(), other.clone()], 2), OpenOptions::default()).unwrap();
    append(&replica(&pool, 1, 100_000), vec![write(1, 1, &[1; 8])]).unwrap();
    let old = [old];
    assert!(pool.replace_leaving(&config(&[new, other], 2), &old).unwrap());
    pool.close().unwrap();
    assert!(matches!(Pool::open(&old, OpenOptions::default()), Err(PoolError::SideMissing { .. })));
    let pool = Pool::open(&old, OpenOptions { lost_sides: true, ..OpenOptions::default() }).unwrap();
    let store = pool.replica(volume(1)).unwrap();
    wait(store.apply(1, &[], None)).unwrap();
    assert_eq!(read(&store, 1, 1).payload, block(1));
}

#[test]
fn new_devices_replace_the_legs_that_are_out_whichever_place_they_are_given_in() {
    let dir = tempfile::tempdir().unwrap();
    let [a, b, c, d, new_b, new_d] = ["a", "b", "c", "d", "new-b", "new-d"].map(|name| dir.path().join(name));
    let pool = Pool::open_or_create(&config(&[a.clone(), b.clone(), c.clone(), d.clone()], 2), OpenOptions::default());
    pool.unwrap().close().unwrap();
    let pool = Pool::open(&[a.clone(), c.clone()], OpenOptions { lost_sides: true, ..OpenOptions::default() }).unwrap();
    assert!(pool.replace_leaving(&config(&[new_b.clone(), a.clone(), new_d.clone(), c.clone()], 2), &[b, d]).unwrap());
    let names: Vec<String> = pool.stats().devices.iter().flat_map(|d| d.sides.iter().map(|s| s.name.clone())).collect();
    assert_eq!(names, [a, new_b, c, new_d].map(|path| path.display().to_string()));
}

/// Two legs, one of them dead, are replaced while another mirror is added.
#[test]
fn each_new_device_takes_its_intended_position() {
    let dir = tempfile::tempdir().unwrap();
    let [a, b, c, d, new_a, new_c, e, f] =
        ["a", "b", "c", "d", "new-a", "new-c", "e", "f"].map(|name| dir.path().join(name));
    let pool = Pool::open_or_create(&config(&[a.clone(), b.clone(), c.clone(), d.clone()], 2), OpenOptions::default());
    pool.unwrap().close().unwrap();
    // The first device fails and is recorded as out.
    std::fs::remove_file(&a).unwrap();
    let rest = [b.clone(), c.clone(), d.clone()];
    let lost = OpenOptions { lost_sides: true, ..OpenOptions::default() };
    Pool::open(&rest, lost).unwrap().close().unwrap();
    let next = config(&[new_a.clone(), b.clone(), new_c.clone(), d.clone(), e.clone(), f.clone()], 2);
    let leaving = [a, c];
    let began = Instant::now();
    let pool = Pool::open_replacing(&next, &leaving, OpenOptions::default()).unwrap();
    while !pool.replace_leaving(&next, &leaving).unwrap() || !all_online(&pool) {
        assert!(began.elapsed() < Duration::from_secs(120), "{:?}", states(&pool));
        std::thread::sleep(Duration::from_millis(5));
    }
    let names: Vec<String> = pool.stats().devices.iter().flat_map(|d| d.sides.iter().map(|s| s.name.clone())).collect();
    assert_eq!(names, [&new_a, &b, &new_c, &d, &e, &f].map(|path| path.display().to_string()));
    pool.close().unwrap();
    Pool::open_replacing(&next, &leaving, OpenOptions::default()).unwrap().close().unwrap();
}

/// The smaller leg must still fit when it returns.
#[test]
fn a_mirror_does_not_grow_while_a_leg_is_missing() {
    let dir = tempfile::tempdir().unwrap();
    let [small, large] = ["small", "large"].map(|name| dir.path().join(name));
    std::fs::File::create(&small).unwrap().set_len(32 * MIB).unwrap();
    std::fs::File::create(&large).unwrap().set_len(48 * MIB).unwrap();
    let both = config(&[small.clone(), large.clone()], 2);
    Pool::open_or_create(&both, OpenOptions::default()).unwrap().close().unwrap();
    let lost = OpenOptions { lost_sides: true, ..OpenOptions::default() };
    let pool = Pool::open(std::slice::from_ref(&large), lost).unwrap();
    let capacity = pool.stats().capacity_bytes;
    pool.close().unwrap();
    assert_eq!(wipe(&small).unwrap(), Wiped::Label);
    let pool = Pool::open_or_create(&both, OpenOptions::default()).unwrap();
    assert_eq!(pool.stats().capacity_bytes, capacity);
    pool.close().unwrap();
}
