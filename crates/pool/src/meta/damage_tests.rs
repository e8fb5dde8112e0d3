//! The effect of metadata damage on a whole pool.

use std::collections::BTreeMap;

use ballast_api::{BLOCK_SIZE, BlockCount, Lba, VolumeId};
use ballast_test_support::Rng;

use crate::format::leaf::LEAF_BLOCKS;
use crate::sim::SimDisks;
use crate::testing::{open, records, replica, run, setting, wait, writes};
use crate::{LogOp, OpenOptions, Pool, PoolConfig};

/// Map leaves in each of the two volumes.
const LEAVES: u64 = 120;
pub(super) const META_BYTES: u64 = 9 << 20;

/// A closed pool with two volumes, each with small leaves, one large leaf and a log.
pub(super) fn populated_pool(sides: u8) -> SimDisks {
    let disks = SimDisks::new(&vec![32 << 20; sides.into()]);
    let (journal_bytes, meta_bytes) = (Some(1 << 20), Some(META_BYTES));
    let config = PoolConfig { name: String::from("test"), sides, journal_bytes, meta_bytes, ..PoolConfig::default() };
    Pool::create_on(&disks.devices(), &config).unwrap();
    let pool = open(&disks);
    for volume in [1, 2] {
        let store = replica(&pool, volume, LEAVES);
        let dense = writes(400, volume).zip(1..).map(|(op, lba)| match op {
            LogOp::Write { crcs, payload, .. } => LogOp::Write { lba: Lba(lba), crcs, payload },
            other => other,
        });
        run(&pool, &store, writes(LEAVES, volume).chain(dense));
        let mut log = records(&store, writes(100, 9));
        log.iter_mut().for_each(|record| record.header = vec![5; 20].into());
        store.append(log, Box::new(|result| result.unwrap())).unwrap();
    }
    pool.close().unwrap();
    disks
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Loss {
    Nothing,
    OneReplica,
    Pool,
    WrongBytes,
}

pub(super) fn loss(disks: &SimDisks) -> Loss {
    let options = OpenOptions { manual: true, ..OpenOptions::default() };
    let Ok(pool) = Pool::open_on(disks.devices(), options) else { return Loss::Pool };
    let of = |volume: u8| {
        let Ok(store) = pool.replica(VolumeId::from_bytes([volume; 16])) else { return Loss::OneReplica };
        let read = |leaf| match wait(store.read(Lba(leaf * LEAF_BLOCKS), BlockCount(1))) {
            Ok(data) if data.payload[..] == [volume; BLOCK_SIZE] => Loss::Nothing,
            Ok(_) => Loss::WrongBytes,
            Err(_) => Loss::OneReplica,
        };
        (0..LEAVES).map(read).max().unwrap()
    };
    let losses = [1, 2].map(of);
    let is_usable = losses != [Loss::OneReplica; 2] && (0..3).all(|_| wait(pool.checkpoint()).is_ok());
    losses[0].max(losses[1]).max(if is_usable { Loss::Nothing } else { Loss::Pool })
}

/// The offset and used length of each non-zero block between the superblocks and the journal.
fn blocks(disks: &SimDisks) -> Vec<(u64, usize)> {
    let filled = |at| {
        let mut block = [0; BLOCK_SIZE];
        disks.devices()[0].read_at(at, &mut block).unwrap();
        Some((at, block.iter().rposition(|byte| *byte != 0)? + 1))
    };
    (128 << 10..(1 << 20) + META_BYTES).step_by(BLOCK_SIZE).filter_map(filled).collect()
}

#[test]
fn a_bit_flip_costs_a_mirror_nothing_and_a_stripe_at_most_one_replica() {
    for (sides, worst) in [(1, Loss::OneReplica), (2, Loss::Nothing)] {
        let (disks, mut rng, mut tally) = (populated_pool(sides), Rng::new(1), BTreeMap::<Loss, u64>::new());
        for (at, len) in blocks(&disks).into_iter().cycle().take(setting("FLIPS").unwrap_or(300) as usize) {
            let disks = disks.copy();
            disks.damage(rng.index(sides.into()), at, |block| block[rng.index(len)] ^= 1 << rng.index(8));
            *tally.entry(loss(&disks)).or_default() += 1;
        }
        println!("{sides} legs: {tally:?}");
        assert_eq!(tally.keys().max(), Some(&worst));
    }
}

#[test]
fn a_bad_sector_does_not_prevent_deleting_replicas() {
    let disks = populated_pool(1);
    for (at, _) in blocks(&disks) {
        let disks = disks.copy();
        disks.make_unreadable(0, at);
        assert!(loss(&disks) <= Loss::OneReplica, "block {at}");
        let pool = open(&disks);
        pool.replicas().into_iter().for_each(|volume| wait(pool.delete_replica(volume)).unwrap());
        (0..20).for_each(|_| wait(pool.checkpoint()).unwrap());
        assert!(pool.engine().meta.keys(b"L", b"M", 1).unwrap().is_empty());
    }
}

#[test]
fn a_scrub_finds_every_damaged_page_and_repairs_all_that_have_another_copy() {
    let scrub = |pool: &Pool| {
        pool.start_scrub().unwrap();
        while pool.scrub_step().unwrap() {}
        pool.scrub_status().last.map(|result| (result.damaged, result.repaired)).unwrap()
    };
    for sides in [1, 2] {
        let (disks, mut tally) = (populated_pool(sides), BTreeMap::<(u64, u64), u64>::new());
        for (at, _) in blocks(&disks) {
            let disks = disks.copy();
            let pool = open(&disks);
            disks.damage(usize::from(sides) - 1, at, |block| block[9] ^= 1);
            let (damaged, repaired) = scrub(&pool);
            assert_eq!(scrub(&pool), (damaged - repaired, 0));
            *tally.entry((damaged, repaired)).or_default() += 1;
            pool.close().unwrap();
            assert_eq!(loss(&disks) == Loss::Nothing, damaged == repaired, "block {at}");
        }
        assert!(tally[&(1, 1)] >= 2 && tally.contains_key(&(1, 0)) == (sides == 1), "{tally:?}");
    }
}
