//! The engine: the state behind its lock, the devices, and the work that makes changes durable.
//!
//! [`Engine`] only holds what all operations share. Each module here runs one process on top of it:
//!
//! | module | process | thread |
//! |---|---|---|
//! | [`commit`] | group commit to the journal | `pool-writer` |
//! | [`checkpoint`] | checkpoints, each preceded by a step of [`gc`] | `pool-checkpoint` |
//! | [`prealloc`] | preallocation of sparse files | `pool-prepare` |
//! | [`paging`] | loading map leaves | `pool-read` |
//! | [`backpressure`] | making callers wait for the above | the caller's |
//!
//! A *manual* pool has no threads. Each step runs on the calling thread, so tests are deterministic.

pub(crate) mod backpressure;
pub(crate) mod checkpoint;
pub(crate) mod commit;
mod compaction;
mod gc;
pub(crate) mod holes;
mod lock;
pub(crate) mod paging;
pub(crate) mod prealloc;
pub(crate) mod scans;
mod teardown;
mod wakeup;

use std::panic::AssertUnwindSafe;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use ballast_api::PoolId;
use tokio::sync::oneshot;

use crate::blockmap::WriteCache;
use crate::device::DeviceSet;
use crate::device::async_read::AsyncReader;
use crate::device::jobs::Jobs;
use crate::device::latency::Meter;
use crate::device::threads::Threads;
use crate::error::{PoolError, Result};
use crate::invariant::Monitor;
use crate::journal::Writer;
use crate::meta::MetaStore;
use crate::state::{Fault, State};
use crate::types::OpenOptions;
pub use lock::LockStats;
pub(crate) use lock::Locked;
use lock::{Signal, StateLock};
use prealloc::Preallocator;
use scans::Scans;
use wakeup::Wakeup;

const READ_THREADS: usize = 16;
const PANICKED: &str = "one of its threads panicked, please report this";

/// Signals for changes to the state, named after the thread that waits.
#[derive(Default)]
pub(crate) struct Signals {
    pub(crate) writer: Arc<Wakeup>,
    pub(crate) checkpointer: Signal,
    pub(crate) preallocator: Signal,
    pub(crate) resilver: Signal,
    /// For any thread that needs blocks, journal space or clean leaves.
    pub(crate) space: Signal,
    /// For a thread that only sleeps between its rounds.
    stop: Signal,
}

impl Signals {
    pub(crate) fn wake_all(&self) {
        self.writer.notify();
        [&self.checkpointer, &self.preallocator, &self.resilver, &self.space].into_iter().for_each(Signal::notify_all);
    }
}

pub(crate) struct Engine {
    pub(crate) id: PoolId,
    pub(crate) options: OpenOptions,
    pub(crate) devices: DeviceSet,
    pub(crate) meta: Box<dyn MetaStore>,
    pub(crate) cache: WriteCache,
    pub(crate) preallocator: Preallocator,
    pub(crate) signals: Signals,
    pub(crate) latency: Meter,
    /// The journal of this manual pool is written only by explicit steps, as if its disk were slow.
    pub(crate) is_stalled: AtomicBool,
    pub(crate) threads: Arc<Threads>,
    /// Counts the damaged blocks that were rewritten.
    pub(crate) repaired_blocks: AtomicU64,
    /// Set if reads bypass the page cache and the reader threads.
    pub(crate) async_reader: OnceLock<AsyncReader>,
    pub(crate) scans: Scans,
    pub(crate) lock: StateLock,
    /// Whether new writes were refused at the last admission or batch.
    refuses_writes: AtomicBool,
    /// Shared with the state, and readable without its lock.
    monitor: Monitor,
    writer: Writer,
    readers: Jobs,
    checkpointing: Mutex<()>,
    on_stop: OnceLock<Box<dyn Fn() + Send + Sync>>,
}

impl Engine {
    pub(crate) fn new(
        id: PoolId,
        options: OpenOptions,
        devices: DeviceSet,
        meta: Box<dyn MetaStore>,
        state: State,
    ) -> Self {
        let threads = Arc::<Threads>::default();
        Self {
            id,
            devices,
            meta,
            cache: WriteCache::new(options.cache),
            preallocator: Preallocator::default(),
            signals: Signals::default(),
            latency: Meter::default(),
            is_stalled: AtomicBool::new(false),
            repaired_blocks: AtomicU64::new(0),
            async_reader: OnceLock::new(),
            scans: Scans::default(),
            lock: StateLock::new(state),
            refuses_writes: AtomicBool::new(false),
            monitor: Monitor::default(),
            writer: Writer::new(!options.manual),
            readers: Jobs::new("pool-read", READ_THREADS, Arc::clone(&threads)),
            checkpointing: Mutex::new(()),
            on_stop: OnceLock::new(),
            threads,
            options,
        }
    }

    /// Starts to check invariants. Recovery and inspection run without that.
    pub(crate) fn attach_monitor(&mut self, monitor: Monitor) {
        self.state().attach_monitor(&monitor);
        self.monitor = monitor;
    }

    pub(crate) fn is_manual(&self) -> bool {
        self.options.manual
    }

