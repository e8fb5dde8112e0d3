//! Creating a pool at its first start. An interrupted creation restarts, and nothing that was in
//! use is wiped.

use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use ballast_pool::sim::SimDisks;
use ballast_pool::*;

use crate::support::*;

fn config(paths: &[PathBuf]) -> PoolConfig {
    let device = |path: &PathBuf| DeviceConfig { path: path.clone(), size: Some(32 * MIB) };
    PoolConfig {
        name: String::from("new"),
        devices: paths.iter().map(device).collect(),
        journal_bytes: Some(MIB),
        meta_bytes: Some(8 * MIB),
        ..PoolConfig::default()
    }
}

fn start(paths: &[PathBuf]) -> Result<Pool, PoolError> {
    Pool::open_or_create(&config(paths), OpenOptions::default())
}

fn write_marker(pool: &Pool) {
    let replica = replica(pool, 1, 100);
    append(&replica, vec![write(1, 7, &[3])]).unwrap();
    wait(replica.apply(1, &[], None)).unwrap();
}

fn has_marker(pool: &Pool) -> bool {
    read(&pool.replica(volume(1)).unwrap(), 7, 1).payload == block(3)
}

fn two_paths(dir: &Path) -> [PathBuf; 2] {
    ["a", "b"].map(|name| dir.join(name))
}

#[test]
fn the_first_start_creates_the_pool_and_later_ones_open_it() {
    let dir = tempfile::tempdir().unwrap();
    let paths = two_paths(dir.path());
    let pool = start(&paths).unwrap();
    let id = pool.id();
    write_marker(&pool);
    assert!(matches!(start(&paths), Err(PoolError::Locked { .. })));
    pool.close().unwrap();
    // The order of the devices does not matter, nor does their configured size.
    let [a, b] = paths.clone();
    let pool = start(&[b, a]).unwrap();
    assert!(pool.id() == id && has_marker(&pool));
    pool.close().unwrap();
    // A pool that `pool create` wrote to an existing blank file opens too.
    let blank = dir.path().join("c");
    std::fs::File::create(&blank).unwrap().set_len(32 * MIB).unwrap();
    let created = Pool::create(&config(std::slice::from_ref(&blank))).unwrap();
    assert_eq!(start(std::slice::from_ref(&blank)).unwrap().id(), created);
    // An existing file of length 0.
    let empty = dir.path().join("d");
    std::fs::File::create(&empty).unwrap();
    start(&[empty]).unwrap().close().unwrap();
}

#[test]
fn devices_that_are_neither_blank_nor_a_whole_pool_are_not_modified() {
    let dir = tempfile::tempdir().unwrap();
    let paths = two_paths(dir.path());
    let pool = start(&paths).unwrap();
    write_marker(&pool);
    pool.close().unwrap();
    let [a, b] = paths.clone();
    let kept = |path: &Path| std::fs::read(path).unwrap();
    let before = [kept(&a), kept(&b)];
    let blank = dir.path().join("blank");
    let create_blank = || std::fs::File::create(&blank).unwrap().set_len(32 * MIB).unwrap();

    // One device is missing or has been swapped.
    assert!(matches!(start(std::slice::from_ref(&a)), Err(PoolError::DeviceMissing { index: 1, .. })));
    let missing = dir.path().join("missing");
    assert!(matches!(start(&[a.clone(), missing.clone()]), Err(PoolError::Io { .. })));
    assert!(!missing.exists(), "no file is created in its place");
    create_blank();
    assert!(matches!(start(&[a.clone(), blank.clone()]), Err(PoolError::DeviceMissing { index: 1, .. })));
    assert!(matches!(start(&[blank.clone(), b.clone()]), Err(PoolError::DeviceMissing { index: 0, .. })));
    assert!(kept(&blank).iter().all(|byte| *byte == 0));

    // Foreign data, even beside a blank device.
    let ext4 = dir.path().join("ext4");
    create_blank();
    std::fs::copy(&blank, &ext4).unwrap();
    let file = std::fs::OpenOptions::new().write(true).open(&ext4).unwrap();
    file.write_all_at(&[0x53, 0xef], 0x438).unwrap();
    let refused = start(&[blank.clone(), ext4]).unwrap_err().to_string();
    assert!(refused.contains("ext2/3/4"), "{refused}");
    assert!(kept(&blank).iter().all(|byte| *byte == 0));

    // A used device with damaged labels is not mistaken for an unfinished one, alone or with the
    // other.
    let file = std::fs::OpenOptions::new().write(true).open(&b).unwrap();
    for offset in [0, 64 << 10] {
        file.write_all_at(&[0; 512], offset).unwrap();
    }
    let damaged = kept(&b);
    assert!(matches!(start(&paths), Err(PoolError::BadLabel { .. })));
    assert!(matches!(start(std::slice::from_ref(&b)), Err(PoolError::ForeignDevice { .. })));
    assert!(matches!(Pool::create(&config(std::slice::from_ref(&b))), Err(PoolError::ForeignDevice { .. })));
    assert_eq!(kept(&a), before[0]);
    assert_eq!(kept(&b), damaged);
    file.write_all_at(&before[1][..512], 0).unwrap();
    assert!(has_marker(&start(&paths).unwrap()));
}

