//! Foreign or altered devices are refused with a clear error, and are not written to.

use std::sync::Arc;

use ballast_api::{BlockCount, Lba};
use ballast_pool::sim::SimDisks;
use ballast_pool::*;

use crate::support::workload::options;
use crate::support::*;

/// Asserts that opening fails without writing to any of these disks.
fn refused(disks: &[&SimDisks], devices: Vec<Arc<dyn Device>>) -> PoolError {
    disks.iter().for_each(|disks| disks.record());
    let error = Pool::open_on(devices, options()).unwrap_err();
    assert!(disks.iter().all(|disks| disks.events() == 0), "a disk was written to despite the error: {error}");
    error
}

/// Like [`refused`], and also for a start that may create a pool.
fn always_refused(disks: &[&SimDisks], devices: Vec<Arc<dyn Device>>) -> PoolError {
    let error = refused(disks, devices.clone());
    let also = Pool::open_or_create_on(devices, &small_config("devices"), options()).unwrap_err();
    assert!(disks.iter().all(|disks| disks.events() == 0), "a disk was written to despite the error: {also}");
    error
}

fn assert_mentions(error: &PoolError, words: &[&str]) {
    let text = error.to_string();
    assert!(words.iter().all(|word| text.contains(word)), "{text}");
}

const SIZES: [u64; 3] = [32 * MIB, 24 * MIB, 24 * MIB];

/// A closed pool of three devices with some data.
fn used_pool() -> SimDisks {
    let disks = create_sim_pool(&SIZES);
    let pool = Pool::open_on(disks.devices(), options()).unwrap();
    let store = create(&pool, 1);
    (0..9).for_each(|nth| put(&pool, &store, nth, &[nth + 1]));
    drop(store);
    pool.close().unwrap();
    disks
}

fn assert_intact(disks: &SimDisks) {
    let pool = Pool::open_on(disks.devices(), options()).unwrap();
    let store = pool.replica(volume(1)).unwrap();
    (0..9).for_each(|nth| assert_eq!(ready(store.read(Lba(nth), BlockCount(1))).unwrap().payload, block(nth + 1)));
}

#[test]
fn wrong_devices_get_distinct_errors_and_are_not_written_to() {
    let (disks, other) = (used_pool(), used_pool());
    let [a, b, c]: [Arc<dyn Device>; 3] = disks.devices().try_into().unwrap();
    let foreign = other.devices().remove(1);
    let both = [&disks, &other];

    // A device is missing, or another pool's device replaces it or is added.
    assert_mentions(&always_refused(&both, vec![a.clone(), b.clone()]), &["device 2 of 3 is missing"]);
    assert_mentions(&always_refused(&both, vec![c.clone(), b.clone()]), &["device 0 of 3 is missing"]);
    assert_mentions(&always_refused(&both, vec![a.clone(), foreign.clone(), c.clone()]), &["it belongs to pool"]);
    assert_mentions(&always_refused(&both, vec![a.clone(), b.clone(), c.clone(), foreign]), &["it belongs to pool"]);
    // A duplicate device, such as a disk snapshot.
    let copy = disks.copy();
    let twice = vec![a.clone(), b.clone(), copy.devices().remove(1)];
    assert_mentions(&always_refused(&[&disks, &copy], twice), &["two devices have the same position, 1"]);

    // A foreign file system, and a blank device.
    let unrelated = SimDisks::new(&[24 * MIB, 24 * MIB]);
    unrelated.damage(0, 0, |page| page[0x438..0x43a].copy_from_slice(&[0x53, 0xef]));
    let [ext4, blank]: [Arc<dyn Device>; 2] = unrelated.devices().try_into().unwrap();
    let all = [&disks, &unrelated];
    assert_mentions(
        &always_refused(&all, vec![a.clone(), b.clone(), ext4]),
        &["sim0: it has no pool label", "ext2/3/4"],
    );
    assert_mentions(&always_refused(&all, vec![a, b, blank]), &["sim1: it has no pool label", "blank"]);
    assert_intact(&disks);

    // A member was partitioned, which leaves its second label.
    let taken = used_pool();
    taken.damage(1, 0, |page| page[512..520].copy_from_slice(b"EFI PART"));
    assert_mentions(&always_refused(&[&taken], taken.devices()), &["sim1 carries data", "GPT"]);
}

