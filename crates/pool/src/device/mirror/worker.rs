//! The I/O threads of a leg, which keep a hung device from blocking callers indefinitely.
//!
//! A call that hangs in the kernel cannot be cancelled. Each operation therefore runs on one of the
//! leg's threads, with its own buffer, and the caller waits with a timeout. A hung thread is
//! abandoned. It keeps the device and its lock until the call returns, because a late write must
//! not reach a reopened pool.
//!
//! The timeout is counted in polls, not in elapsed time, so that suspending the process or the
//! machine does not make devices appear hung. Manual pools have no threads, and run every operation
//! on the caller's.

use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use crate::device::jobs::Jobs;
use crate::device::threads::Threads;
use crate::device::{AlignedBuf, Device};

/// The most concurrent operations on one leg.
const THREADS: usize = 16;
/// Polls per timeout.
const POLLS: u32 = 8;

/// The threads of one leg, started on demand.
#[derive(Default)]
pub(super) struct Worker {
    jobs: OnceLock<Jobs>,
    in_flight: Arc<AtomicUsize>,
}

impl std::fmt::Debug for Worker {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Worker").field("in_flight", &self.in_flight).finish()
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.jobs.get().inspect(|jobs| jobs.close());
    }
}

/// Counts an operation as in flight until it is dropped.
struct InFlightGuard(Arc<AtomicUsize>);

impl Drop for InFlightGuard {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

impl Worker {
    /// Runs `work` on one of the leg's threads.
    pub(super) fn start<T: Send + 'static>(
        &self,
        device: &Arc<dyn Device>,
        work: impl FnOnce(&dyn Device) -> io::Result<T> + Send + 'static,
    ) -> Pending<T> {
        let jobs = self.jobs.get_or_init(|| Jobs::new("pool-side", THREADS, Arc::<Threads>::default()));
        let (sender, receiver) = mpsc::channel();
        self.in_flight.fetch_add(1, Ordering::SeqCst);
        let (device, in_flight) = (Arc::clone(device), InFlightGuard(Arc::clone(&self.in_flight)));
        jobs.run(move || {
            let result = work(&*device);
            drop(device);
            drop(in_flight);
            let _ = sender.send(result);
        });
        Pending { receiver: Some(receiver), result: None }
    }

    /// Whether an operation is in flight.
    pub(super) fn is_busy(&self) -> bool {
        self.in_flight.load(Ordering::SeqCst) > 0
    }
}

/// An operation on a leg, and its result once it has completed.
pub(super) struct Pending<T> {
    receiver: Option<Receiver<io::Result<T>>>,
    result: Option<io::Result<T>>,
}

impl<T> Pending<T> {
    /// An operation that completed synchronously.
    pub(super) fn done(result: io::Result<T>) -> Self {
        Self { receiver: None, result: Some(result) }
    }

    pub(super) fn is_done(&self) -> bool {
        self.result.is_some()
    }

    pub(super) fn is_ok(&self) -> bool {
        matches!(self.result, Some(Ok(_)))
    }

    pub(super) fn into_result(self) -> Option<io::Result<T>> {
        self.result
    }

    fn poll(&mut self, until: Instant) {
        let (None, Some(receiver)) = (&self.result, &self.receiver) else { return };
        match receiver.recv_timeout(until.saturating_duration_since(Instant::now())) {
            Ok(result) => self.result = Some(result),
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => self.result = Some(Err(io::Error::other("a thread panicked"))),
        }
    }
}

/// Waits until all operations complete or, once `limit` has passed, until `enough` returns true. A
/// zero limit waits indefinitely.
pub(super) fn wait<T>(pending: &mut [Pending<T>], limit: Duration, mut enough: impl FnMut(&[Pending<T>]) -> bool) {
    let mut polls = 0;
    while !pending.iter().all(Pending::is_done) {
        // One extra poll, because the first may have ended just after the operations started.
        if polls > POLLS && enough(pending) {
            return;
        }
        let interval = if limit.is_zero() { Duration::from_secs(3600) } else { limit / POLLS };
        let until = Instant::now() + interval;
        pending.iter_mut().for_each(|operation| operation.poll(until));
        polls += u32::from(!limit.is_zero());
    }
}

/// A copy of a batch of writes that can outlive the caller. All legs share it, and it is aligned
/// for direct I/O.
pub(super) struct OwnedWrites {
    bytes: AlignedBuf,
    ranges: Vec<(u64, Range<usize>)>,
    /// See [`Device::write_to_cache`].
    cached: bool,
}

impl OwnedWrites {
    pub(super) fn copy(writes: &[(u64, &[u8])], cached: bool) -> Self {
        let mut bytes = AlignedBuf::new(writes.iter().map(|(_, bytes)| bytes.len()).sum());
        let mut ranges = Vec::with_capacity(writes.len());
        let mut at = 0;
        for (offset, piece) in writes {
            bytes.as_mut_slice()[at..at + piece.len()].copy_from_slice(piece);
            ranges.push((*offset, at..at + piece.len()));
            at += piece.len();
        }
        Self { bytes, ranges, cached }
    }

    pub(super) fn write_to(&self, device: &dyn Device) -> io::Result<()> {
        let bytes = self.bytes.as_slice();
        let writes: Vec<(u64, &[u8])> =
            self.ranges.iter().map(|(offset, range)| (*offset, &bytes[range.clone()])).collect();
        if self.cached { device.write_to_cache(&writes) } else { device.write_many(&writes) }
    }
}
