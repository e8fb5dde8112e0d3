//! A miniature target process: a volume client, and workers that record every call and its result.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use ballast_api::{BLOCK_SIZE, BlockCount, TargetId, VolumeId};
use ballast_target::volume::{RaftVolume, VolumeOptions, VolumeState};
use ballast_target::{BlockDevice, DeviceError};
use ballast_test_support::Rng;
use bytes::BytesMut;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::history::{Call, Event, History, Register, Timestamp, Value, contents, state, value_of, value_of_state};
use super::net::Net;
use crate::support::VOLUME_BLOCKS;

/// The number of blocks in use. It is small, so that one target soon reads and overwrites another's
/// writes.
pub const BLOCKS: u64 = 8;
/// The most blocks in one call.
const MAX_CALL_BLOCKS: u64 = 3;
/// The number of concurrent workers of a target.
const WORKERS: u64 = 8;
/// Far longer than `io_wait`, after which every call must have completed.
const TIMEOUT: Duration = Duration::from_secs(60);

const BLOCK: u64 = BLOCK_SIZE as u64;

pub struct Target {
    pub number: usize,
    pub host: usize,
    volume: Arc<RaftVolume>,
    history: Arc<History>,
    stop: Arc<AtomicBool>,
    tasks: Vec<JoinHandle<()>>,
    /// The time of the first successful call; 0 until then.
    open: Arc<AtomicU64>,
}

impl Target {
    /// Starts a target on `host`. Its workers do not wait for the takeover.
    pub fn start(history: &Arc<History>, net: &Net, volume: VolumeId, host: usize, random: &mut Rng) -> Self {
        let number = history.new_target();
        let mut replicas = net.endpoints_for_host(host);
        let turn = random.below(replicas.len() as u64) as usize;
        replicas.rotate_left(turn);
        let begin = history.now();
        let volume = Arc::new(RaftVolume::open(VolumeOptions {
            volume,
            name: format!("target-{number}"),
            blocks: BlockCount(VOLUME_BLOCKS),
            target: TargetId::random(),
            replicas,
            io_wait: Duration::from_millis(300 + random.below(2500)),
            read_only: false,
            heard: ballast_api::Epoch(0),
            portal: String::new(),
        }));
        let (stop, open) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
        let mut target = Self { number, host, volume, history: history.clone(), stop, tasks: Vec::new(), open };
        target.tasks.push(tokio::spawn(load_state(target.worker(random), begin, target.open.clone())));
        for n in 0..WORKERS {
            let worker = target.worker(random);
            target.tasks.push(match n {
                0 | 1 => tokio::spawn(save_states(worker)),
                // Some workers only read, because writers block while there is no majority.
                n => tokio::spawn(read_and_write(worker, n > 3)),
            });
        }
        target
    }

    fn worker(&self, random: &mut Rng) -> Worker {
        Worker {
            target: self.number,
            volume: self.volume.clone(),
            history: self.history.clone(),
            stop: self.stop.clone(),
            random: Rng::new(random.next_u64()),
        }
    }

    pub fn is_fenced(&self) -> bool {
        self.volume.stats().state == VolumeState::Fenced
    }

    pub fn leader(&self) -> Option<ballast_api::PoolId> {
        self.volume.stats().leader
    }

    /// Whether the takeover was acknowledged.
    pub fn is_open(&self) -> bool {
        self.open.load(Ordering::Acquire) > 0
    }

    /// The newest epoch that this target has held.
    pub fn epoch(&self) -> u64 {
        self.volume.stats().epoch.0
    }

    /// Reads every block in use, and returns whether all reads succeeded.
    pub async fn read_all(&self) -> bool {
        let mut worker = self.worker(&mut Rng::new(0));
        let mut succeeded = true;
        for lba in 0..BLOCKS {
            succeeded &= worker.read(lba, 1).await;
        }
        succeeded
    }

    /// Waits for the calls in flight, and stops the target.
    pub async fn end(self) {
        self.stop.store(true, Ordering::Relaxed);
        for task in self.tasks {
            tokio::time::timeout(TIMEOUT, task).await.expect("every call completes in bounded time").unwrap();
        }
        self.history.note_epoch(self.number, self.volume.stats().epoch.0);
    }
}

struct Worker {
    target: usize,
    volume: Arc<RaftVolume>,
    history: Arc<History>,
    stop: Arc<AtomicBool>,
    random: Rng,
}

