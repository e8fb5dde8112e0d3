//! Devices that are not those of the pool, or not as they were: refused with a clear word, and not written to.

use std::sync::Arc;

use ballast_api::{BlockCount, Lba};
use ballast_pool::sim::SimDisks;
use ballast_pool::*;

use crate::support::workload::options;
use crate::support::*;

/// Opens what is not a whole pool: it must say so, and write nothing to any of these disks.
fn refused(disks: &[&SimDisks], devices: Vec<Arc<dyn Device>>) -> PoolError {
    disks.iter().for_each(|disks| disks.record());
    let error = Pool::open_on(devices, options()).unwrap_err();
    assert!(disks.iter().all(|disks| disks.events() == 0), "written to, although: {error}");
    error
}

/// The same, also for a start that makes pools where there are none.
fn always_refused(disks: &[&SimDisks], devices: Vec<Arc<dyn Device>>) -> PoolError {
    let error = refused(disks, devices.clone());
    let also = Pool::open_or_create_on(devices, &small_config("devices"), options()).unwrap_err();
    assert!(disks.iter().all(|disks| disks.events() == 0), "written to, although: {also}");
    error
}

fn says(error: &PoolError, words: &[&str]) {
    let text = error.to_string();
    assert!(words.iter().all(|word| text.contains(word)), "{text}");
}

const SIZES: [u64; 3] = [32 * MIB, 24 * MIB, 24 * MIB];

/// A pool of three that was in use.
fn used() -> SimDisks {
    let disks = make_on(&SIZES);
    let pool = Pool::open_on(disks.devices(), options()).unwrap();
    let one = create(&pool, 1);
    (0..9).for_each(|nth| put(&pool, &one, nth, &[nth + 1]));
    drop(one);
    pool.close().unwrap();
    disks
}

fn is_whole(disks: &SimDisks) {
    let pool = Pool::open_on(disks.devices(), options()).unwrap();
    let one = pool.replica(volume(1)).unwrap();
    (0..9).for_each(|nth| assert_eq!(ready(one.read(Lba(nth), BlockCount(1))).unwrap().payload, block(nth + 1)));
}

#[test]
fn wrong_devices_are_told_apart_and_not_written_to() {
    let (disks, other) = (used(), used());
    let [a, b, c]: [Arc<dyn Device>; 3] = disks.devices().try_into().unwrap();
    let foreign = other.devices().remove(1);
    let both = [&disks, &other];

    // One is missing, or another pool's is in its place, or beside it.
    says(&always_refused(&both, vec![a.clone(), b.clone()]), &["device 2 of 3 is missing"]);
    says(&always_refused(&both, vec![c.clone(), b.clone()]), &["device 0 of 3 is missing"]);
    says(&always_refused(&both, vec![a.clone(), foreign.clone(), c.clone()]), &["it belongs to pool"]);
    says(&always_refused(&both, vec![a.clone(), b.clone(), c.clone(), foreign]), &["it belongs to pool"]);
    // A copy of one, as a snapshot of a disk is.
    let copy = disks.copy();
    let twice = vec![a.clone(), b.clone(), copy.devices().remove(1)];
    says(&always_refused(&[&disks, &copy], twice), &["two devices have the same position, 1"]);

    // Somebody's file system, and one that is blank.
    let strangers = SimDisks::new(&[24 * MIB, 24 * MIB]);
    strangers.damage(0, 0, |page| page[0x438..0x43a].copy_from_slice(&[0x53, 0xef]));
    let [ext4, blank]: [Arc<dyn Device>; 2] = strangers.devices().try_into().unwrap();
    let all = [&disks, &strangers];
    says(&always_refused(&all, vec![a.clone(), b.clone(), ext4]), &["sim0: it has no pool label", "ext2/3/4"]);
    says(&always_refused(&all, vec![a, b, blank]), &["sim1: it has no pool label", "blank"]);
    is_whole(&disks);

    // Somebody has partitioned a pool's disk, which leaves the second label.
    let taken = used();
    taken.damage(1, 0, |page| page[512..520].copy_from_slice(b"EFI PART"));
    says(&always_refused(&[&taken], taken.devices()), &["sim1 carries data", "GPT"]);
}

#[test]
fn one_label_that_cannot_be_read_is_made_good_by_the_other() {
    let disks = used();
    disks.make_unreadable(1, 0);
    is_whole(&disks);
}