#[test]
fn an_unreadable_label_falls_back_to_the_second_copy() {
    let disks = used_pool();
    disks.make_unreadable(1, 0);
    assert_intact(&disks);
}

/// Modifies both copies of a label, and recomputes their checksums.
fn change_label(disks: &SimDisks, disk: usize, change: impl Fn(&mut [u8])) {
    for offset in [0, 64 << 10] {
        disks.damage(disk, offset, |label| {
            change(label);
            let crc = crc32fast::hash(&label[..4092]);
            label[4092..].copy_from_slice(&crc.to_le_bytes());
        });
    }
}

#[test]
fn newer_and_unfinished_pools_are_not_written_to() {
    let newer = used_pool();
    change_label(&newer, 1, |label| label[8] = 77);
    assert_mentions(
        &always_refused(&[&newer], newer.devices()),
        &["sim1: format version 77", "Use the program that wrote it"],
    );
    change_label(&newer, 1, |label| label[8] = 2);
    assert_intact(&newer);

    // Creation was interrupted before the last device got its label.
    let half = create_sim_pool(&SIZES);
    [0, 64 << 10].iter().for_each(|offset| half.damage(2, *offset, |label| label.fill(0)));
    assert_mentions(&refused(&[&half], half.devices()), &["sim2", "interrupted", "--create"]);
    Pool::open_or_create_on(half.devices(), &small_config("devices"), options()).unwrap().close().unwrap();

    // Both superblocks are damaged.
    let damaged = used_pool();
    [4 << 10, 68 << 10].iter().for_each(|offset| damaged.damage(1, *offset, |block| block[50] ^= 1));
    assert_mentions(&always_refused(&[&damaged], damaged.devices()), &["sim1: both superblocks are damaged"]);
}

#[test]
fn a_device_that_shrank_is_refused_and_one_that_grew_is_used() {
    let disks = used_pool();
    for (size, words) in [
        (20 * MIB, ["it has 20971520 bytes, its label says 25165824"]),
        (100 << 10, ["it has only 102400 bytes"]),
        (0, ["it has only 0 bytes"]),
    ] {
        let short = disks.resized(&[SIZES[0], size, SIZES[2]]);
        assert_mentions(&always_refused(&[&short], short.devices()), &["sim1"]);
        assert_mentions(&refused(&[&short], short.devices()), &words);
    }
    assert_intact(&disks);

    let capacity = |disks: &SimDisks| Pool::open_on(disks.devices(), options()).unwrap().stats().capacity_bytes;
    let before = capacity(&disks);
    let larger = disks.resized(&[SIZES[0], 100 * MIB + 512, SIZES[2]]);
    assert_eq!(capacity(&larger), before + 76 * MIB);
    assert_intact(&larger);
    // Fill the pool into the new space, and reopen it.
    let pool = Pool::open_on(larger.devices(), options()).unwrap();
    let store = pool.replica(volume(1)).unwrap();
    let tags: Vec<u64> = (1..=250).collect();
    for nth in 0..(before + 60 * MIB) / 4096 / 250 {
        // The log keeps them all.
        put(&pool, &store, 9 + nth % 30 * 250, &tags);
    }
    assert!(pool.stats().allocated_bytes > before, "{:?}", pool.stats());
    drop(store);
    pool.close().unwrap();
    assert_intact(&larger);
    assert_eq!(Pool::open_on(larger.devices(), options()).unwrap().check(true).unwrap(), Vec::<String>::new());
    // The old size is now too small.
    let short = larger.resized(&SIZES);
    assert_mentions(&refused(&[&short], short.devices()), &["its label says 104857600"]);

    // The metadata space grows too, and keeps its pages through further growth.
    let (mut grown, mut metadata) = (larger, 0);
    for (first, second) in [(SIZES[0], 4 << 30), (8 << 30, 4 << 30), (8 << 30, 64 << 30)] {
        grown = grown.resized(&[first, second, SIZES[2]]);
        let pool = Pool::open_on(grown.devices(), options()).unwrap();
        let stats = pool.stats();
        assert!(stats.capacity_bytes > (first + second) / 10 * 9 && stats.metadata_bytes > metadata, "{stats:?}");
        assert_eq!(stats.deleted_bytes, 0);
        metadata = stats.metadata_bytes;
        // One leaf for each block, until the first region is too small.
        let sparse = replica(&pool, 50 + (first >> 33) as u8 + (second >> 35) as u8, 1 << 30);
        (0..1500).for_each(|leaf| put(&pool, &sparse, leaf * 512, &tags[..200]));
        drop(sparse);
        pool.close().unwrap();
        assert_eq!(Pool::open_on(grown.devices(), options()).unwrap().check(false).unwrap(), Vec::<String>::new());
    }
}

