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
