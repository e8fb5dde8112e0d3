//! A mirror: two or three legs that hold the same bytes and appear as one device. The public API
//! calls a leg a *side*.
//!
//! Writes and flushes go to all legs, and each read to one. The invariants are:
//!
//! * **A failed leg is recorded before anything is acknowledged.** A leg whose write or flush fails
//!   is taken out. The other legs' labels record this (`label_state`) before that operation
//!   returns, and before any other that skipped the leg. A leg that lacks an acknowledged write
//!   therefore never passes for current, whichever legs are present at the next start.
//! * **The last current leg is never taken out.** Its failure is a failure of the device, as it is
//!   without a mirror.
//! * **Callers verify what they read.** After a power loss, legs may differ in unflushed data: in
//!   unreferenced blocks, and in the last journal batch. Every reader has a checksum, and tries the
//!   other legs (`repair`) on a mismatch. Recovery makes the end of the journal equal on all legs
//!   (`journal/reader.rs`). The legs need no comparison after a crash.
//! * **A hung leg delays I/O for a bounded time.** Each leg has its own threads (`worker`), and is
//!   taken out after a timeout. If it is the last one, the caller keeps waiting, and the watchdog
//!   faults the pool.
//!
//! An outdated leg is resilvered while the mirror is in use (`background/resilver.rs`). It receives
//! all writes and serves no reads.

mod assemble;
mod gate;
mod label_state;
mod repair;
mod resilver;
mod worker;

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, RwLock};
use std::time::Duration;

pub(crate) use assemble::assemble;
pub(crate) use repair::{Cause, DirectRead};

use super::{AlignedBuf, Device, is_full};
use crate::format::BLOCK;
use crate::format::label::Label;
use crate::types::{SideState, SideStats};
use gate::Gate;
use label_state::LabelState;
use worker::{OwnedWrites, Pending, Worker};

/// Reads rotate between the legs in stripes of this many bytes, so that adjacent reads use the same
/// leg.
const READ_STRIPE: u64 = 1 << 20;

/// The state of a leg.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub(crate) enum Status {
    /// Has all data, and serves reads and writes.
    Current = 0,
    /// Receives all writes, and serves no reads.
    Resilvering = 1,
    /// Has failed or is missing.
    Out = 2,
}

/// One leg of a mirror.
#[derive(Debug)]
pub(crate) struct Leg {
    /// `None` if the device is missing.
    device: Option<Arc<dyn Device>>,
    pub(crate) name: String,
    status: AtomicU8,
    out_reason: Mutex<String>,
    /// Serializes flushes, and fails all that follow a failed one. A device reports a lost write
    /// only once, so a concurrent flush would miss the error.
    flush_failed: Arc<Mutex<bool>>,
    worker: Worker,
    /// Resilver progress: the offset reached, and the rate in bytes per second.
    pub(crate) copied: AtomicU64,
    pub(crate) rate: AtomicU64,
    /// Blocks that were corrupt or unreadable, and how many of them were repaired.
    pub(crate) damaged: AtomicU64,
    pub(crate) repaired: AtomicU64,
}

impl Leg {
    fn new(device: Option<Arc<dyn Device>>, name: String, status: Status) -> Self {
        Self {
            device,
            name,
            status: AtomicU8::new(status as u8),
            out_reason: Mutex::default(),
            flush_failed: Arc::default(),
            worker: Worker::default(),
            copied: AtomicU64::new(0),
            rate: AtomicU64::new(0),
            damaged: AtomicU64::new(0),
            repaired: AtomicU64::new(0),
        }
    }

    pub(crate) fn status(&self) -> Status {
        match self.status.load(Ordering::SeqCst) {
            0 => Status::Current,
            1 => Status::Resilvering,
            _ => Status::Out,
        }
    }

    fn set_status(&self, status: Status) {
        self.status.store(status as u8, Ordering::SeqCst);
    }