    pub(crate) fn state(&self) -> Locked<'_> {
        self.lock.lock()
    }

    /// Whether the pool has space for new writes. The result is kept for [`Self::took_writes`].
    pub(crate) fn takes_writes(&self, state: &mut State) -> bool {
        let refuses = state.exceeded_limit().is_some();
        self.refuses_writes.store(refuses, Ordering::Relaxed);
        !refuses
    }

    pub(crate) fn took_writes(&self) -> bool {
        !self.refuses_writes.load(Ordering::Relaxed)
    }

    /// No other thread makes a checkpoint while the guard lives. Take it before the state's lock.
    pub(crate) fn exclude_checkpoints(&self) -> MutexGuard<'_, ()> {
        self.meta.pace().unthrottled(|| self.checkpointing.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Waits for a signal, for at most a second. The caller must check its condition again.
    pub(crate) fn wait<'a>(&self, signal: &Signal, state: Locked<'a>) -> Locked<'a> {
        signal.wait(state, Duration::from_secs(1))
    }

    /// Pauses a background thread. Fails as soon as the pool stops.
    pub(crate) fn sleep(&self, pause: Duration) -> Result<()> {
        let (end, mut state) = (Instant::now() + pause, self.state());
        while !state.health().is_stopped() && Instant::now() < end {
            state = self.signals.stop.wait(state, end.saturating_duration_since(Instant::now()));
        }
        state.check()
    }

    /// Starts a thread. If it panics the pool is faulted, because others would wait for it forever.
    pub(crate) fn spawn(self: &Arc<Self>, name: &str, run: impl FnOnce(&Self) + Send + 'static) -> Result<()> {
        let engine = Arc::clone(self);
        let spawned = self.threads.spawn(name, move || _ = engine.survives(|| run(&engine)));
        spawned.map(drop).map_err(|e| PoolError::io(name, "start thread", e))
    }

    /// Returns `false`, with the pool faulted, if `run` panics.
    fn survives(&self, run: impl FnOnce()) -> bool {
        std::panic::catch_unwind(AssertUnwindSafe(run)).inspect_err(|_| self.fault(PANICKED)).is_ok()
    }

    /// Runs blocking work on a reader thread, or on this one in a manual pool.
    pub(crate) async fn blocking<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        if self.is_manual() {
            return work(self);
        }
        let (tx, rx) = oneshot::channel();
        let engine = Arc::clone(self);
        self.readers.run(move || drop(tx.send(work(&engine))));
        self.receive(rx).await
    }

    /// Waits for a pool thread's result, unless a device hangs.
    async fn receive<T>(&self, result: oneshot::Receiver<Result<T>>) -> Result<T> {
        if let Some(Ok(result)) = self.threads.unless_hung(result).await {
            return result;
        }
        self.state().check()?;
        Err(PoolError::Closed)
    }

    /// Registers the function that stops a background job which does not wait on [`Signals`].
    pub(crate) fn on_stop(&self, stop: impl Fn() + Send + Sync + 'static) {
        let _ = self.on_stop.set(Box::new(stop));
    }

    fn wake_threads_to_stop(&self) {
        self.on_stop.get().inspect(|stop| stop());
        self.signals.wake_all();
        self.signals.stop.notify_all();
    }

    /// Stops all writing for good, and fails everything that is queued.
    pub(crate) fn fault(&self, reason: &str) {
        self.enter_fault(Fault::Failure(reason.to_owned()));
    }

    /// Fails if an invariant was violated. It takes no lock.
    pub(crate) fn check_invariants(&self) -> Result<()> {
        self.monitor.violation().map_or(Ok(()), |invariant| Err(PoolError::faulted(Fault::Violation(invariant))))
    }

    /// Fails everything that is queued, if an invariant was violated.
    ///
    /// A violation stops batches and checkpoints at once, but it is found under the lock, where no callback
    /// may run. The journal writer calls this, at the latest a second later.
    fn finish_violation(&self) {
        if let Some(invariant) = self.monitor.violation() {
            self.enter_fault(Fault::Violation(invariant));
        }
    }

    fn enter_fault(&self, fault: Fault) {
        let Some((fault, abandoned)) = self.state().fault(fault) else { return };
        tracing::error!(pool = %self.options.name, reason = fault.to_string(), "pool faulted");
        abandoned.fail(|| PoolError::faulted(&fault));
        self.wake_threads_to_stop();
    }

    /// Faults the pool, and also fails the callers of threads that may never return.
    pub(crate) fn fault_hung(&self, reason: &str) {
        self.fault(reason);
        self.threads.abandon();
        self.writer.acknowledge(|| Err(PoolError::faulted(reason)));
    }

    /// Stops the threads. Returns `false` if some were abandoned because a device hangs.
    pub(crate) fn stop_threads(&self) -> bool {
        self.state().close();
        self.meta.pace().stop_throttling();
        self.wake_threads_to_stop();
        self.readers.close();
        self.threads.join()
    }

    /// Fails the remaining operations, after [`Self::stop_threads`].
    pub(crate) fn fail_waiting(&self) {
        let abandoned = self.state().abandon_waits();
        abandoned.fail(|| PoolError::Closed);
    }

    /// Lets another process open the pool. No thread may be left.
    pub(crate) fn release_devices(&self) {
        self.meta.close();
        self.devices.iter().for_each(|device| drop(device.raw().unlock()));
    }
}