impl Worker {
    fn is_running(&self) -> bool {
        !self.stop.load(Ordering::Relaxed)
    }

    /// Sleeps briefly, and longer once the target is fenced.
    async fn pause(&mut self) {
        let fenced = self.volume.stats().state == VolumeState::Fenced;
        let limit = if fenced { 20_000 } else { 4_000 };
        sleep(Duration::from_micros(self.random.below(limit))).await;
    }

    fn note(&self, register: Register, call: Call, begin: Timestamp, end: Option<Timestamp>) -> usize {
        self.history.note(Event { target: self.target, register, call, begin, end })
    }

    /// The result of a successful call. Any error other than a missing leader or a newer owner is a
    /// violation.
    fn successful<T>(&self, result: Result<T, DeviceError>) -> Option<T> {
        match result {
            Ok(value) => Some(value),
            Err(DeviceError::Fenced | DeviceError::Unavailable(_)) => None,
            Err(other) => {
                self.history.note_violation(format!("target {}: {other}", self.target));
                None
            }
        }
    }

    fn parsed(&self, value: Result<Value, String>) -> Option<Value> {
        value.map_err(|violation| self.history.note_violation(format!("target {}: {violation}", self.target))).ok()
    }

    async fn write(&mut self, lba: u64, count: u64) {
        let values: Vec<Value> = (0..count).map(|_| self.history.new_value()).collect();
        let mut data = BytesMut::new();
        for (at, value) in values.iter().enumerate() {
            data.extend_from_slice(&contents(lba + at as u64, *value, self.target));
        }
        let begin = self.history.now();
        let note = |(lba, value): (u64, &Value)| self.note(Register::Block(lba), Call::Write(*value), begin, None);
        let events: Vec<usize> = (lba..).zip(&values).map(note).collect();
        let result = self.volume.write(lba * BLOCK, data.freeze(), false).await;
        let end = self.history.now();
        if self.successful(result).is_some() {
            events.into_iter().for_each(|event| self.history.note_end(event, end));
        }
    }

    async fn read(&mut self, lba: u64, count: u64) -> bool {
        let begin = self.history.now();
        let result = self.volume.read(lba * BLOCK, (count * BLOCK) as u32).await;
        let end = self.history.now();
        let Some(data) = self.successful(result) else { return false };
        for (lba, data) in (lba..).zip(data.chunks(BLOCK_SIZE)) {
            if let Some(value) = self.parsed(value_of(lba, data)) {
                self.note(Register::Block(lba), Call::Read(value), begin, Some(end));
            }
        }
        true
    }
}

/// Issues random reads, and also writes if `writes` is set.
async fn read_and_write(mut worker: Worker, writes: bool) {
    while worker.is_running() {
        let lba = worker.random.below(BLOCKS);
        let count = 1 + worker.random.below(MAX_CALL_BLOCKS.min(BLOCKS - lba));
        if writes && worker.random.below(3) > 0 {
            worker.write(lba, count).await;
        } else {
            worker.read(lba, count).await;
        }
        worker.pause().await;
    }
}

/// Saves a new target state repeatedly.
async fn save_states(mut worker: Worker) {
    while worker.is_running() {
        let value = worker.history.new_value();
        let begin = worker.history.now();
        let event = worker.note(Register::State, Call::Write(value), begin, None);
        let result = worker.volume.save_state(state(value)).await;
        let end = worker.history.now();
        if worker.successful(result).is_some() {
            worker.history.note_end(event, end);
        }
        worker.pause().await;
    }
}

/// Loads the state that earlier targets saved. It counts as read at some point during the takeover.
async fn load_state(worker: Worker, begin: Timestamp, open: Arc<AtomicU64>) {
    while worker.is_running() {
        let result = worker.volume.load_state().await;
        let end = worker.history.now();
        let fenced = result == Err(DeviceError::Fenced);
        if let Some(data) = worker.successful(result) {
            if let Some(value) = worker.parsed(value_of_state(&data)) {
                worker.note(Register::State, Call::Read(value), begin, Some(end));
            }
            // The stats show the epoch slightly after the state is loaded.
            while worker.volume.stats().epoch.0 == 0 {
                tokio::task::yield_now().await;
            }
            worker.history.note_epoch(worker.target, worker.volume.stats().epoch.0);
            open.store(end, Ordering::Release);
            return;
        }
        if fenced {
            return;
        }
    }
}
