//! A device that is a mirror: two or three *sides* that hold the same bytes. What is above it sees one device.
//!
//! Writes and flushes go to all sides, reads to one. What must hold:
//!
//! * **Nothing is answered that one side alone may forget.** A side whose write or flush fails is left out from then on.
//!   Before that operation, or any other that did without the side, returns, the other sides have it on record (`book`)
//!   that it is out. So a side that lacks something that was answered can never pass for a current one, whichever sides
//!   come back.
//! * **The last side is never left out.** When it fails, the device fails, as one without a mirror does.
//! * **What is read is checked above.** The sides may differ where nothing was flushed when the power went: in blocks
//!   that nothing refers to, and in the last journal batch. Whoever reads has a checksum for everything, and asks the other
//!   sides ([`Mirror::look`]) when it does not match; the journal's end is made the same on all sides before a pool is used
//!   (`journal/reader.rs`). So nothing has to be compared after a crash.
//!
//! * **A side that does not answer holds up nobody for long.** Its operations run on threads of its own (`worker`). It is left out
//!   as one that failed, unless it is the last one: then its caller goes on waiting, and the pool's watchdog faults the pool.
//!
//! A side that is behind is filled while the mirror is in use (`background/resilver.rs`); it gets all writes, and is not read.

mod book;
mod gate;
mod join;
mod look;
mod worker;

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, RwLock};
use std::time::Duration;

pub(crate) use join::join;
pub(crate) use look::{Cause, DirectRead};

use super::{AlignedBuf, Device, is_full};
use crate::format::BLOCK;
use crate::format::label::Label;
use crate::types::{SideState, SideStats};
use book::Book;
use gate::Gate;
use worker::{OwnedWrites, Pending, Worker};

/// Neighbouring reads go to the same side: this many bytes, then the next side's turn.
const TURN: u64 = 1 << 20;

/// What a side is good for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub(crate) enum Status {
    /// It has everything.
    Current = 0,
    /// It is being filled: it gets all writes and is not read.
    Filling = 1,
    /// It failed, or is not there.
    Out = 2,
}

/// One side.
#[derive(Debug)]
pub(crate) struct Side {
    /// `None`: it is not there.
    device: Option<Arc<dyn Device>>,
    pub(crate) name: String,
    status: AtomicU8,
    /// Why it is out.
    why: Mutex<String>,
    /// One flush at a time, and none after one that failed: a device tells of a lost write once, and whoever flushes at the
    /// same time hears nothing of it.
    flush_failed: Arc<Mutex<bool>>,
    worker: Worker,
    /// Up to which byte it has been filled, and how fast that goes, in bytes a second.
    pub(crate) copied: AtomicU64,
    pub(crate) rate: AtomicU64,
    /// Blocks that were damaged or could not be read, and those of them that were put back.
    pub(crate) damaged: AtomicU64,
    pub(crate) repaired: AtomicU64,
}

impl Side {
    fn new(device: Option<Arc<dyn Device>>, name: String, status: Status) -> Self {
        Self {
            device,
            name,
            status: AtomicU8::new(status as u8),
            why: Mutex::default(),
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
            1 => Status::Filling,
            _ => Status::Out,
        }
    }

    fn set_status(&self, status: Status) {
        self.status.store(status as u8, Ordering::SeqCst);
    }

