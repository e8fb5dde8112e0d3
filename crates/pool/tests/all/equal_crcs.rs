//! Blocks that end in their own CRC-32 all have the same CRC-32. No path may take one for another.

use std::sync::Arc;

use ballast_api::{BLOCK_SIZE, BlockCount, Lba, SnapshotId};
use ballast_pool::sim::SimDisks;
use ballast_pool::{LogOp, OpenOptions, Pool, PoolConfig, PoolError, Replica};
use bytes::Bytes;

use crate::support::{MIB, create_sim_pool, plain, read, replica, small_config, volume, wait};

/// A seed that no file system is known to use, so the pool has to notice the shared CRC itself.
const RARE: u32 = 0x1234_5678;

fn sealed(version: u16, seed: u32) -> Bytes {
    let mut block = version.to_le_bytes().repeat(BLOCK_SIZE / 2 - 2);
    let mut hasher = crc32fast::Hasher::new_with_initial(seed);
    hasher.update(&block);
    block.extend(hasher.finalize().to_le_bytes());
    block.into()
}

fn open(disks: &SimDisks, cache: u64) -> Pool {
    Pool::open_on(disks.devices(), OpenOptions { manual: true, cache, map_memory: 0, ..OpenOptions::default() })
        .unwrap()
}

fn log(replica: &Replica, op: LogOp) -> u64 {
    let index = replica.log_state().last.map_or(1, |mark| mark.index + 1);
    replica.append(vec![plain(index, op)], Box::new(Result::unwrap)).unwrap();
    replica.pool().write_batch().unwrap();
    index
}

fn write_op(lba: u64, payload: &Bytes) -> LogOp {
    LogOp::Write { lba: Lba(lba), crcs: Arc::new([crc32fast::hash(payload)]), payload: payload.clone() }
}

fn run(replica: &Replica, op: LogOp) -> u64 {
    let index = log(replica, op);
    wait(replica.apply(index, &[], None)).unwrap();
    index
}

/// Empties the log and stores the map with rounded births.
fn settle(replica: &Replica) {
    replica.purge(wait(replica.checkpoint()).unwrap().unwrap()).unwrap();
    replica.pool().write_batch().unwrap();
    wait(replica.checkpoint()).unwrap();
}

fn find(disks: &SimDisks, disk: usize, contents: &[u8]) -> Option<u64> {
    let (device, mut block) = (&disks.devices()[disk], [0; BLOCK_SIZE]);
    (0..device.len()).step_by(BLOCK_SIZE).find(|offset| {
        device.read_at(*offset, &mut block).unwrap();
        block == contents
    })
}

fn replace(disks: &SimDisks, disk: usize, contents: &[u8], with: &[u8]) {
    disks.damage(disk, find(disks, disk, contents).unwrap(), |page| page.copy_from_slice(with));
}

#[test]
fn the_cache_does_not_return_an_old_version_that_had_the_same_address() {
    let disks = create_sim_pool(&[48 * MIB]);
    let pool = open(&disks, MIB);
    let store = replica(&pool, 1, 1024);
    let first = sealed(1, RARE);
    store.remember(Lba(0), run(&store, write_op(0, &first)), &first);
    let (offset, filler) = (find(&disks, 0, &first).unwrap(), Bytes::from(vec![9; 256 * BLOCK_SIZE]));
    let mut found = [0; BLOCK_SIZE];
    for version in 2..20_000 {
        // The block in between has another CRC, so the map keeps no hash.
        run(&store, LogOp::Unmap { lba: Lba(0), count: BlockCount(1) });
        settle(&store);
        run(&store, write_op(0, &sealed(version, RARE)));
        disks.devices()[0].read_at(offset, &mut found).unwrap();
        if found == sealed(version, RARE)[..] {
            return assert_eq!(read(&store, 0, 1).payload, sealed(version, RARE));
        }
        let blocks = 1 + usize::from(version) * 37 % 256;
        let crcs = vec![crc32fast::hash(&filler[..BLOCK_SIZE]); blocks].into();
        run(&store, LogOp::Write { lba: Lba(512), crcs, payload: filler.slice(..blocks * BLOCK_SIZE) });
    }
    panic!("the address was not used again");
}

