//! Helpers of the pool's tests.
#![allow(dead_code, unreachable_pub, clippy::unwrap_used)]

pub mod model;
pub mod workload;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc;

use ballast_api::{BLOCK_SIZE, BlockCount, Lba, VolumeId};
use ballast_pool::sim::SimDisks;
use ballast_pool::*;
pub use ballast_test_support::Rng;
use bytes::Bytes;

pub const MIB: u64 = 1 << 20;

/// Runs a future; the pool needs no executor of its own.
pub fn wait<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(future)
}

/// A pool whose journal and metadata are as small as they can be.
pub fn small_config(name: &str) -> PoolConfig {
    PoolConfig {
        name: name.to_owned(),
        journal_bytes: Some(512 << 10),
        meta_bytes: Some(8 * MIB),
        ..PoolConfig::default()
    }
}

/// Creates simulated disks of these sizes with a small pool on them.
pub fn create_sim_pool(sizes: &[u64]) -> SimDisks {
    let disks = SimDisks::new(sizes);
    Pool::create_on(&disks.devices(), &small_config("devices")).unwrap();
    disks
}

pub fn create(pool: &Pool, n: u8) -> Replica {
    replica(pool, n, 10_000)
}

/// Appends a write to the log and applies it, in a manual pool.
pub fn put(pool: &Pool, replica: &Replica, lba: u64, tags: &[u64]) {
    let index = replica.log_state().last.map_or(1, |last| last.index + 1);
    replica.append(vec![write(index, lba, tags)], Box::new(|result| result.unwrap())).unwrap();
    while pool.write_batch().unwrap() {}
    ready(replica.apply(index, &[], None)).unwrap();
}

/// A block whose contents are derived from `tag`.
pub fn block(tag: u64) -> Vec<u8> {
    let mut out = vec![0; BLOCK_SIZE];
    for (at, word) in out.as_chunks_mut::<8>().0.iter_mut().enumerate().step_by(32) {
        word.copy_from_slice(&(tag ^ ((at as u64) << 48)).to_le_bytes());
    }
    out
}

pub fn mark(index: u64) -> LogMark {
    let mut tag = [0; 16];
    tag[0] = 7;
    LogMark { index, tag }
}

/// A write of blocks with these tags.
pub fn write(index: u64, lba: u64, tags: &[u64]) -> LogRecord {
    let payload: Vec<u8> = tags.iter().flat_map(|tag| block(*tag)).collect();
    let crcs: Arc<[u32]> = payload.as_chunks::<BLOCK_SIZE>().0.iter().map(|block| crc32fast::hash(block)).collect();
    let op = LogOp::Write { lba: Lba(lba), crcs, payload: Bytes::from(payload) };
    LogRecord { mark: mark(index), header: Bytes::copy_from_slice(&index.to_le_bytes()), op }
}

pub fn unmap(index: u64, lba: u64, count: u64) -> LogRecord {
    LogRecord { mark: mark(index), header: Bytes::new(), op: LogOp::Unmap { lba: Lba(lba), count: BlockCount(count) } }
}

pub fn plain(index: u64, op: LogOp) -> LogRecord {
    LogRecord { mark: mark(index), header: Bytes::new(), op }
}

pub fn nothing(index: u64) -> LogRecord {
    LogRecord { mark: mark(index), header: Bytes::from_static(b"blank"), op: LogOp::None }
}

/// Appends and waits until it is durable.
pub fn append(replica: &Replica, records: Vec<LogRecord>) -> Result<(), PoolError> {
    let (tx, rx) = mpsc::channel();
    replica.append(records, Box::new(move |result| tx.send(result).unwrap()))?;
    rx.recv().unwrap()
}

pub fn read(replica: &Replica, lba: u64, count: u64) -> BlockData {
    let data = wait(replica.read(Lba(lba), BlockCount(count))).unwrap();
    for (block, crc) in data.payload.as_chunks::<BLOCK_SIZE>().0.iter().zip(&data.crcs) {
        assert_eq!(crc32fast::hash(block), *crc);
    }
    data
}

pub fn volume(n: u8) -> VolumeId {
    VolumeId::from_bytes([n; 16])
}

pub fn replica(pool: &Pool, n: u8, blocks: u64) -> Replica {
    wait(pool.create_replica(volume(n), ReplicaConfig { blocks: BlockCount(blocks), user: Bytes::new() })).unwrap()
}

/// Creates a pool of sparse files in a directory.
pub fn create_file_pool(dir: &Path, sizes: &[u64]) -> Vec<PathBuf> {
    let devices: Vec<DeviceConfig> = sizes
        .iter()
        .enumerate()
        .map(|(at, size)| DeviceConfig { path: dir.join(format!("disk{at}")), size: Some(*size) })
        .collect();
    let paths = devices.iter().map(|device| device.path.clone()).collect();
    let name = String::from("test");
    let config = PoolConfig { name, devices, journal_bytes: Some(4 * MIB), ..PoolConfig::default() };
    Pool::create(&config).unwrap();
    paths
}

/// The result of a future of a manual pool, which never waits.
pub fn ready<T>(future: impl Future<Output = T>) -> T {
    let mut context = std::task::Context::from_waker(std::task::Waker::noop());
    match std::pin::pin!(future).poll(&mut context) {
        std::task::Poll::Ready(value) => value,
        std::task::Poll::Pending => panic!("a manual pool made its caller wait"),
    }
}