/// Each device was closed cleanly at the time of its copy, so nothing appears to be missing.
#[test]
fn a_device_restored_from_an_old_copy_is_refused() {
    let disks = used_pool();
    let before = disks.copy();
    let pool = Pool::open_on(disks.devices(), options()).unwrap();
    let store = pool.replica(volume(1)).unwrap();
    (0..4).for_each(|_| put(&pool, &store, 3, &[77]));
    let crashed = disks.copy();
    drop(store);
    pool.close().unwrap();
    for (disks, old) in [&disks, &crashed].into_iter().flat_map(|disks| (0..3).map(move |old| (disks, old))) {
        let mut devices = disks.devices();
        devices[old] = before.devices().remove(old);
        assert_mentions(&always_refused(&[disks, &before], devices.clone()), &["as it was at opening", "restore all"]);
        // The check precedes any expansion.
        let blank = SimDisks::new(&[24 * MIB]);
        blank.record();
        devices.extend(blank.devices());
        let error = Pool::open_or_create_on(devices, &small_config("devices"), options()).unwrap_err();
        assert_mentions(&error, &["as it was at opening"]);
        assert!([disks, &before, &blank].iter().all(|disks| disks.events() == 0));
    }
    let pool = Pool::open_on(disks.devices(), options()).unwrap();
    assert_eq!(ready(pool.replica(volume(1)).unwrap().read(Lba(3), BlockCount(1))).unwrap().payload, block(77));
    assert_intact(&before);
}

#[test]
fn a_mirror_leg_restored_from_an_old_copy_is_refused() {
    let disks = SimDisks::new(&[32 * MIB; 2]);
    Pool::create_on(&disks.devices(), &PoolConfig { sides: 2, ..small_config("devices") }).unwrap();
    let pool = Pool::open_on(disks.devices(), options()).unwrap();
    let store = create(&pool, 1);
    put(&pool, &store, 3, &[7]);
    drop(store);
    pool.close().unwrap();
    let closed = disks.copy();
    // The only writes are those of opening and closing.
    let pool = Pool::open_on(disks.devices(), options()).unwrap();
    let crashed = disks.copy();
    pool.close().unwrap();
    for (now, before, old) in [(&disks, &closed), (&disks, &crashed), (&crashed, &closed)]
        .into_iter()
        .flat_map(|(now, before)| (0..2).map(move |old| (now, before, old)))
    {
        let mut devices = now.devices();
        devices[old] = before.devices().remove(old);
        let error = always_refused(&[now, before], devices);
        assert_mentions(&error, &[&format!("sim{old}"), "an outdated copy of a mirror leg", "--lost-sides once"]);
    }
    // Follow the advice in the error.
    let options = OpenOptions { lost_sides: true, ..options() };
    let pool = Pool::open_on(vec![disks.devices().remove(1)], options).unwrap();
    assert_eq!(ready(pool.replica(volume(1)).unwrap().read(Lba(3), BlockCount(1))).unwrap().payload, block(7));
}
