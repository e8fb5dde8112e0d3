//! Tests the store alone, against a `BTreeMap`.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::atomic::{AtomicBool, Ordering};

use ballast_api::PoolId;
use ballast_test_support::Rng;

use super::pages::Region;
use super::tree::Step;
use super::*;
use crate::format::BLOCK;
use crate::format::tree::{HEAD_OFFSETS, MAX_INLINE, MAX_KEY, NODE_CAPACITY};
use crate::sim::{SimDisks, SimFault};
use crate::testing::setting;

type Model = BTreeMap<Vec<u8>, Vec<u8>>;

const POOL: PoolId = PoolId::from_bytes([1; 16]);
const MIB: u64 = 1 << 20;

/// Uses all but the first MiB of each disk as metadata regions.
fn parts(disks: &SimDisks) -> (Arc<PoolDevice>, Pages) {
    let mut end = 0;
    let region = |device: Arc<dyn crate::Device>| {
        let start = end;
        end += ((device.len() - MIB) / BLOCK) as u32;
        Region { device: Arc::new(PoolDevice::new(device)), offset: MIB, pages: start..end }
    };
    let regions: Vec<Region> = disks.devices().into_iter().map(region).collect();
    (Arc::clone(&regions[0].device), Pages { regions })
}

fn open(disks: &SimDisks) -> Result<TreeStore> {
    let (device, pages) = parts(disks);
    TreeStore::open(&device, POOL, pages)
}

fn create(disks: &SimDisks) -> TreeStore {
    let (device, pages) = parts(disks);
    TreeStore::create(&device, POOL, pages).unwrap().commit(Vec::new()).unwrap();
    open(disks).unwrap()
}

fn key(number: usize) -> Vec<u8> {
    [b"L".as_slice(), &number.to_be_bytes()].concat()
}

fn put(keys: Range<usize>, content: u8, len: usize) -> Vec<Change> {
    keys.map(|number| Change::Put(key(number), vec![content; len])).collect()
}

pub(super) fn all(store: &dyn MetaStore) -> Model {
    assert_eq!(store.check().unwrap(), Vec::<String>::new());
    store.scan(&[], &[255], usize::MAX).unwrap().into_iter().collect()
}

/// Every other key has the maximum length, which makes the tree deep.
fn any_key(number: usize) -> Vec<u8> {
    let mut key = key(number / 2);
    key[0] = if number < 100 { b'A' } else { b'L' };
    key.resize(if number.is_multiple_of(2) { 9 } else { MAX_KEY }, 0);
    key
}

/// Commits random changes to a range of keys or to scattered ones, some of them twice.
fn step(store: &TreeStore, model: &mut Model, rng: &mut Rng, keys: usize) {
    let (count, first) = ([1, 5, keys / 20, keys][rng.index(4)], rng.index(keys));
    let (is_run, deletes, sizes) = (rng.index(2) == 0, [0, 3, 9, 10][rng.index(4)], rng.index(3));
    let change = |nth| {
        let key = any_key(if is_run { (first + nth) % keys } else { rng.index(keys) });
        if rng.index(10) < deletes {
            model.remove(&key);
            return Change::Delete(key);
        }
        let len = match rng.index(300) {
            0 => 65_535 + rng.index(3),
            1..20 => [MAX_INLINE, 4095, 8192][rng.index(3)] + rng.index(3),
            _ => rng.index([70, 600, 1500][sizes]),
        };
        let value: Vec<u8> = rng.next_u64().to_le_bytes()[..7].iter().copied().cycle().take(len).collect();
        model.insert(key.clone(), value.clone());
        Change::Put(key, value)
    };
    store.commit((0..count).map(change).collect()).unwrap();
}

/// Bytes in each node, by level.
fn shape(store: &TreeStore) -> BTreeMap<u8, Vec<usize>> {
    let mut levels = BTreeMap::<u8, Vec<usize>>::new();
    let walked = store.read(|tree, _| {
        tree.walk(&[], &mut |step| {
            if let Step::Node(page) = step {
                let node = tree.node(page, None)?;
                levels.entry(node.level()).or_default().push(node.entries_from(0).map(|entry| entry.len()).sum());
            }
            Ok(ControlFlow::Continue(()))
        })
    });
    walked.unwrap();
    levels
}