#[test]
fn the_cache_does_not_return_a_rolled_back_version_after_a_relocation_to_its_address() {
    let disks = create_sim_pool(&[48 * MIB]);
    let pool = open(&disks, MIB);
    let store = replica(&pool, 1, 1024);
    let (kept, discarded, snapshot) = (sealed(1, RARE), sealed(2, RARE), SnapshotId::random());
    run(&store, write_op(0, &kept));
    run(&store, LogOp::Snapshot(snapshot));
    run(&store, LogOp::Unmap { lba: Lba(0), count: BlockCount(1) });
    settle(&store);
    store.remember(Lba(0), run(&store, write_op(0, &discarded)), &discarded);
    let offset = find(&disks, 0, &discarded).unwrap();
    run(&store, LogOp::Rollback(snapshot));
    run(&store, LogOp::DropSnapshot(snapshot));
    (0..4).for_each(|_| settle(&store));
    let mut found = [0; BLOCK_SIZE];
    for round in 0..40_000 {
        assert_eq!(store.begin_relocation(Lba(0)).unwrap().unwrap().finish().unwrap(), 1);
        disks.devices()[0].read_at(offset, &mut found).unwrap();
        if found == kept[..] {
            return assert!(read(&store, 0, 1).payload == kept);
        }
        if round % 256 == 0 {
            wait(store.checkpoint()).unwrap();
        }
    }
    panic!("the address was not used again");
}

#[test]
fn a_lost_write_is_detected_after_a_restart() {
    for (seed, versions) in [(0, 1), (RARE, 2)] {
        let disks = create_sim_pool(&[48 * MIB]);
        let pool = open(&disks, 0);
        let store = replica(&pool, 1, 16);
        (1..=versions).for_each(|version| _ = run(&store, write_op(3, &sealed(version, seed))));
        settle(&store);
        pool.close().unwrap();
        replace(&disks, 0, &sealed(versions, seed), &sealed(77, seed));
        let store = open(&disks, 0).replica(volume(1)).unwrap();
        assert!(matches!(wait(store.read(Lba(3), BlockCount(1))), Err(PoolError::Corrupt { lba: 3, .. })));
    }
}

#[test]
fn a_last_batch_over_stale_blocks_with_the_same_crc_is_torn() {
    let disks = create_sim_pool(&[48 * MIB]);
    let pool = open(&disks, 0);
    let store = replica(&pool, 1, 16);
    log(&store, write_op(3, &sealed(2, RARE)));
    let crashed = disks.copy();
    replace(&crashed, 0, &sealed(2, RARE), &sealed(1, RARE));
    assert_eq!(open(&crashed, 0).replica(volume(1)).unwrap().log_state().last, None);
}

#[test]
fn a_mirror_leg_with_an_old_version_is_repaired_from_the_other() {
    for (stale_leg, is_last_batch) in [(0, false), (1, false), (0, true), (1, true)] {
        let disks = SimDisks::new(&[48 * MIB; 2]);
        Pool::create_on(&disks.devices(), &PoolConfig { sides: 2, ..small_config("mirror") }).unwrap();
        let pool = open(&disks, 0);
        let store = replica(&pool, 1, 16);
        let index = run(&store, write_op(3, &sealed(2, 0)));
        if !is_last_batch {
            settle(&store);
        }
        let disks = disks.copy();
        replace(&disks, stale_leg, &sealed(2, 0), &sealed(1, 0));
        let pool = open(&disks, 0);
        let store = pool.replica(volume(1)).unwrap();
        wait(store.apply(index, &[], None)).unwrap();
        assert_eq!(read(&store, 3, 1).payload, sealed(2, 0));
        pool.start_scrub().unwrap();
        while pool.scrub_step().unwrap() {}
        assert_eq!(find(&disks, stale_leg, &sealed(1, 0)), None);
    }
}

#[test]
fn repair_fetches_the_version_that_is_damaged() {
    for is_settled in [false, true] {
        let replicas = [(); 2].map(|()| {
            let disks = create_sim_pool(&[48 * MIB]);
            let store = replica(&open(&disks, 0), 1, 16);
            for version in 1..=3 {
                // With a trim in between, the map keeps no hash, and only births tell the versions apart.
                run(&store, LogOp::Unmap { lba: Lba(3), count: BlockCount(1) });
                run(&store, write_op(3, &sealed(version, RARE)));
                run(&store, LogOp::Snapshot(SnapshotId::from_bytes([version as u8; 16])));
            }
            if is_settled {
                settle(&store);
            }
            (disks, store)
        });
        let [(disks, damaged), (_, source)] = &replicas;
        let crc = crc32fast::hash(&sealed(1, RARE));
        assert_eq!(wait(source.copy_of(Lba(3), crc)).unwrap(), None, "a CRC alone is ambiguous");
        for version in 1..=3 {
            replace(disks, 0, &sealed(version, RARE), &[1; BLOCK_SIZE]);
        }
        let versions = wait(damaged.damaged_versions(Lba(3), crc)).unwrap();
        assert_eq!((versions.len(), versions[0].has_hash()), (3, !is_settled));
        for version in versions {
            let copy = wait(source.copy_of_version(version.clone())).unwrap().unwrap();
            assert!(wait(damaged.repair_version(version, copy)).unwrap());
        }
        for version in 1..=3 {
            let view = wait(damaged.open_snapshot(SnapshotId::from_bytes([version as u8; 16]))).unwrap();
            assert_eq!(wait(view.read(Lba(3), BlockCount(1))).unwrap().payload, sealed(version, RARE));
        }
    }
}