    pub(crate) fn out_reason(&self) -> String {
        self.out_reason.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn set_out_reason(&self, why: String) {
        *self.out_reason.lock().unwrap_or_else(PoisonError::into_inner) = why;
    }

    /// The device, if it may serve reads.
    fn readable(&self) -> Option<&Arc<dyn Device>> {
        self.device.as_ref().filter(|_| self.status() == Status::Current)
    }

    /// The device, if it receives writes.
    fn writable(&self) -> Option<&Arc<dyn Device>> {
        self.device.as_ref().filter(|_| self.status() != Status::Out)
    }

    /// Unlocks the device, unless an operation is in flight. That operation then holds the lock
    /// until it returns.
    fn unlock(&self) -> io::Result<()> {
        self.device.as_ref().filter(|_| !self.worker.is_busy()).map_or(Ok(()), |device| device.unlock())
    }
}

fn flush(failed: &Mutex<bool>, device: &dyn Device) -> io::Result<()> {
    with_flush_lock(failed, || device.flush())
}

/// Runs `work`, which flushes a leg, under that leg's `flush_failed` lock.
fn with_flush_lock(failed: &Mutex<bool>, work: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
    let mut failed = failed.lock().unwrap_or_else(PoisonError::into_inner);
    if *failed {
        return Err(io::Error::other("an earlier flush failed"));
    }
    let result = work();
    *failed = result.is_err();
    result
}

fn read(device: &dyn Device, offset: u64, buf: &mut [u8], direct: bool) -> io::Result<()> {
    if direct { device.read_direct_at(offset, buf) } else { device.read_at(offset, buf) }
}

type Legs = Arc<[Arc<Leg>]>;

#[derive(Debug)]
pub(crate) struct Mirror {
    len: u64,
    legs: RwLock<Legs>,
    gate: Gate,
    label_state: Mutex<LabelState>,
    /// A leg was taken out, and the other legs' labels do not record it yet.
    labels_stale: AtomicBool,
    /// Set once the legs use threads. A leg that does not respond for this long is taken out; zero
    /// disables the timeout.
    timeout: OnceLock<Duration>,
}

impl Mirror {
    fn new(label: Label, legs: Vec<Leg>) -> Self {
        let len = legs.iter().filter_map(|leg| leg.writable()).map(|device| device.len()).min().unwrap_or(0);
        Self {
            len,
            legs: RwLock::new(legs.into_iter().map(Arc::new).collect()),
            gate: Gate::default(),
            label_state: Mutex::new(LabelState::new(label)),
            labels_stale: AtomicBool::new(false),
            timeout: OnceLock::new(),
        }
    }

    /// Moves all further I/O to the legs' own threads, with a timeout of `hung_after`.
    pub(crate) fn use_threads(&self, hung_after: Duration) {
        let _ = self.timeout.set(hung_after);
    }