#[test]
fn a_creation_restarts_after_a_crash_at_any_point() {
    let config = config(&[]);
    let mut points = 0;
    for seed in 0..40 {
        let mut rng = Rng::new(seed);
        let disks = SimDisks::new(&[16 * MIB, 12 * MIB, 12 * MIB][..1 + seed as usize % 3]);
        disks.record();
        // Half of the seeds start from an earlier attempt that also crashed.
        let disks = if seed % 2 == 0 { disks } else { crashed_once(&disks, &config, &mut rng) };
        let id = Pool::create_on(&disks.devices(), &config).unwrap();
        let (last, mut choice) = (disks.events(), rng.clone());
        disks.crashes(
            |_| true,
            |n| choice.below(n),
            |point, disks| {
                points += 1;
                let options = || OpenOptions { manual: true, ..OpenOptions::default() };
                let start = || Pool::open_or_create_on(disks.devices(), &config, options());
                let pool = start().unwrap_or_else(|error| panic!("seed {seed}, point {point} of {last}: {error}"));
                let created = pool.id();
                assert!(point < last || created == id, "a complete pool is kept");
                let vote = bytes::Bytes::from_static(b"vote");
                ready(replica(&pool, 1, 100).save_hard_state(vote.clone())).unwrap();
                pool.close().unwrap();
                let pool = start().unwrap();
                let kept = pool.replica(volume(1)).unwrap().hard_state();
                assert!(pool.id() == created && kept == Some(vote), "seed {seed}, point {point}");
            },
        );
    }
    assert!(points > 400, "{points}");
}

fn crashed_once(disks: &SimDisks, config: &PoolConfig, rng: &mut Rng) -> SimDisks {
    Pool::create_on(&disks.devices(), config).unwrap();
    // Crash before the last label, which may complete the pool.
    let at = rng.below(disks.events() as u64 - 2) as usize;
    let mut left = None;
    disks.crashes(|point| point == at, |n| rng.below(n), |_, disks| left = Some(disks));
    let left = left.unwrap();
    left.record();
    left
}

#[test]
fn a_description_survives_checkpoints_and_restarts_and_needs_its_replica() {
    let dir = tempfile::tempdir().unwrap();
    let paths = two_paths(dir.path());
    let pool = start(&paths).unwrap();
    assert!(pool.set_description(volume(1), vec![1]).is_err());
    write_marker(&pool);
    assert_eq!(pool.description(volume(1)).unwrap(), [0; 0]);
    pool.set_description(volume(1), vec![1; 200_000]).unwrap();
    pool.set_description(volume(1), vec![2; 9000]).unwrap();
    assert!(pool.set_description(volume(1), vec![3; 1 << 20]).is_err());
    pool.close().unwrap();
    let pool = start(&paths).unwrap();
    assert!(pool.description(volume(1)).unwrap() == [2; 9000] && has_marker(&pool));
    pool.close().unwrap();
}
