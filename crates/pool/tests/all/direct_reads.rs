//! Reads that use neither a thread nor the page cache.

use ballast_api::{BLOCK_SIZE, BlockCount, Lba};
use ballast_pool::{OpenOptions, Pool};

use crate::support::*;

#[test]
fn a_reused_buffer_shows_nothing_of_another_volume() {
    let dir = tempfile::tempdir().unwrap();
    let pool = Pool::open(&create_file_pool(dir.path(), &[64 * MIB]), OpenOptions::default()).unwrap();
    let (full, sparse) = (replica(&pool, 1, 64), replica(&pool, 2, 64));
    for (replica, record) in [(&full, write(1, 0, &[7; 64])), (&sparse, write(1, 1, &[9]))] {
        append(replica, vec![record]).unwrap();
        wait(replica.apply(1, &[], None)).unwrap();
    }
    let expected = [vec![0; BLOCK_SIZE], block(9), vec![0; 62 * BLOCK_SIZE]].concat();
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
        match pool.read_directly() {
            Ok(task) => _ = tokio::spawn(task),
            Err(error) => return println!("SKIPPED: no asynchronous I/O: {error}"),
        }
        for blocks in (1..=64).rev() {
            let count = BlockCount(blocks as u64);
            assert!(full.read(Lba(0), count).await.unwrap().payload == block(7).repeat(blocks));
            assert!(sparse.read(Lba(0), count).await.unwrap().payload == expected[..blocks * BLOCK_SIZE]);
        }
    });
    pool.close().unwrap();
}

#[test]
fn blocks_that_are_out_of_order_on_the_device_are_read_in_order() {
    let dir = tempfile::tempdir().unwrap();
    let pool = Pool::open(&create_file_pool(dir.path(), &[64 * MIB]), OpenOptions::default()).unwrap();
    let (volume, other) = (replica(&pool, 1, 64), replica(&pool, 2, 64));
    // The other volume's blocks lie between these. Blocks that are never written are holes.
    let (mut expected, mut random) = (vec![0; 64 * BLOCK_SIZE], Rng::new(1));
    for index in 1..=90 {
        let lba = random.below(64);
        expected[lba as usize * BLOCK_SIZE..][..BLOCK_SIZE].copy_from_slice(&block(index));
        for (replica, tag) in [(&volume, index), (&other, 1000)] {
            append(replica, vec![write(index, lba, &[tag])]).unwrap();
            wait(replica.apply(index, &[], None)).unwrap();
        }
    }
    let paths = [dir.path().join("disk0")];
    pool.close().unwrap();
    let pool = Pool::open(&paths, OpenOptions::default()).unwrap();
    let volume = pool.replica(volume.volume()).unwrap();
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
        match pool.read_directly() {
            Ok(task) => _ = tokio::spawn(task),
            Err(error) => return println!("SKIPPED: no asynchronous I/O: {error}"),
        }
        // The first small reads enter the cache, which then supplies parts of the large ones.
        for (lba, blocks) in [(0, 64), (3, 4), (40, 2), (0, 64), (1, 33), (30, 16)] {
            let read = volume.read(Lba(lba as u64), BlockCount(blocks as u64)).await.unwrap();
            assert!(read.payload == expected[lba * BLOCK_SIZE..][..blocks * BLOCK_SIZE], "{blocks} blocks at {lba}");
        }
    });
    pool.close().unwrap();
}