    pub(crate) fn legs(&self) -> Legs {
        Arc::clone(&self.legs.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// The indices of the readable legs, starting with the preferred leg for this offset.
    fn read_order(legs: &Legs, offset: u64) -> impl Iterator<Item = usize> {
        let first = (offset / READ_STRIPE) as usize % legs.len();
        let order = (0..legs.len()).map(move |step| (first + step) % legs.len());
        order.filter(|at| legs[*at].readable().is_some())
    }

    /// Waits for an operation on one leg. After the timeout the leg is taken out, unless it is the
    /// last one.
    fn await_leg<T>(&self, legs: &Legs, at: usize, pending: Pending<T>) -> io::Result<T> {
        let (mut pending, mut before) = ([pending], false);
        worker::wait(&mut pending, self.timeout(), |_| {
            // Require two checks in a row: after a stall of all legs, one of them always responds
            // first.
            let now = self.other_leg_responds(legs, at);
            std::mem::replace(&mut before, now) && now && self.take_out(legs, vec![(at, self.timeout_reason())]).is_ok()
        });
        let [pending] = pending;
        pending.into_result().unwrap_or_else(|| Err(io::ErrorKind::TimedOut.into()))
    }

    /// Whether another current leg responds. If all legs stall, as during a controller reset, none
    /// is taken out.
    fn other_leg_responds(&self, legs: &Legs, except: usize) -> bool {
        let others = legs.iter().enumerate().filter(|(at, _)| *at != except);
        let read = |device: &dyn Device| device.read_direct_at(0, AlignedBuf::new(BLOCK as usize).as_mut_slice());
        let mut pending: Vec<Pending<()>> =
            others.filter_map(|(_, leg)| Some(leg.worker.start(leg.readable()?, read))).collect();
        worker::wait(&mut pending, self.timeout() / 8, |_| true);
        pending.iter().any(Pending::is_ok)
    }

    fn timeout(&self) -> Duration {
        self.timeout.get().copied().unwrap_or_default()
    }

    fn timeout_reason(&self) -> String {
        format!("it has not responded for {:?}", self.timeout())
    }

    fn read_leg(&self, legs: &Legs, at: usize, offset: u64, buf: &mut [u8], direct: bool) -> io::Result<()> {
        let leg = &legs[at];
        let Some(device) = &leg.device else { return Err(io::ErrorKind::NotFound.into()) };
        if self.timeout.get().is_none() {
            return read(&**device, offset, buf, direct);
        }
        let mut bytes = AlignedBuf::new(buf.len());
        let reading = leg.worker.start(device, move |device| {
            read(device, offset, bytes.as_mut_slice(), direct)?;
            Ok(bytes)
        });
        buf.copy_from_slice(self.await_leg(legs, at, reading)?.as_slice());
        Ok(())
    }

    fn write_leg(&self, legs: &Legs, at: usize, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let leg = &legs[at];
        let Some(device) = leg.writable() else { return Err(io::ErrorKind::NotFound.into()) };
        if self.timeout.get().is_none() {
            return device.write_many(&[(offset, bytes)]);
        }
        let writes = OwnedWrites::copy(&[(offset, bytes)], false);
        self.await_leg(legs, at, leg.worker.start(device, move |device| writes.write_to(device)))
    }

    fn start_flush(&self, leg: &Leg, device: &Arc<dyn Device>) -> Pending<()> {
        if self.timeout.get().is_none() {
            return Pending::done(flush(&leg.flush_failed, &**device));
        }
        let failed = Arc::clone(&leg.flush_failed);
        leg.worker.start(device, move |device| flush(&failed, device))
    }

    /// Reads from one leg without trying the others, for callers that verify checksums.
    pub(crate) fn read_one(&self, offset: u64, buf: &mut [u8], direct: bool) -> io::Result<()> {
        let legs = self.legs();
        match Self::read_order(&legs, offset).next() {
            Some(at) => self.read_leg(&legs, at, offset, buf, direct),
            None => Err(io::Error::other("no leg of the mirror can be read")),
        }
    }

    pub(crate) fn stats(&self) -> Vec<SideStats> {
        let count = |n: &AtomicU64| n.load(Ordering::Relaxed);
        let leg = |leg: &Arc<Leg>| SideStats {
            name: leg.name.clone(),
            state: match leg.status() {
                Status::Current => SideState::Online,
                Status::Resilvering => {
                    SideState::Resilvering { done: count(&leg.copied), total: self.len, rate: count(&leg.rate) }
                }
                Status::Out => SideState::Out { reason: leg.out_reason() },
            },
            damaged: count(&leg.damaged),
            repaired: count(&leg.repaired),
        };
        self.legs().iter().map(leg).collect()
    }

    /// The indices of the legs whose devices are missing.
    pub(crate) fn missing(&self) -> Vec<usize> {
        self.legs().iter().enumerate().filter(|(_, leg)| leg.device.is_none()).map(|(at, _)| at).collect()
    }

    /// The number of current legs.
    pub(crate) fn current(&self) -> usize {
        self.legs().iter().filter(|leg| leg.status() == Status::Current).count()
    }

    /// Reads from the `nth` current leg.
    pub(crate) fn read_copy(&self, nth: usize, offset: u64, buf: &mut [u8], direct: bool) -> io::Result<()> {
        let legs = self.legs();
        match (0..legs.len()).filter(|at| legs[*at].readable().is_some()).nth(nth) {
            Some(at) => self.read_leg(&legs, at, offset, buf, direct),
            None => Err(io::Error::other("this mirror leg has failed")),
        }
    }

    /// The name of the leg that [`Self::read_copy`] reads.
    pub(crate) fn copy_name(&self, nth: usize) -> String {
        let legs = self.legs();
        let leg = legs.iter().filter(|leg| leg.readable().is_some()).nth(nth);
        leg.map_or_else(|| self.name(), |leg| leg.name.clone())
    }

    /// Tries the current legs in turn until a read succeeds.
    fn read_any(&self, offset: u64, buf: &mut [u8], direct: bool) -> io::Result<()> {
        let legs = self.legs();
        let mut result = Err(io::Error::other("no leg of the mirror can be read"));
        for at in Self::read_order(&legs, offset) {
            result = self.read_leg(&legs, at, offset, buf, direct);
            match &result {
                Ok(()) => break,
                Err(error) => {
                    tracing::warn!(device = legs[at].name, offset, %error, "a read failed on a mirror leg");
                }
            }
        }
        result
    }

    /// Writes to all legs. With `growth`, the ranges were never written before, so a full file
    /// system does not count as a failure of the leg. For `cached`, see [`Device::write_to_cache`].
    pub(crate) fn write(&self, writes: &[(u64, &[u8])], growth: bool, cached: bool) -> io::Result<()> {
        let _guard = self.gate.enter(writes);
        if self.timeout.get().is_none() {
            let write = if cached { <dyn Device>::write_to_cache } else { <dyn Device>::write_many };
            return self.on_all_legs("write", growth, |_, device| Pending::done(write(&**device, writes)));
        }
        let writes = Arc::new(OwnedWrites::copy(writes, cached));
        self.on_all_legs("write", growth, |leg, device| {
            let writes = Arc::clone(&writes);
            leg.worker.start(device, move |device| writes.write_to(device))
        })
    }

    /// Waits for all legs or, after the timeout, until a current leg has succeeded.
    fn wait_for_one(&self, legs: &Legs, used: &[usize], pending: &mut [Pending<()>]) {
        let mut before = false;
        worker::wait(pending, self.timeout(), |pending| {
            let mut done = used.iter().zip(pending);
            let now = done.any(|(at, pending)| pending.is_ok() && legs[*at].status() == Status::Current);
            std::mem::replace(&mut before, now) && now
        });
    }

    /// Runs an operation on every writable leg. `Ok` means that it succeeded on at least one
    /// current leg, and that the labels record every leg on which it failed.
    fn on_all_legs(
        &self,
        op: &str,
        growth: bool,
        start: impl Fn(&Leg, &Arc<dyn Device>) -> Pending<()>,
    ) -> io::Result<()> {
        let legs = self.legs();
        let (used, mut pending): (Vec<usize>, Vec<Pending<()>>) =
            legs.iter().enumerate().filter_map(|(at, leg)| Some((at, start(leg, leg.writable()?)))).unzip();
        self.wait_for_one(&legs, &used, &mut pending);
        let (mut failed, mut full) = (Vec::new(), None);
        for (at, pending) in used.into_iter().zip(pending) {
            match pending.into_result() {
                Some(Ok(())) => {}
                Some(Err(e)) if growth && is_full(&e) && legs[at].status() == Status::Current => {
                    full = Some(e);
                }
                Some(Err(e)) => failed.push((at, format!("{op} failed: {e}"))),
                None => failed.push((at, self.timeout_reason())),
            }
        }
        if !failed.is_empty() || self.labels_stale.load(Ordering::SeqCst) {
            self.take_out(&legs, failed)?;
        }
        full.map_or(Ok(()), Err)
    }
}

impl Device for Mirror {
    fn name(&self) -> String {
        let legs = self.legs();
        let names: Vec<&str> = legs.iter().filter(|leg| leg.device.is_some()).map(|leg| leg.name.as_str()).collect();
        names.join(" + ")
    }

    fn len(&self) -> u64 {
        self.len
    }

    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        self.read_any(offset, buf, false)
    }

    fn read_direct_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        self.read_any(offset, buf, true)
    }

