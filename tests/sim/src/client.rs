//! A target's volume client under load. Each worker has its own region, as a file system would.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use ballast_api::{BLOCK_SIZE, BlockCount, Epoch, PoolId, TargetId, VolumeId};
use ballast_rpc::Endpoint;
use ballast_target::volume::serve::stand_by;
use ballast_target::volume::{RaftVolume, VolumeOptions, VolumeState};
use ballast_target::{BlockDevice as _, DeviceError};
use ballast_test_support::Rng;
use futures_util::future::{BoxFuture, join_all};
use tokio::task::JoinHandle;

use crate::block;
use crate::history::History;
use crate::host::Host;

const WORKERS: u64 = 2;
/// Six map leaves, so that trimming a region takes the pool's path for large trims.
const REGION: u64 = 6 * 512;
pub(crate) const BLOCKS: u64 = WORKERS * REGION;
/// The runs of blocks that are used in each region. The first crosses a leaf boundary.
const RUNS: [u64; 2] = [509, 2900];
pub(crate) const RUN: u64 = 6;
const BLOCK: u64 = BLOCK_SIZE as u64;
const FLOOD: usize = 500;

/// The first block of every run.
pub(crate) fn runs() -> impl Iterator<Item = u64> {
    (0..WORKERS).flat_map(|worker| RUNS.map(|run| worker * REGION + run))
}

pub(crate) fn blocks() -> impl Iterator<Item = u64> {
    runs().flat_map(|start| start..start + RUN)
}

/// Settings shared by all clients of a seed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Workload {
    /// All blocks have the same CRC.
    pub shares_crcs: bool,
    /// A read may fail while the only intact copy is unreachable.
    pub expects_rot: bool,
}

pub(crate) struct Client {
    pub host: Host,
    pub volume: VolumeId,
    load: Arc<Load>,
    task: JoinHandle<()>,
}

struct Load {
    /// Empty while the client is a standby.
    volume: OnceLock<RaftVolume>,
    workload: Workload,
    history: Arc<Mutex<History>>,
    stopped: AtomicBool,
    idle: AtomicBool,
}

impl Client {
    /// Takes the volume over from any earlier client. A standby first waits until the volume has no
    /// owner.
    pub(crate) fn start(
        (volume, history): (VolumeId, Arc<Mutex<History>>),
        replicas: Vec<(PoolId, Endpoint)>,
        (workload, is_standby): (Workload, bool),
        mut random: Rng,
    ) -> Self {
        let (host, (stopped, idle)) = (Host::new(), Default::default());
        let load = Arc::new(Load { volume: OnceLock::new(), workload, history, stopped, idle });
        let shared = load.clone();
        let task = host.runtime.spawn(async move {
            let endpoints = replicas.iter().map(|(_, endpoint)| endpoint.clone()).collect();
            let known_epoch = if is_standby { stand_by(volume, endpoints).await.unwrap() } else { Epoch(0) };
            let options = VolumeOptions {
                volume,
                name: String::new(),
                blocks: BlockCount(BLOCKS),
                target: TargetId::random(),
                replicas,
                io_wait: Duration::from_secs(3600),
                read_only: false,
                heard: known_epoch,
                portal: String::new(),
            };
            shared.volume.get_or_init(|| RaftVolume::open(options));
            join_all((0..WORKERS).map(|worker| shared.work(worker * REGION, Rng::new(random.next_u64())))).await;
        });
        Self { host, volume, load, task }
    }

    pub(crate) fn stop(&self) {
        self.load.stopped.store(true, Ordering::Relaxed);
        if self.load.volume.get().is_none() {
            self.task.abort();
        }
    }

    /// An idle client keeps the volume open, and starts no I/O.
    pub(crate) fn set_idle(&self, is_idle: bool) {
        self.load.idle.store(is_idle, Ordering::Relaxed);
    }

    /// Starts more reads than the buffers for their responses can hold.
    pub(crate) fn flood(&self) {
        for _ in 0..FLOOD {
            let load = self.load.clone();
            self.host
                .runtime
                .spawn(async move { load.device().read(RUNS[0] * BLOCK, (RUN * BLOCK) as u32).await.map(drop) });
        }
    }

    /// Starts other I/O than the load's.
    pub(crate) fn spawn<T: Send + 'static>(
        &self,
        work: impl for<'a> FnOnce(&'a RaftVolume) -> BoxFuture<'a, T> + Send + 'static,
    ) -> JoinHandle<T> {
        let load = self.load.clone();
        self.host.runtime.spawn(async move { work(load.device()).await })
    }

    pub(crate) fn is_online(&self) -> bool {
        self.load.volume.get().is_some_and(|volume| volume.stats().state == VolumeState::Online)
    }

    pub(crate) fn retries(&self) -> u64 {
        self.load.device().stats().retries
    }

    pub(crate) fn has_stopped(&self) -> bool {
        self.task.is_finished()
    }
}

impl Load {
    fn device(&self) -> &RaftVolume {
        self.volume.get().unwrap()
    }

    async fn work(&self, region: u64, mut random: Rng) {
        while !self.stopped.load(Ordering::Relaxed) {
            if self.idle.load(Ordering::Relaxed) {
                tokio::time::sleep(Duration::from_millis(100)).await;
                continue;
            }
            let (run, offset) = (region + RUNS[random.below(2) as usize], random.below(RUN));
            let (lba, count) = (run + offset, (1 + random.below(3)).min(RUN - offset));
            let result = match random.below(40) {
                0 => self.write_or_trim(region, REGION, true).await,
                1..7 => self.write_or_trim(lba, count, true).await,
                7..28 => self.write_or_trim(lba, count, false).await,
                _ => self.read(run).await,
            };
            match result {
                Ok(()) | Err(DeviceError::NoSpace) => {}
                Err(DeviceError::Corrupt { .. }) if self.workload.expects_rot => {}
                Err(error) => {
                    return assert_eq!(self.device().stats().state, VolumeState::Fenced, "I/O error: {error}");
                }
            }
            tokio::time::sleep(Duration::from_millis(random.below(300))).await;
        }
    }

    async fn write_or_trim(&self, lba: u64, count: u64, is_trim: bool) -> Result<(), DeviceError> {
        let start = self.history.lock().unwrap().tick();
        let value = |block| if is_trim { 0 } else { block::value(start, block) };
        for block in blocks().filter(|block| (lba..lba + count).contains(block)) {
            self.history.lock().unwrap().write(block, value(block), start);
        }
        if is_trim {
            self.device().unmap(lba * BLOCK, count * BLOCK).await?;
        } else {
            let data: Vec<_> =
                (lba..lba + count).map(|lba| block::encode(value(lba), self.workload.shares_crcs)).collect();
            self.device().write(lba * BLOCK, data.concat().into(), false).await?;
        }
        self.history.lock().unwrap().acknowledge(start);
        Ok(())
    }

    async fn read(&self, run: u64) -> Result<(), DeviceError> {
        let start = self.history.lock().unwrap().tick();
        let data = self.device().read(run * BLOCK, (RUN * BLOCK) as u32).await?;
        (run..).zip(block::values(&data)).for_each(|(lba, value)| self.history.lock().unwrap().read(lba, value, start));
        Ok(())
    }
}