#[test]
fn the_store_matches_an_ordered_map_and_frees_every_page() {
    let mut height = 0;
    for seed in 0..setting("TREE_SEEDS").unwrap_or(12) {
        println!("seed {seed}");
        let disks = SimDisks::new(&[3 * MIB, 99 * MIB]);
        let (mut store, mut model, mut rng) = (create(&disks), Model::new(), Rng::new(seed));
        let keys = [40, 500, 4000][seed as usize % 3];
        for _ in 0..80 {
            step(&store, &mut model, &mut rng, keys);
            if rng.index(8) == 0 {
                store = open(&disks).unwrap();
            }
            assert!(all(&store) == model);
            for _ in 0..30 {
                let (first, limit) = (rng.index(keys), rng.index(30));
                let (from, to) = (any_key(first), any_key(first + rng.index(60)));
                let range = || model.range(from.clone()..to.clone()).map(|(key, value)| (key.clone(), value.clone()));
                assert_eq!(store.get(&from).unwrap().as_ref(), model.get(&from));
                assert_eq!(store.last(&from, &to).unwrap(), range().next_back());
                assert!(range().take(limit).eq(store.scan(&from, &to, limit).unwrap()));
                assert!(range().take(limit).map(|pair| pair.0).eq(store.keys(&from, &to, limit).unwrap()));
            }
            let levels = shape(&store);
            height = height.max(levels.len());
            let mut inner = levels.values().flat_map(|nodes| nodes.iter().rev().skip(1));
            assert!(inner.all(|bytes| *bytes >= NODE_CAPACITY / 4), "{levels:?}");
        }
        store.commit(model.into_keys().map(Change::Delete).collect()).unwrap();
        assert_eq!((all(&store).len(), store.usage().stored), (0, 0));
    }
    assert!(height >= 3, "{height}");
}

#[test]
fn a_crash_leaves_the_last_commit_or_the_one_in_flight() {
    for seed in 0..setting("TREE_SEEDS").unwrap_or(12) {
        let disks = SimDisks::new(&[MIB + (200 << 10), 9 * MIB]);
        let (mut store, mut model, mut rng) = (create(&disks), Model::new(), Rng::new(seed));
        disks.set_own_fates();
        disks.record();
        let mut states = vec![(0, Model::new())];
        for round in 0..25 {
            step(&store, &mut model, &mut rng, 200);
            states.push((disks.events(), model.clone()));
            if round % 9 == 8 {
                store = open(&disks).unwrap();
            }
        }
        let recover = |point, after: SimDisks| {
            let found = all(&open(&after).unwrap());
            let done = states.partition_point(|(at, _)| *at <= point) - 1;
            assert!(states[done..].iter().take(2).any(|(_, model)| *model == found), "seed {seed}, point {point}");
        };
        disks.crashes(|_| true, |n| rng.next_u64() % n, recover);
    }
}

/// At this size the bitmap has several pages, and the value needs an indirect page list.
#[test]
fn a_value_of_any_size_is_stored() {
    let disks = SimDisks::new(&[400 * MIB]);
    let mut value = vec![0; 140 << 20];
    value.iter_mut().step_by(999_983).zip(1..).for_each(|(byte, nth)| *byte = nth);
    create(&disks).commit(vec![Change::Put(key(1), value.clone())]).unwrap();
    let store = open(&disks).unwrap();
    store.commit(put(2..3, 1, 5000)).unwrap();
    assert!(all(&store)[&key(1)] == value);
    store.commit(vec![Change::Delete(key(1)), Change::Delete(key(2))]).unwrap();
    assert_eq!((all(&store).len(), store.usage().stored), (0, 0));
}

#[test]
fn a_reader_keeps_its_state_during_commits() {
    let (store, is_done) = (create(&SimDisks::new(&[9 * MIB])), AtomicBool::new(false));
    store.commit(put(0..100, 0, 3000)).unwrap();
    std::thread::scope(|threads| {
        threads.spawn(|| {
            (1..=100).for_each(|round| store.commit(put(0..100, round, 3000)).unwrap());
            is_done.store(true, Ordering::SeqCst);
        });
        let mut read = |state: &dyn MetaRead| {
            let first = state.get(&key(0))?.filter(|value| value.len() == 3000);
            // Long enough for several commits, if they did not wait for readers.
            std::thread::sleep(std::time::Duration::from_millis(5));
            assert!((0..100).all(|number| state.get(&key(number)).unwrap() == first));
            Ok(())
        };
        while !is_done.load(Ordering::SeqCst) {
            store.read_consistent(&mut read).unwrap();
        }
    });
    assert!(store.space()[0].1.end < 3 * MIB, "pages are reused");
}

#[test]
fn a_large_value_takes_one_read_and_nonblocking_reads_never_block() {
    let disks = SimDisks::new(&[99 * MIB]);
    create(&disks).commit(put(0..10_000, 1, 4000)).unwrap();
    let store = open(&disks).unwrap();
    store.keys(&[], &[255], usize::MAX).unwrap();
    let try_get = |number| {
        let mut found = None;
        store.read_nonblocking(&mut |state| found = state.get(&key(number)).ok());
        found
    };
    let before = disks.reads();
    assert!((0..10_000).all(|number| try_get(number) == Some(Some(vec![1; 4000]))));
    assert_eq!(disks.reads() - before, 10_000);
    disks.set_fault(SimFault::Hang);
    assert_eq!((try_get(7), try_get(10_000)), (None, Some(None)));
}

