//! A target's volume client under load. Each worker has its own region, as a file system would.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ballast_api::{BLOCK_SIZE, BlockCount, Epoch, PoolId, TargetId, VolumeId};
use ballast_rpc::Endpoint;
use ballast_target::volume::{RaftVolume, VolumeOptions, VolumeState};
use ballast_target::{BlockDevice as _, DeviceError};
use ballast_test_support::Rng;
use tokio::task::JoinHandle;

use crate::history::History;
use crate::host::Host;

pub(crate) const VOLUME: VolumeId = VolumeId::from_bytes([1; 16]);
const WORKERS: u64 = 2;
/// Six map leaves, so that trimming a region takes the pool's path for large trims.
const REGION: u64 = 6 * 512;
pub(crate) const BLOCKS: u64 = WORKERS * REGION;
/// The runs of blocks that are used in each region. The first crosses a leaf boundary.
const RUNS: [u64; 2] = [509, 2900];
pub(crate) const RUN: u64 = 6;
const BLOCK: u64 = BLOCK_SIZE as u64;

/// The first block of every run.
pub(crate) fn runs() -> impl Iterator<Item = u64> {
    (0..WORKERS).flat_map(|worker| RUNS.map(|run| worker * REGION + run))
}

pub(crate) fn blocks() -> impl Iterator<Item = u64> {
    runs().flat_map(|start| start..start + RUN)
}

pub(crate) fn values(data: &[u8]) -> impl Iterator<Item = u64> {
    data.chunks(BLOCK_SIZE).map(|block| u64::from_le_bytes(block[..8].try_into().unwrap()))
}

pub(crate) struct Client {
    pub host: Host,
    load: Arc<Load>,
    workers: Vec<JoinHandle<()>>,
}

struct Load {
    volume: RaftVolume,
    history: Arc<Mutex<History>>,
    stopped: AtomicBool,
    idle: AtomicBool,
}

impl Client {
    /// Takes the volume over from any earlier client.
    pub(crate) fn start(replicas: Vec<(PoolId, Endpoint)>, history: Arc<Mutex<History>>, random: &mut Rng) -> Self {
        let host = Host::new();
        let options = VolumeOptions {
            volume: VOLUME,
            name: String::new(),
            blocks: BlockCount(BLOCKS),
            target: TargetId::random(),
            replicas,
            io_wait: Duration::from_secs(3600),
            read_only: false,
            heard: Epoch(0),
            portal: String::new(),
        };
        let volume = host.runtime.block_on(async { RaftVolume::open(options) });
        let load = Arc::new(Load { volume, history, stopped: AtomicBool::new(false), idle: AtomicBool::new(false) });
        let workers = (0..WORKERS)
            .map(|worker| host.runtime.spawn(load.clone().work(worker * REGION, Rng::new(random.next_u64()))))
            .collect();
        Self { host, load, workers }
    }

    pub(crate) fn stop(&self) {
        self.load.stopped.store(true, Ordering::Relaxed);
    }

    /// An idle client keeps the volume open, and starts no I/O.
    pub(crate) fn set_idle(&self, is_idle: bool) {
        self.load.idle.store(is_idle, Ordering::Relaxed);
    }

    pub(crate) fn retries(&self) -> u64 {
        self.load.volume.stats().retries
    }

    pub(crate) fn has_stopped(&self) -> bool {
        self.workers.iter().all(JoinHandle::is_finished)
    }
}

impl Load {
    async fn work(self: Arc<Self>, region: u64, mut random: Rng) {
        while !self.stopped.load(Ordering::Relaxed) {
            if self.idle.load(Ordering::Relaxed) {
                tokio::time::sleep(Duration::from_millis(100)).await;
                continue;
            }
            let (run, offset) = (region + RUNS[random.below(2) as usize], random.below(RUN));
            let (lba, count) = (run + offset, (1 + random.below(3)).min(RUN - offset));
            let result = match random.below(40) {
                0 => self.change(region, REGION, true).await,
                1..7 => self.change(lba, count, true).await,
                7..28 => self.change(lba, count, false).await,
                _ => self.read(run).await,
            };
            if let Err(error) = result {
                return assert_eq!(self.volume.stats().state, VolumeState::Fenced, "I/O error: {error}");
            }
            tokio::time::sleep(Duration::from_millis(random.below(300))).await;
        }
    }

    async fn change(&self, lba: u64, count: u64, is_trim: bool) -> Result<(), DeviceError> {
        let start = self.history.lock().unwrap().tick();
        let value = |block| if is_trim { 0 } else { start * 10_000 + block };
        for block in blocks().filter(|block| (lba..lba + count).contains(block)) {
            self.history.lock().unwrap().write(block, value(block), start);
        }
        if is_trim {
            self.volume.unmap(lba * BLOCK, count * BLOCK).await?;
        } else {
            let data: Vec<_> =
                (lba..lba + count).map(|block| value(block).to_le_bytes().repeat(BLOCK_SIZE / 8)).collect();
            self.volume.write(lba * BLOCK, data.concat().into(), false).await?;
        }
        self.history.lock().unwrap().acknowledge(start);
        Ok(())
    }

    async fn read(&self, run: u64) -> Result<(), DeviceError> {
        let start = self.history.lock().unwrap().tick();
        let data = self.volume.read(run * BLOCK, (RUN * BLOCK) as u32).await?;
        (run..).zip(values(&data)).for_each(|(lba, value)| self.history.lock().unwrap().read(lba, value, start));
        Ok(())
    }
}
