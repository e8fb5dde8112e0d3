//! Small manual pools on simulated disks, for unit tests.

use std::sync::Arc;

use ballast_api::{BLOCK_SIZE, BlockCount, Lba, VolumeId};
use bytes::Bytes;

use crate::engine::commit;
use crate::format::leaf::LEAF_BLOCKS;
use crate::sim::SimDisks;
use crate::{LogMark, LogOp, LogRecord, OpenOptions, Pool, PoolConfig, Replica, ReplicaConfig};

pub(crate) fn open(disks: &SimDisks) -> Pool {
    Pool::open_on(disks.devices(), OpenOptions { manual: true, ..OpenOptions::default() }).unwrap()
}

pub(crate) fn pool() -> (SimDisks, Pool) {
    let disks = SimDisks::new(&[1 << 30]);
    let config = PoolConfig { name: String::from("test"), journal_bytes: Some(16 << 20), ..PoolConfig::default() };
    Pool::create_on(&disks.devices(), &config).unwrap();
    let pool = open(&disks);
    (disks, pool)
}

pub(crate) fn wait<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(future)
}

pub(crate) fn replica(pool: &Pool, volume: u8, leaves: u64) -> Replica {
    let config = ReplicaConfig { blocks: BlockCount(leaves * LEAF_BLOCKS), user: Bytes::new() };
    wait(pool.create_replica(VolumeId::from_bytes([volume; 16]), config)).unwrap()
}

/// Records that continue the replica's log.
pub(crate) fn records(replica: &Replica, ops: impl IntoIterator<Item = LogOp>) -> Vec<LogRecord> {
    let last = replica.log_state().last.map_or(0, |mark| mark.index);
    (last + 1..)
        .zip(ops)
        .map(|(index, op)| LogRecord { mark: LogMark { index, tag: [0; 16] }, header: Bytes::new(), op })
        .collect()
}

/// Appends, applies, checkpoints and purges the operations.
pub(crate) fn run(pool: &Pool, replica: &Replica, ops: impl IntoIterator<Item = LogOp>) {
    for chunk in records(replica, ops).chunks(500) {
        replica.append(chunk.to_vec(), Box::new(|result| result.unwrap())).unwrap();
        commit::drive(pool.engine()).unwrap();
    }
    let last = replica.log_state().last.unwrap();
    wait(replica.apply(last.index, &[], None)).unwrap();
    wait(pool.checkpoint()).unwrap();
    replica.purge(last).unwrap();
}

/// One block in each leaf.
pub(crate) fn writes(leaves: u64, content: u8) -> impl Iterator<Item = LogOp> {
    let payload = Bytes::from(vec![content; BLOCK_SIZE]);
    let crcs: Arc<[u32]> = Arc::new([crc32fast::hash(&payload)]);
    (0..leaves).map(move |leaf| LogOp::Write {
        lba: Lba(leaf * LEAF_BLOCKS),
        crcs: Arc::clone(&crcs),
        payload: payload.clone(),
    })
}

/// A number from the environment.
pub(crate) fn setting(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|value| value.parse().unwrap_or_else(|_| panic!("{name}={value} is not a number")))
}
