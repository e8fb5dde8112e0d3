//! The threads of a side, so that a device which does not answer holds up nobody for good.
//!
//! A call that hangs in the kernel cannot be ended. So sides are not called by those who need them: a thread of the side
//! does that, with memory of its own, and the caller waits for it only so long. The thread is left behind with its call; it keeps
//! the device, and with it the lock, until the call returns: what it still writes must not come into a pool that was opened again.
//!
//! Patience is counted in looks, not in time: a process or a machine that was stopped for an hour has not seen its devices hang.
//! Manual pools have no threads: everything is done by the caller, at once.

use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use crate::device::jobs::Jobs;
use crate::device::threads::Threads;
use crate::device::{AlignedBuf, Device};

/// Operations of a side that are under way at the same time.
const THREADS: usize = 16;
/// Looks within the limit.
const LOOKS: u32 = 8;

/// The threads of one side; they are started when they are needed.
#[derive(Default)]
pub(super) struct Worker {
    jobs: OnceLock<Jobs>,
    under_way: Arc<AtomicUsize>,
}

impl std::fmt::Debug for Worker {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Worker").field("under_way", &self.under_way).finish()
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.jobs.get().inspect(|jobs| jobs.close());
    }
}

/// Counts an operation, and keeps its device, until it has come back.
struct UnderWay(Arc<AtomicUsize>);

impl Drop for UnderWay {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

impl Worker {
    /// Does something with the device, on a thread.
    pub(super) fn start<T: Send + 'static>(
        &self,
        device: &Arc<dyn Device>,
        work: impl FnOnce(&dyn Device) -> io::Result<T> + Send + 'static,
    ) -> Pending<T> {
        let jobs = self.jobs.get_or_init(|| Jobs::new("pool-side", THREADS, Arc::<Threads>::default()));
        let (answer, answers) = mpsc::channel();
        self.under_way.fetch_add(1, Ordering::SeqCst);
        let (device, under_way) = (Arc::clone(device), UnderWay(Arc::clone(&self.under_way)));
        jobs.run(move || {
            let result = work(&*device);
            drop(device);
            drop(under_way);
            let _ = answer.send(result);
        });
        Pending { answers: Some(answers), result: None }
    }

    /// Whether an operation has not come back yet.
    pub(super) fn is_busy(&self) -> bool {
        self.under_way.load(Ordering::SeqCst) > 0
    }
}

/// An operation of a side, or what came of it.
pub(super) struct Pending<T> {
    answers: Option<Receiver<io::Result<T>>>,
    result: Option<io::Result<T>>,
}

impl<T> Pending<T> {
    /// One that was done at once.
    pub(super) fn done(result: io::Result<T>) -> Self {
        Self { answers: None, result: Some(result) }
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

    fn look(&mut self, until: Instant) {
        let (None, Some(answers)) = (&self.result, &self.answers) else { return };
        match answers.recv_timeout(until.saturating_duration_since(Instant::now())) {
            Ok(result) => self.result = Some(result),
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => self.result = Some(Err(io::Error::other("a thread panicked"))),
        }
    }
}

/// Waits until all are done; behind the limit, until `enough` says that the others can be done without. A limit of zero is none.
pub(super) fn wait<T>(pending: &mut [Pending<T>], limit: Duration, mut enough: impl FnMut(&[Pending<T>]) -> bool) {
    let mut looks = 0;
    while !pending.iter().all(Pending::is_done) {
        // The first look may have come to an end right behind the beginning.
        if looks > LOOKS && enough(pending) {
            return;
        }
        let look = if limit.is_zero() { Duration::from_secs(3600) } else { limit / LOOKS };
        let until = Instant::now() + look;
        pending.iter_mut().for_each(|one| one.look(until));
        looks += u32::from(!limit.is_zero());
    }
}

/// Writes whose bytes belong to whoever does them: one copy for all sides, where direct I/O wants it.
pub(super) struct OwnedWrites {
    bytes: AlignedBuf,
    places: Vec<(u64, Range<usize>)>,
    /// See [`Device::write_to_cache`].
    cached: bool,
}

impl OwnedWrites {
    pub(super) fn copy(writes: &[(u64, &[u8])], cached: bool) -> Self {
        let mut bytes = AlignedBuf::new(writes.iter().map(|(_, bytes)| bytes.len()).sum());
        let mut places = Vec::with_capacity(writes.len());
        let mut at = 0;
        for (offset, piece) in writes {
            bytes.as_mut_slice()[at..at + piece.len()].copy_from_slice(piece);
            places.push((*offset, at..at + piece.len()));
            at += piece.len();
        }
        Self { bytes, places, cached }
    }

    pub(super) fn write_to(&self, device: &dyn Device) -> io::Result<()> {
        let bytes = self.bytes.as_slice();
        let writes: Vec<(u64, &[u8])> =
            self.places.iter().map(|(offset, place)| (*offset, &bytes[place.clone()])).collect();
        if self.cached { device.write_to_cache(&writes) } else { device.write_many(&writes) }
    }
}