/// Simulates a disk that acknowledges a write and drops it.
#[test]
fn an_intact_but_stale_page_is_detected_as_damage() {
    let disks = SimDisks::new(&[9 * MIB]);
    let store = create(&disks);
    // The value has its own checksum, as the pool's values do.
    let value = |round: u8| crate::format::codec::seal_block(vec![round; 4000]);
    (1..=3).for_each(|round| store.commit(vec![Change::Put(key(0), value(round))]).unwrap());
    for at in store.space()[0].1.clone().step_by(4096) {
        disks.damage(0, at, |page| {
            if *page == value(3) {
                page.copy_from_slice(&value(1));
            }
        });
    }
    assert_eq!(store.get(&key(0)).unwrap(), Some(Vec::new()));
    assert_eq!(store.scrub(&[]).unwrap().lost, [key(0)]);
}

#[test]
fn a_bad_sector_is_damage_and_an_unreadable_device_is_an_error() {
    let disks = SimDisks::new(&[9 * MIB]);
    let store = create(&disks);
    store.commit(put(0..1, 1, 4096)).unwrap();
    disks.make_unreadable(0, MIB);
    assert_eq!(store.get(&key(0)).unwrap(), Some(Vec::new()));
    (0..MIB).step_by(4096).for_each(|at| disks.make_unreadable(0, at));
    assert!(matches!(store.get(&key(0)), Err(crate::PoolError::Io { .. })));
}

#[test]
fn logs_get_dittos_only_while_space_is_plentiful() {
    let store = create(&SimDisks::new(&[9 * MIB]));
    let chunk = |number| Change::Put(crate::format::root::chunk_key(1, number), vec![1; 2000]);
    store.commit((0..300).map(chunk).collect()).unwrap();
    assert_eq!(store.read(|_, head| Ok(head.counts.values)).unwrap(), 300 + 2048 / 16);
}

#[test]
fn damaged_heads_never_expose_an_earlier_state() {
    let disks = SimDisks::new(&[9 * MIB]);
    let store = create(&disks);
    (1..=2).for_each(|round| store.commit(put(0..1, round, 1)).unwrap());
    for damaged in 0..16 {
        let disks = disks.copy();
        for (nth, at) in HEAD_OFFSETS.as_flattened().iter().enumerate().filter(|(nth, _)| damaged >> nth & 1 == 1) {
            if nth % 3 == 0 { disks.make_unreadable(0, *at) } else { disks.damage(0, *at, |head| head[30] ^= 1) }
        }
        let is_slot_lost = damaged & 3 == 3 || damaged & 12 == 12;
        let found = open(&disks).ok().map(|store| store.get(&key(0)).unwrap().unwrap());
        assert_eq!(found, (!is_slot_lost).then(|| vec![2]), "{damaged:04b}");
    }
}

#[test]
fn every_commit_fails_after_a_failed_one() {
    let disks = SimDisks::new(&[3 * MIB]);
    let store = create(&disks);
    store.commit(put(0..100, 1, 4096)).unwrap();
    let before = all(&store);
    assert!(store.commit(put(0..1000, 2, 4096)).unwrap_err().to_string().contains("full"));
    assert!(store.commit(put(0..1, 3, 1)).is_err());
    assert!(all(&store) == before && all(&open(&disks).unwrap()) == before);
}

/// Adds values of all sizes, and rewrites some or all of them in each commit. The store must report
/// that it is full before a commit fails, and must then still allow rewriting and deleting
/// everything.
#[test]
fn a_full_region_is_noticed_before_a_commit_fails() {
    let sizes = [[30, 60], [30, 6000], [1010, 1030], [1200, 1300], [4100, 8300], [10, MAX_INLINE]];
    for (case, bytes) in [9 * MIB, 12 * MIB, 33 * MIB].into_iter().cycle().take(18).enumerate() {
        let disks = SimDisks::new(&[MIB + bytes]);
        if case % 2 == 1 {
            disks.set_host_limit(MIB + bytes / 2);
        }
        let (store, mut rng, [least, most]) = (create(&disks), Rng::new(case as u64), sizes[case / 3]);
        let (mut keys, mut rounds) = (Vec::new(), 0);
        while store.usage().stored <= store.usage().usable {
            let from = if rounds % 2 == 0 { 0 } else { keys.len() };
            let new = 1 + rng.index((store.usage().step / stored_bytes_for(most + 20)) as usize / 2);
            keys.extend((0..new).map(|_| key(rng.index(1 << 32))));
            let change = |key: &Vec<u8>| Change::Put(key.clone(), vec![7; least + rng.index(most - least + 1)]);
            store.commit(keys[from..].iter().map(change).collect()).unwrap();
            rounds += 1;
        }
        let usage = store.usage();
        assert!(rounds > 3 && usage.stored < usage.usable + usage.step, "case {case}: {usage:?}");
        store.commit(all(&store).into_iter().map(|(key, value)| Change::Put(key, value)).collect()).unwrap();
        store.commit(keys.into_iter().step_by(2).map(Change::Delete).collect()).unwrap();
        assert!(store.usage().stored < usage.usable * 2 / 3, "case {case}: {:?}", store.usage());
    }
}