    /// Why it is out.
    pub(crate) fn why(&self) -> String {
        self.why.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn set_why(&self, why: String) {
        *self.why.lock().unwrap_or_else(PoisonError::into_inner) = why;
    }

    /// Its device, when that may be read.
    fn readable(&self) -> Option<&Arc<dyn Device>> {
        self.device.as_ref().filter(|_| self.status() == Status::Current)
    }

    /// Its device, when that gets writes.
    fn writable(&self) -> Option<&Arc<dyn Device>> {
        self.device.as_ref().filter(|_| self.status() != Status::Out)
    }

    /// Gives the lock back, unless something is still on its way to the device: it keeps it until that has come back.
    fn unlock(&self) -> io::Result<()> {
        self.device.as_ref().filter(|_| !self.worker.is_busy()).map_or(Ok(()), |device| device.unlock())
    }
}

/// What makes writes durable.
fn flush(failed: &Mutex<bool>, device: &dyn Device) -> io::Result<()> {
    flushing(failed, || device.flush())
}

/// Does something that flushes a device.
fn flushing(failed: &Mutex<bool>, work: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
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

type Sides = Arc<[Arc<Side>]>;

/// A mirror.
#[derive(Debug)]
pub(crate) struct Mirror {
    len: u64,
    sides: RwLock<Sides>,
    gate: Gate,
    book: Mutex<Book>,
    /// A side was left out, and the others do not have that on record yet.
    owing: AtomicBool,
    /// The sides have threads, and are given up when they do not answer for so long (zero: never).
    patience: OnceLock<Duration>,
}

impl Mirror {
    fn new(label: Label, sides: Vec<Side>) -> Self {
        let len = sides.iter().filter_map(|side| side.writable()).map(|device| device.len()).min().unwrap_or(0);
        Self {
            len,
            sides: RwLock::new(sides.into_iter().map(Arc::new).collect()),
            gate: Gate::default(),
            book: Mutex::new(Book::new(label)),
            owing: AtomicBool::new(false),
            patience: OnceLock::new(),
        }
    }

    /// From now on the sides have threads, and one that does not answer for so long is left out.
    pub(crate) fn use_threads(&self, hung_after: Duration) {
        let _ = self.patience.set(hung_after);
    }

    pub(crate) fn sides(&self) -> Sides {
        Arc::clone(&self.sides.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// The readable sides, beginning with the one whose turn it is at this place.
    fn in_turn(sides: &Sides, offset: u64) -> impl Iterator<Item = usize> {
        let first = (offset / TURN) as usize % sides.len();
        let turns = (0..sides.len()).map(move |step| (first + step) % sides.len());
        turns.filter(|at| sides[*at].readable().is_some())
    }

    /// What one side answers. It is left out when it does not, unless it is the last one.
    fn answer<T>(&self, sides: &Sides, at: usize, pending: Pending<T>) -> io::Result<T> {
        let (mut pending, mut before) = ([pending], false);
        worker::wait(&mut pending, self.patience(), |_| {
            // Twice: behind a stall of all sides one is the first to answer.
            let now = self.another_answers(sides, at);
            std::mem::replace(&mut before, now) && now && self.leave_out(sides, vec![(at, self.hung())]).is_ok()
        });
        let [pending] = pending;
        pending.into_result().unwrap_or_else(|| Err(io::ErrorKind::TimedOut.into()))
    }

    /// Whether a current side beside this one works: when all of them stall, as when their controller is reset, none is left out.
    fn another_answers(&self, sides: &Sides, but: usize) -> bool {
        let others = sides.iter().enumerate().filter(|(at, _)| *at != but);
        let read = |device: &dyn Device| device.read_direct_at(0, AlignedBuf::new(BLOCK as usize).as_mut_slice());
        let mut pending: Vec<Pending<()>> =
            others.filter_map(|(_, side)| Some(side.worker.start(side.readable()?, read))).collect();
        worker::wait(&mut pending, self.patience() / 8, |_| true);
        pending.iter().any(Pending::is_ok)
    }

    fn patience(&self) -> Duration {
        self.patience.get().copied().unwrap_or_default()
    }

    fn hung(&self) -> String {
        format!("it has not responded for {:?}", self.patience())
    }

    /// Reads from a side.
    fn read_side(&self, sides: &Sides, at: usize, offset: u64, buf: &mut [u8], direct: bool) -> io::Result<()> {
        let side = &sides[at];
        let Some(device) = &side.device else { return Err(io::ErrorKind::NotFound.into()) };
        if self.patience.get().is_none() {
            return read(&**device, offset, buf, direct);
        }
        let mut bytes = AlignedBuf::new(buf.len());
        let reading = side.worker.start(device, move |device| {
            read(device, offset, bytes.as_mut_slice(), direct)?;
            Ok(bytes)
        });
        buf.copy_from_slice(self.answer(sides, at, reading)?.as_slice());
        Ok(())
    }

    /// Writes to a side.
    fn write_side(&self, sides: &Sides, at: usize, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let side = &sides[at];
        let Some(device) = side.writable() else { return Err(io::ErrorKind::NotFound.into()) };
        if self.patience.get().is_none() {
            return device.write_many(&[(offset, bytes)]);
        }
        let writes = OwnedWrites::copy(&[(offset, bytes)], false);
        self.answer(sides, at, side.worker.start(device, move |device| writes.write_to(device)))
    }

    /// Begins to make the writes of a side durable.
    fn start_flush(&self, side: &Side, device: &Arc<dyn Device>) -> Pending<()> {
        if self.patience.get().is_none() {
            return Pending::done(flush(&side.flush_failed, &**device));
        }
        let failed = Arc::clone(&side.flush_failed);
        side.worker.start(device, move |device| flush(&failed, device))
    }

    /// Reads from one side, for those who check what they get; an error is that side's.
    pub(crate) fn read_one(&self, offset: u64, buf: &mut [u8], direct: bool) -> io::Result<()> {
        let sides = self.sides();
        match Self::in_turn(&sides, offset).next() {
            Some(at) => self.read_side(&sides, at, offset, buf, direct),
            None => Err(io::Error::other("no leg of the mirror can be read")),
        }
    }

    pub(crate) fn stats(&self) -> Vec<SideStats> {
        let count = |n: &AtomicU64| n.load(Ordering::Relaxed);
        let side = |side: &Arc<Side>| SideStats {
            name: side.name.clone(),
            state: match side.status() {
                Status::Current => SideState::Online,
                Status::Filling => {
                    SideState::Resilvering { done: count(&side.copied), total: self.len, rate: count(&side.rate) }
                }
                Status::Out => SideState::Out { reason: side.why() },
            },
            damaged: count(&side.damaged),
            repaired: count(&side.repaired),
        };
        self.sides().iter().map(side).collect()
    }

    /// The sides that are not there.
    pub(crate) fn missing(&self) -> Vec<usize> {
        self.sides().iter().enumerate().filter(|(_, side)| side.device.is_none()).map(|(at, _)| at).collect()
    }

    /// How many sides are current.
    pub(crate) fn current(&self) -> usize {
        self.sides().iter().filter(|side| side.status() == Status::Current).count()
    }

    /// Reads from one of the current sides.
    pub(crate) fn read_copy(&self, nth: usize, offset: u64, buf: &mut [u8], direct: bool) -> io::Result<()> {
        let sides = self.sides();
        match (0..sides.len()).filter(|at| sides[*at].readable().is_some()).nth(nth) {
            Some(at) => self.read_side(&sides, at, offset, buf, direct),
            None => Err(io::Error::other("this mirror leg has failed")),
        }
    }

    /// The name of the side that [`Self::read_copy`] reads.
    pub(crate) fn copy_name(&self, nth: usize) -> String {
        let sides = self.sides();
        let side = sides.iter().filter(|side| side.readable().is_some()).nth(nth);
        side.map_or_else(|| self.name(), |side| side.name.clone())
    }

    /// Reads from the first side that can be read.
    fn read_any(&self, offset: u64, buf: &mut [u8], direct: bool) -> io::Result<()> {
        let sides = self.sides();
        let mut result = Err(io::Error::other("no leg of the mirror can be read"));
        for at in Self::in_turn(&sides, offset) {
            result = self.read_side(&sides, at, offset, buf, direct);
            match &result {
                Ok(()) => break,
                Err(error) => {
                    tracing::warn!(device = sides[at].name, offset, %error, "a read failed on a mirror leg");
                }
            }
        }
        result
    }

    /// Writes to all sides. `growth`: to places that were never written, so that a full file system below a side is no
    /// failure. `cached`: see [`Device::write_to_cache`].
    pub(crate) fn write(&self, writes: &[(u64, &[u8])], growth: bool, cached: bool) -> io::Result<()> {
        let _pass = self.gate.enter(writes);
        if self.patience.get().is_none() {
            let write = if cached { <dyn Device>::write_to_cache } else { <dyn Device>::write_many };
            return self.everywhere("write", growth, |_, device| Pending::done(write(&**device, writes)));
        }
        let writes = Arc::new(OwnedWrites::copy(writes, cached));
        self.everywhere("write", growth, |side, device| {
            let writes = Arc::clone(&writes);
            side.worker.start(device, move |device| writes.write_to(device))
        })
    }

    /// Waits for all sides, or behind the limit for one that is current.
    fn wait_for_one(&self, sides: &Sides, used: &[usize], pending: &mut [Pending<()>]) {
        let mut before = false;
        worker::wait(pending, self.patience(), |pending| {
            let mut done = used.iter().zip(pending);
            let now = done.any(|(at, pending)| pending.is_ok() && sides[*at].status() == Status::Current);
            std::mem::replace(&mut before, now) && now
        });
    }

    /// Does something on all sides that get writes. `Ok`: it is done on at least one that is current, and those where it is
    /// not done are on record.
    fn everywhere(
        &self,
        op: &str,
        growth: bool,
        start: impl Fn(&Side, &Arc<dyn Device>) -> Pending<()>,
    ) -> io::Result<()> {
        let sides = self.sides();
        let (used, mut pending): (Vec<usize>, Vec<Pending<()>>) =
            sides.iter().enumerate().filter_map(|(at, side)| Some((at, start(side, side.writable()?)))).unzip();
        self.wait_for_one(&sides, &used, &mut pending);
        let (mut failed, mut full) = (Vec::new(), None);
        for (at, pending) in used.into_iter().zip(pending) {
            match pending.into_result() {
                Some(Ok(())) => {}
                Some(Err(e)) if growth && is_full(&e) && sides[at].status() == Status::Current => {
                    full = Some(e);
                }
                Some(Err(e)) => failed.push((at, format!("{op} failed: {e}"))),
                None => failed.push((at, self.hung())),
            }
        }
        if !failed.is_empty() || self.owing.load(Ordering::SeqCst) {
            self.leave_out(&sides, failed)?;
        }
        full.map_or(Ok(()), Err)
    }
}

impl Device for Mirror {
    fn name(&self) -> String {
        let sides = self.sides();
        let names: Vec<&str> =
            sides.iter().filter(|side| side.device.is_some()).map(|side| side.name.as_str()).collect();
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
        let sides = self.sides();
        let side = Self::in_turn(&sides, offset).next().and_then(|at| sides[at].readable());
        side.map_or(Ok(false), |device| device.try_read_at(offset, buf))
    }

    fn read_ahead(&self, offset: u64, len: u64) {
        let (sides, end) = (self.sides(), offset + len);
        let mut at = offset;
        while at < end {
            let next = ((at / TURN + 1) * TURN).min(end);
            if let Some(device) = Self::in_turn(&sides, at).next().and_then(|side| sides[side].readable()) {
                device.read_ahead(at, next - at);
            }
            at = next;
        }
    }

    fn write_many(&self, writes: &[(u64, &[u8])]) -> io::Result<()> {
        self.write(writes, false, false)
    }

    fn flush(&self) -> io::Result<()> {
        self.everywhere("flush", false, |side, device| self.start_flush(side, device))
    }

    /// On all sides that can. What is discarded reads as anything, so a side that keeps it is none the worse.
    fn discard(&self, offset: u64, len: u64) -> io::Result<()> {
        let sides = self.sides();
        let mut result = Err(io::ErrorKind::Unsupported.into());
        for (at, side) in sides.iter().enumerate() {
            let Some(device) = side.writable() else { continue };
            let discarded = match self.patience.get() {
                None => device.discard(offset, len),
                Some(_) => {
                    self.answer(&sides, at, side.worker.start(device, move |device| device.discard(offset, len)))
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

    /// As if all sides were on one file system: they may be.
    fn room_below(&self) -> io::Result<Option<u64>> {
        let sides = self.sides();
        let rooms: Vec<Option<u64>> =
            sides.iter().filter_map(|side| side.writable()).map(|device| device.room_below().unwrap_or(None)).collect();
        Ok(rooms.iter().flatten().min().map(|least| least / rooms.len() as u64))
    }

    fn size_below(&self) -> Option<u64> {
        let sizes: Vec<u64> = self.sides().iter().filter_map(|side| side.writable()?.size_below()).collect();
        sizes.iter().min().map(|least| least / sizes.len() as u64)
    }

    fn needs_preparation(&self) -> bool {
        self.sides().iter().filter_map(|side| side.writable()).any(|device| device.needs_preparation())
    }

    fn lock(&self) -> io::Result<bool> {
        let sides = self.sides();
        let devices: Vec<&Arc<dyn Device>> = sides.iter().filter_map(|side| side.device.as_ref()).collect();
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
        self.sides().iter().map(|side| side.unlock()).fold(Ok(()), Result::and)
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
        Mirror::of_blank(&devices)
    }

    /// A disk that takes its time to hand over what it has read.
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
    fn a_side_that_is_filled_while_others_write_gets_the_same_bytes() {
        let disks = SimDisks::new(&[1 << 20; 2]);
        let [good, new] = [0, 1].map(|at| Arc::clone(&disks.devices()[at]));
        let devices: [Arc<dyn Device>; 2] = [Arc::new(Slow(good)), new];
        let mirror = Mirror::of_blank(&devices.map(|device| Arc::new(PoolDevice::new(device))));
        let side = Arc::clone(&mirror.sides()[1]);
        side.set_status(Status::Filling);
        let blocks = 0..64 * BLOCK as u64;
        for round in 1..=50 {
            std::thread::scope(|scope| {
                scope.spawn(|| {
                    for at in blocks.clone().step_by(BLOCK) {
                        mirror.write_many(&[(at, &[round; BLOCK])]).unwrap();
                    }
                });
                mirror.copy(1, &side, blocks.clone()).unwrap();
            });
            for disk in disks.devices() {
                let mut bytes = vec![0; 64 * BLOCK];
                disk.read_at(0, &mut bytes).unwrap();
                assert!(bytes.iter().all(|byte| *byte == round), "round {round}: {} has old bytes", disk.name());
            }
        }
    }

    #[test]
    fn no_flush_succeeds_behind_one_that_failed() {
        let disks = SimDisks::new(&[1 << 20; 2]);
        let mirror = mirror(&disks);
        let side = Arc::clone(&mirror.sides()[1]);
        let device = side.device.clone().unwrap();
        let flush = || flush(&side.flush_failed, &*device);
        flush().unwrap();
        disks.set_fault(crate::sim::SimFault::FailFlushes);
        flush().unwrap_err();
        disks.set_fault(crate::sim::SimFault::None);
        flush().unwrap_err();
    }
}