/// Changes a label and makes its checksum right.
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
    let newer = used();
    change_label(&newer, 1, |label| label[8] = 77);
    says(&always_refused(&[&newer], newer.devices()), &["sim1: format version 77", "Use the program that wrote it"]);
    change_label(&newer, 1, |label| label[8] = 2);
    is_whole(&newer);

    // Its making was interrupted before the last device had its label.
    let half = make_on(&SIZES);
    [0, 64 << 10].iter().for_each(|offset| half.damage(2, *offset, |label| label.fill(0)));
    says(&refused(&[&half], half.devices()), &["sim2", "interrupted", "--create"]);
    Pool::open_or_create_on(half.devices(), &small_config("devices"), options()).unwrap().close().unwrap();

    // Both superblocks.
    let damaged = used();
    [4 << 10, 68 << 10].iter().for_each(|offset| damaged.damage(1, *offset, |block| block[50] ^= 1));
    says(&always_refused(&[&damaged], damaged.devices()), &["sim1: both superblocks are damaged"]);
}

#[test]
fn a_device_that_shrank_is_refused_and_one_that_grew_is_used() {
    let disks = used();
    for (size, words) in [
        (20 * MIB, ["it has 20971520 bytes, its label says 25165824"]),
        (100 << 10, ["it has only 102400 bytes"]),
        (0, ["it has only 0 bytes"]),
    ] {
        let short = disks.resized(&[SIZES[0], size, SIZES[2]]);
        says(&always_refused(&[&short], short.devices()), &["sim1"]);
        says(&refused(&[&short], short.devices()), &words);
    }
    is_whole(&disks);

    let capacity = |disks: &SimDisks| Pool::open_on(disks.devices(), options()).unwrap().stats().capacity_bytes;
    let before = capacity(&disks);
    let larger = disks.resized(&[SIZES[0], 100 * MIB + 512, SIZES[2]]);
    assert_eq!(capacity(&larger), before + 76 * MIB);
    is_whole(&larger);
    // Filled to the new end, and opened again.
    let pool = Pool::open_on(larger.devices(), options()).unwrap();
    let one = pool.replica(volume(1)).unwrap();
    let tags: Vec<u64> = (1..=250).collect();
    for nth in 0..(before + 60 * MIB) / 4096 / 250 {
        // The log keeps them all.
        put(&pool, &one, 9 + nth % 30 * 250, &tags);
    }
    assert!(pool.stats().allocated_bytes > before, "{:?}", pool.stats());
    drop(one);
    pool.close().unwrap();
    is_whole(&larger);
    assert_eq!(Pool::open_on(larger.devices(), options()).unwrap().check(true).unwrap(), Vec::<String>::new());
    // From now on it is too small at its old size.
    let short = larger.resized(&SIZES);
    says(&refused(&[&short], short.devices()), &["its label says 104857600"]);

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

/// Each of them was closed cleanly at that time, so nothing seems to be missing.
#[test]
fn a_device_that_was_put_back_as_it_was_is_refused() {
    let disks = used();
    let before = disks.copy();
    let pool = Pool::open_on(disks.devices(), options()).unwrap();
    let one = pool.replica(volume(1)).unwrap();
    (0..4).for_each(|_| put(&pool, &one, 3, &[77]));
    let crashed = disks.copy();
    drop(one);
    pool.close().unwrap();
    for (disks, old) in [&disks, &crashed].into_iter().flat_map(|disks| (0..3).map(move |old| (disks, old))) {
        let mut devices = disks.devices();
        devices[old] = before.devices().remove(old);
        says(&always_refused(&[disks, &before], devices.clone()), &["as it was at opening", "restore all"]);
        // Nor does the pool grow before that is found out.
        let blank = SimDisks::new(&[24 * MIB]);
        blank.record();
        devices.extend(blank.devices());
        let error = Pool::open_or_create_on(devices, &small_config("devices"), options()).unwrap_err();
        says(&error, &["as it was at opening"]);
        assert!([disks, &before, &blank].iter().all(|disks| disks.events() == 0));
    }
    let pool = Pool::open_on(disks.devices(), options()).unwrap();
    assert_eq!(ready(pool.replica(volume(1)).unwrap().read(Lba(3), BlockCount(1))).unwrap().payload, block(77));
    is_whole(&before);
}

#[test]
fn so_is_a_side_of_a_mirror() {
    let disks = SimDisks::new(&[32 * MIB; 2]);
    Pool::create_on(&disks.devices(), &PoolConfig { sides: 2, ..small_config("devices") }).unwrap();
    let pool = Pool::open_on(disks.devices(), options()).unwrap();
    let one = create(&pool, 1);
    put(&pool, &one, 3, &[7]);
    drop(one);
    pool.close().unwrap();
    let closed = disks.copy();
    // Nothing is written but what every opening and closing writes.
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
        says(&error, &[&format!("sim{old}"), "an outdated copy of a mirror leg", "--lost-sides once"]);
    }
    // As the message says.
    let options = OpenOptions { lost_sides: true, ..options() };
    let pool = Pool::open_on(vec![disks.devices().remove(1)], options).unwrap();
    assert_eq!(ready(pool.replica(volume(1)).unwrap().read(Lba(3), BlockCount(1))).unwrap().payload, block(7));
}
