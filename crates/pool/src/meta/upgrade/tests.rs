//! Converts pools whose metadata was moved into redb, as version 4 stored it.

use std::collections::BTreeMap;

use ballast_api::BLOCK_SIZE;
use ballast_test_support::Rng;

use super::*;
use crate::format::codec::seal;
use crate::format::label::DATA_START;
use crate::format::superblock::SUPERBLOCK_OFFSETS;
use crate::format::tree::HEAD_OFFSETS;
use crate::meta::damage_tests::{Loss, META_BYTES, loss, populated_pool};
use crate::meta::tests::all;
use crate::sim::SimDisks;
use crate::testing::open;
use crate::{OpenOptions, Pool, PoolConfig};

type Pairs = BTreeMap<Vec<u8>, Vec<u8>>;

/// The contents of a redb file that was not closed cleanly.
fn in_redb(pairs: &Pairs) -> Vec<u8> {
    let file = tempfile::NamedTempFile::new().unwrap();
    let db = Database::create(file.path()).unwrap();
    let mut txn = db.begin_write().unwrap();
    txn.set_quick_repair(true);
    for (key, value) in pairs {
        let table = TABLES[usize::from(key.len() + value.len() <= 2032)];
        txn.open_table(table).unwrap().insert(key.as_slice(), value.as_slice()).unwrap();
    }
    txn.commit().unwrap();
    std::fs::read(file.path()).unwrap()
}

/// A pool with a redb store, padded with `more` values of `size` bytes that the pool ignores.
fn old_pool(sides: u8, more: u32, size: usize) -> (SimDisks, Pairs) {
    let disks = populated_pool(sides);
    let mut pairs = all(&*open(&disks.copy()).engine().meta);
    pairs.extend((0..more).map(|nth| ([b"L\xff".as_slice(), &nth.to_be_bytes()].concat(), vec![nth as u8; size])));
    let mut region = in_redb(&pairs);
    let meta_len = region.len() as u64;
    // The table of a mirror takes 3 of these 2304 blocks.
    assert!(meta_len <= META_BYTES - 3 * BLOCK);
    region.resize((META_BYTES - 3 * BLOCK) as usize, 0);
    for pages in region.clone().chunks(127 * BLOCK_SIZE).filter(|_| sides > 1) {
        let mut sector: Vec<u8> = pages.chunks(BLOCK_SIZE).map(crc32fast::hash).flat_map(u32::to_le_bytes).collect();
        sector.resize(508, 0);
        seal(&mut sector);
        region.extend(sector);
    }
    region.resize(META_BYTES as usize, 0);
    for (leg, device) in disks.devices().into_iter().enumerate() {
        device.write_many(&[(DATA_START, &region)]).unwrap();
        HEAD_OFFSETS.as_flattened().iter().for_each(|at| disks.damage(leg, *at, |head| head.fill(0)));
        for at in SUPERBLOCK_OFFSETS {
            disks.damage(leg, at, |block| {
                block.copy_from_slice(&Superblock { meta_len, ..Superblock::decode(block).unwrap() }.encode());
            });
        }
    }
    (disks.copy(), pairs)
}

fn refusal(disks: &SimDisks) -> PoolError {
    Pool::open_on(disks.devices(), OpenOptions { manual: true, ..OpenOptions::default() }).unwrap_err()
}

#[test]
fn a_crash_at_any_point_of_the_conversion_loses_nothing() {
    for sides in [1, 2] {
        let ((disks, pairs), mut rng) = (old_pool(sides, 2200, 90), Rng::new(1));
        disks.set_own_fates();
        disks.record();
        drop(open(&disks));
        let recover = |point, after: SimDisks| assert!(all(&*open(&after).engine().meta) == pairs, "point {point}");
        disks.crashes(|_| true, |n| rng.next_u64() % n, recover);
        assert_eq!(loss(&disks), Loss::Nothing);
    }
}

#[test]
fn the_conversion_reads_each_page_from_an_intact_leg() {
    let (disks, pairs) = old_pool(2, 500, 3000);
    (0..2300).for_each(|nth| disks.damage(nth % 2, DATA_START + nth as u64 * BLOCK, |page| page[70] ^= 1));
    assert!(all(&*open(&disks).engine().meta) == pairs);
}

#[test]
fn a_store_at_its_size_limit_is_converted_in_a_sparse_file() {
    let (disks, pairs) = old_pool(1, 500, 4000);
    disks.set_host_limit(u64::MAX);
    assert!(all(&*open(&disks).engine().meta) == pairs);
}

#[test]
fn a_store_that_cannot_be_converted_is_left_unchanged() {
    let (full, _) = old_pool(1, 700, 1300);
    let (damaged, _) = old_pool(1, 0, 0);
    damaged.damage(0, DATA_START, |page| page.fill(7));
    for (disks, expected) in [(full, "delete snapshots"), (damaged, "cannot be converted")] {
        disks.record();
        let refusal = refusal(&disks).to_string();
        assert!(refusal.contains(expected) && disks.events() == 0, "{refusal}");
        let blank = SimDisks::new(&[32 << 20]);
        let config = PoolConfig { journal_bytes: Some(1 << 20), ..PoolConfig::default() };
        let grown =
            Pool::open_or_create_on([disks.devices(), blank.devices()].concat(), &config, OpenOptions::default());
        assert!(grown.unwrap_err().to_string().contains(expected) && disks.events() == 0);
    }
}

#[test]
fn the_old_store_does_not_come_back_when_the_heads_are_lost() {
    let (disks, _) = old_pool(1, 0, 0);
    drop(open(&disks));
    HEAD_OFFSETS.as_flattened().iter().for_each(|at| disks.damage(0, *at, |head| head.fill(0)));
    assert!(refusal(&disks).to_string().contains("no head"));
}