    fn try_read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<bool> {
        let legs = self.legs();
        let leg = Self::read_order(&legs, offset).next().and_then(|at| legs[at].readable());
        leg.map_or(Ok(false), |device| device.try_read_at(offset, buf))
    }

    fn read_ahead(&self, offset: u64, len: u64) {
        let (legs, end) = (self.legs(), offset + len);
        let mut at = offset;
        while at < end {
            let next = ((at / READ_STRIPE + 1) * READ_STRIPE).min(end);
            if let Some(device) = Self::read_order(&legs, at).next().and_then(|leg| legs[leg].readable()) {
                device.read_ahead(at, next - at);
            }
            at = next;
        }
    }

    fn write_many(&self, writes: &[(u64, &[u8])]) -> io::Result<()> {
        self.write(writes, false, false)
    }

    fn flush(&self) -> io::Result<()> {
        self.on_all_legs("flush", false, |leg, device| self.start_flush(leg, device))
    }

    /// Discards on every leg that supports it. Discarded contents are undefined, so a leg may keep
    /// them.
    fn discard(&self, offset: u64, len: u64) -> io::Result<()> {
        let legs = self.legs();
        let mut result = Err(io::ErrorKind::Unsupported.into());
        for (at, leg) in legs.iter().enumerate() {
            let Some(device) = leg.writable() else { continue };
            let discarded = match self.timeout.get() {
                None => device.discard(offset, len),
                Some(_) => {
                    self.await_leg(&legs, at, leg.worker.start(device, move |device| device.discard(offset, len)))
                }
            };
            match discarded {
                Err(e) if e.kind() == io::ErrorKind::Unsupported => {}
                Err(e) => return Err(e),
                Ok(()) => result = Ok(()),
            }
        }
        result
    }

    fn reserve(&self, offset: u64, len: u64) -> io::Result<()> {
        let legs = self.legs();
        let reserved = legs.iter().enumerate().filter_map(|(at, leg)| {
            let device = leg.writable()?;
            Some(match self.timeout.get() {
                None => device.reserve(offset, len),
                Some(_) => {
                    self.await_leg(&legs, at, leg.worker.start(device, move |device| device.reserve(offset, len)))
                }
            })
        });
        // One full file system must not keep the other legs from their space.
        Vec::from_iter(reserved).into_iter().collect()
    }

    /// Assumes the worst case, in which all legs share one file system.
    fn room_below(&self) -> io::Result<Option<u64>> {
        let legs = self.legs();
        let free: Vec<Option<u64>> =
            legs.iter().filter_map(|leg| leg.writable()).map(|device| device.room_below().unwrap_or(None)).collect();
        Ok(free.iter().flatten().min().map(|least| least / free.len() as u64))
    }

    fn size_below(&self) -> Option<u64> {
        let sizes: Vec<u64> = self.legs().iter().filter_map(|leg| leg.writable()?.size_below()).collect();
        sizes.iter().min().map(|least| least / sizes.len() as u64)
    }

    fn needs_preparation(&self) -> bool {
        self.legs().iter().filter_map(|leg| leg.writable()).any(|device| device.needs_preparation())
    }

    fn lock(&self) -> io::Result<bool> {
        let legs = self.legs();
        let devices: Vec<&Arc<dyn Device>> = legs.iter().filter_map(|leg| leg.device.as_ref()).collect();
        for (at, device) in devices.iter().enumerate() {
            let locked = device.lock();
            if !matches!(locked, Ok(true)) {
                devices[..at].iter().for_each(|device| drop(device.unlock()));
                return locked;
            }
        }
        Ok(true)
    }

    fn unlock(&self) -> io::Result<()> {
        self.legs().iter().map(|leg| leg.unlock()).fold(Ok(()), Result::and)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::device::PoolDevice;
    use crate::sim::SimDisks;

    const BLOCK: usize = super::BLOCK as usize;

    fn mirror(disks: &SimDisks) -> Mirror {
        let devices: Vec<_> = disks.devices().into_iter().map(|device| Arc::new(PoolDevice::new(device))).collect();
        Mirror::from_blank(&devices)
    }

    /// A disk that delays its reads after fetching the data.
    #[derive(Debug)]
    struct Slow(Arc<dyn Device>);

    impl Device for Slow {
        fn name(&self) -> String {
            self.0.name()
        }

        fn len(&self) -> u64 {
            self.0.len()
        }

        fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
            self.0.read_at(offset, buf)?;
            std::thread::sleep(std::time::Duration::from_millis(1));
            Ok(())
        }

        fn write_many(&self, writes: &[(u64, &[u8])]) -> io::Result<()> {
            self.0.write_many(writes)
        }

        fn flush(&self) -> io::Result<()> {
            self.0.flush()
        }
    }

    #[test]
    fn a_resilver_with_concurrent_writes_leaves_the_legs_identical() {
        let disks = SimDisks::new(&[1 << 20; 2]);
        let [good, new] = [0, 1].map(|at| Arc::clone(&disks.devices()[at]));
        let devices: [Arc<dyn Device>; 2] = [Arc::new(Slow(good)), new];
        let mirror = Mirror::from_blank(&devices.map(|device| Arc::new(PoolDevice::new(device))));
        let leg = Arc::clone(&mirror.legs()[1]);
        leg.set_status(Status::Resilvering);
        let blocks = 0..64 * BLOCK as u64;
        for round in 1..=50 {
            std::thread::scope(|scope| {
                scope.spawn(|| {
                    for at in blocks.clone().step_by(BLOCK) {
                        mirror.write_many(&[(at, &[round; BLOCK])]).unwrap();
                    }
                });
                mirror.copy(1, &leg, blocks.clone()).unwrap();
            });
            for disk in disks.devices() {
                let mut bytes = vec![0; 64 * BLOCK];
                disk.read_at(0, &mut bytes).unwrap();
                assert!(bytes.iter().all(|byte| *byte == round), "round {round}: {} has old bytes", disk.name());
            }
        }
    }

    #[test]
    fn every_flush_fails_after_a_failed_one() {
        let disks = SimDisks::new(&[1 << 20; 2]);
        let mirror = mirror(&disks);
        let leg = Arc::clone(&mirror.legs()[1]);
        let device = leg.device.clone().unwrap();
        let flush = || flush(&leg.flush_failed, &*device);
        flush().unwrap();
        disks.set_fault(crate::sim::SimFault::FailFlushes);
        flush().unwrap_err();
        disks.set_fault(crate::sim::SimFault::None);
        flush().unwrap_err();
    }
}
