//! A simulated disk for crash tests, which records writes and flushes in order.
//!
//! [`SimDisks`] is a set of disks with a common history. [`SimDisks::crashes`] produces their
//! possible state after a power loss at any point of that history. Everything before a disk's last
//! flush survives, and an arbitrary part of the rest, torn at 512-byte sectors.

use std::collections::{HashMap, HashSet};
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};

use crate::device::Device;

const PAGE: u64 = 4096;
const SECTOR: usize = 512;

/// An entry in the history of a set of disks.
#[derive(Clone, Debug)]
pub enum SimEvent {
    /// A write of whole pages.
    Write {
        /// The disk's index.
        disk: usize,
        /// The offset in bytes.
        offset: u64,
        /// The data written.
        bytes: Arc<[u8]>,
    },
    /// A flush that completed.
    Flush {
        /// The disk's index.
        disk: usize,
    },
}

/// The contents of a disk. Absent pages are zeroes.
#[derive(Clone, Debug, Default)]
struct Image {
    pages: HashMap<u64, Arc<[u8]>>,
}

impl Image {
    fn read(&self, offset: u64, buf: &mut [u8]) {
        let end = offset + buf.len() as u64;
        for page in offset / PAGE..end.div_ceil(PAGE) {
            let (from, to) = ((page * PAGE).max(offset), ((page + 1) * PAGE).min(end));
            let target = &mut buf[(from - offset) as usize..(to - offset) as usize];
            match self.pages.get(&page) {
                Some(bytes) => {
                    target.copy_from_slice(&bytes[(from - page * PAGE) as usize..(to - page * PAGE) as usize])
                }
                None => target.fill(0),
            }
        }
    }

    fn write(&mut self, offset: u64, bytes: &[u8]) {
        for (at, page) in bytes.chunks(PAGE as usize).enumerate() {
            let number = offset / PAGE + at as u64;
            if page == &[0; PAGE as usize][..page.len()] {
                self.pages.remove(&number);
            } else {
                self.pages.insert(number, page.into());
            }
        }
    }

    /// Writes only the sectors that `survives` picks.
    fn write_torn(&mut self, offset: u64, bytes: &[u8], survives: &mut dyn FnMut() -> bool) {
        for (at, page) in bytes.chunks(PAGE as usize).enumerate() {
            let start = offset + at as u64 * PAGE;
            let mut content = vec![0; PAGE as usize];
            self.read(start, &mut content);
            for (old, new) in content.chunks_mut(SECTOR).zip(page.chunks(SECTOR)) {
                if survives() {
                    old.copy_from_slice(new);
                }
            }
            self.write(start, &content);
        }
    }
}

/// An injected fault.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum SimFault {
    /// The disk works normally.
    #[default]
    None,
    /// Flushes report success and do nothing.
    LyingFlush,
    /// Writes fail from now on.
    FailWrites,
    /// Flushes fail from now on.
    FailFlushes,
    /// Reads, writes and flushes block until the fault is cleared.
    Hang,
}

#[derive(Debug, Default)]
struct State {
    /// Content as the running program sees it.
    now: Vec<Image>,
    /// Content before the recorded history.
    start: Vec<Image>,
    history: Vec<SimEvent>,
    recording: bool,
    fault: SimFault,
    /// Per-disk overrides of `fault`.
    faults: HashMap<usize, SimFault>,
    independent_crashes: bool,
    /// The disks are sparse files, and their file system is full beyond this offset.
    host_limit: Option<u64>,
    /// The free bytes that this file system reports.
    host_free: Option<u64>,
    locked: Vec<bool>,
    /// Pages of disks that cannot be read until they are written.
    unreadable: HashSet<(usize, u64)>,
    /// Selects, by their contents, pages that cannot be read even after they are rewritten.
    read_errors: Option<fn(&[u8]) -> bool>,
    reads: u64,
}

impl State {
    fn fault_of(&self, disk: usize) -> SimFault {
        self.faults.get(&disk).copied().unwrap_or(self.fault)
    }
}

/// A set of simulated disks.
#[derive(Clone, Debug)]
pub struct SimDisks {
    state: Arc<Mutex<State>>,
    fault_changed: Arc<Condvar>,
    sizes: Arc<[u64]>,
}

impl SimDisks {
    /// Empty disks of these sizes.
    pub fn new(sizes: &[u64]) -> Self {
        let images = vec![Image::default(); sizes.len()];
        let state = State { now: images.clone(), start: images, locked: vec![false; sizes.len()], ..State::default() };
        Self { state: Arc::new(Mutex::new(state)), fault_changed: Arc::default(), sizes: sizes.into() }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns a new handle to each disk.
    pub fn devices(&self) -> Vec<Arc<dyn Device>> {
        let device = |disk| SimDevice { disks: self.clone(), disk, locked: AtomicBool::new(false) };
        (0..self.sizes.len()).map(|disk| Arc::new(device(disk)) as _).collect()
    }

    /// Starts a new history. Everything written so far counts as durable.
    pub fn record(&self) {
        let mut state = self.state();
        state.start = state.now.clone();
        state.history.clear();
        state.recording = true;
    }

    /// Events recorded so far.
    pub fn events(&self) -> usize {
        self.state().history.len()
    }

    /// The number of reads from all disks.
    pub fn reads(&self) -> u64 {
        self.state().reads
    }

    /// Whether the event with this number is a write.
    pub fn is_write(&self, event: usize) -> bool {
        matches!(self.state().history.get(event), Some(SimEvent::Write { .. }))
    }

    /// Injects a fault into every disk that has no fault of its own.
    pub fn set_fault(&self, fault: SimFault) {
        self.state().fault = fault;
        self.fault_changed.notify_all();
    }

    /// Locks the state, after waiting while the disk is hung.
    fn state_unless_hung(&self, disk: usize) -> MutexGuard<'_, State> {
        let hangs = |state: &mut State| state.fault_of(disk) == SimFault::Hang;
        self.fault_changed.wait_while(self.state(), hangs).unwrap_or_else(PoisonError::into_inner)
    }

    /// Makes a page unreadable until it is rewritten.
    pub fn make_unreadable(&self, disk: usize, offset: u64) {
        self.state().unreadable.insert((disk, offset / PAGE));
    }

    /// Fails every read that includes a page whose contents `select` picks. `None` ends that.
    pub fn set_read_errors(&self, select: Option<fn(&[u8]) -> bool>) {
        self.state().read_errors = select;
    }

    /// Injects a fault into one disk.
    pub fn set_fault_of(&self, disk: usize, fault: SimFault) {
        self.state().faults.insert(disk, fault);
        self.fault_changed.notify_all();
    }

    /// Makes crashes affect the disks independently: one may keep all its unflushed writes, and
    /// another none.
    pub fn set_own_fates(&self) {
        self.state().independent_crashes = true;
    }

    /// Simulates sparse files on a file system that is full beyond this offset.
    pub fn set_host_limit(&self, limit: u64) {
        self.state().host_limit = Some(limit);
    }

    /// Sets the free bytes that the simulated file system reports.
    pub fn set_host_room(&self, room: u64) {
        self.state().host_free = Some(room);
    }

    /// Modifies the page at `offset` directly, without recording an event.
    pub fn damage(&self, disk: usize, offset: u64, change: impl FnOnce(&mut [u8])) {
        let mut state = self.state();
        let mut page = vec![0; PAGE as usize];
        state.now[disk].read(offset / PAGE * PAGE, &mut page);
        change(&mut page);
        state.now[disk].write(offset / PAGE * PAGE, &page);
    }

    /// A copy of the disks as they are now.
    pub fn copy(&self) -> Self {
        let images = self.state().now.clone();
        Self::from_images(images, &self.sizes)
    }

    /// Like [`Self::copy`], but the unreadable pages stay so.
    #[doc(hidden)]
    pub fn copy_with_bad_sectors(&self) -> Self {
        let (copy, unreadable) = (self.copy(), self.state().unreadable.clone());
        copy.state().unreadable = unreadable;
        copy
    }

    /// A copy whose disks are truncated or extended to these sizes.
    pub fn resized(&self, sizes: &[u64]) -> Self {
        let images = self.state().now.clone();
        Self::from_images(images, &sizes.into())
    }

    fn from_images(images: Vec<Image>, sizes: &Arc<[u64]>) -> Self {
        let locked = vec![false; sizes.len()];
        let state = State { now: images.clone(), start: images, locked, ..State::default() };
        Self { state: Arc::new(Mutex::new(state)), fault_changed: Arc::default(), sizes: Arc::clone(sizes) }
    }

    /// Calls `test` with the disks after a crash at each point of the history that `at` selects.
    /// `random(n)` returns a number below `n`, which decides what happens to unflushed writes.
    pub fn crashes(
        &self,
        mut at: impl FnMut(usize) -> bool,
        mut random: impl FnMut(u64) -> u64,
        mut test: impl FnMut(usize, SimDisks),
    ) {
        let (mut durable, history, independent_crashes) = {
            let state = self.state();
            (state.start.clone(), state.history.clone(), state.independent_crashes)
        };
        let mut in_flight: Vec<usize> = Vec::new();
        for point in 0..=history.len() {
            if at(point) {
                let mut images = durable.clone();
                let mut order = in_flight.clone();
                // Disks reorder writes, so the earlier of two to the same page may land last.
                for i in (1..order.len()).rev() {
                    order.swap(i, random(i as u64 + 1) as usize);
                }
                let mut modes = vec![random(4); images.len()];
                if independent_crashes {
                    modes[1..].fill_with(|| random(4));
                }
                for event in order {
                    let SimEvent::Write { disk, offset, bytes } = &history[event] else { continue };
                    match modes[*disk] {
                        0 => {}
                        1 => images[*disk].write(*offset, bytes),
                        _ => match random(3) {
                            0 => {}
                            1 => images[*disk].write(*offset, bytes),
                            _ => images[*disk].write_torn(*offset, bytes, &mut || random(2) == 0),
                        },
                    }
                }
                test(point, Self::from_images(images, &self.sizes));
            }
            match history.get(point) {
                Some(SimEvent::Write { .. }) => in_flight.push(point),
                Some(SimEvent::Flush { disk: flushed }) => {
                    in_flight.retain(|event| match &history[*event] {
                        SimEvent::Write { disk, offset, bytes } if disk == flushed => {
                            durable[*disk].write(*offset, bytes);
                            false
                        }
                        _ => true,
                    });
                }
                None => {}
            }
        }
    }
}

/// One simulated disk.
#[derive(Debug)]
struct SimDevice {
    disks: SimDisks,
    disk: usize,
    /// Whether this handle has the lock.
    locked: AtomicBool,
}

/// As with files, a lock is released with the handle that took it.
impl Drop for SimDevice {
    fn drop(&mut self) {
        let _ = self.unlock();
    }
}

impl Device for SimDevice {
    fn name(&self) -> String {
        format!("sim{}", self.disk)
    }

    fn len(&self) -> u64 {
        self.disks.sizes[self.disk]
    }

    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        if offset + buf.len() as u64 > self.len() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let mut state = self.disks.state_unless_hung(self.disk);
        state.reads += 1;
        let mut pages = offset / PAGE..(offset + buf.len() as u64).div_ceil(PAGE);
        if !state.unreadable.is_empty() && pages.any(|page| state.unreadable.contains(&(self.disk, page))) {
            return Err(io::Error::other("simulated read error"));
        }
        state.now[self.disk].read(offset, buf);
        if state
            .read_errors
            .is_some_and(|select| buf.as_chunks::<{ PAGE as usize }>().0.iter().any(|page| select(page)))
        {
            buf.fill(0);
            return Err(io::Error::other("simulated read error"));
        }
        Ok(())
    }

    fn try_read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<bool> {
        if self.disks.state().fault_of(self.disk) == SimFault::Hang {
            return Ok(false);
        }
        self.read_at(offset, buf).map(|()| true)
    }

    fn write_many(&self, writes: &[(u64, &[u8])]) -> io::Result<()> {
        let mut state = self.disks.state_unless_hung(self.disk);
        if state.fault_of(self.disk) == SimFault::FailWrites {
            return Err(io::Error::other("simulated write error"));
        }
        for (offset, bytes) in writes {
            let whole = offset.is_multiple_of(PAGE) && (bytes.len() as u64).is_multiple_of(PAGE);
            if !whole || offset + bytes.len() as u64 > self.len() {
                return Err(io::Error::new(io::ErrorKind::InvalidInput, "a write that is not of whole pages"));
            }
            if state.host_limit.is_some_and(|limit| offset + bytes.len() as u64 > limit) {
                return Err(io::ErrorKind::StorageFull.into());
            }
            state.now[self.disk].write(*offset, bytes);
            let end = (offset + bytes.len() as u64) / PAGE;
            state.unreadable.retain(|(disk, page)| *disk != self.disk || *page < offset / PAGE || *page >= end);
            if state.recording {
                state.history.push(SimEvent::Write { disk: self.disk, offset: *offset, bytes: (*bytes).into() });
            }
        }
        Ok(())
    }

    fn flush(&self) -> io::Result<()> {
        let mut state = self.disks.state_unless_hung(self.disk);
        match state.fault_of(self.disk) {
            SimFault::FailFlushes | SimFault::FailWrites => return Err(io::Error::other("simulated flush error")),
            SimFault::LyingFlush => return Ok(()),
            SimFault::None | SimFault::Hang => {}
        }
        if state.recording {
            state.history.push(SimEvent::Flush { disk: self.disk });
        }
        Ok(())
    }

    /// Like a write of zeroes: until the next flush a crash may leave the old bytes, or some of them.
    fn discard(&self, offset: u64, len: u64) -> io::Result<()> {
        let mut state = self.disks.state();
        let zeroes: Arc<[u8]> = vec![0; len as usize].into();
        state.now[self.disk].write(offset, &zeroes);
        if state.recording {
            state.history.push(SimEvent::Write { disk: self.disk, offset, bytes: zeroes });
        }
        Ok(())
    }

    fn room_below(&self) -> io::Result<Option<u64>> {
        Ok(self.disks.state().host_free)
    }

    fn needs_preparation(&self) -> bool {
        self.disks.state().host_limit.is_some()
    }

    fn lock(&self) -> io::Result<bool> {
        let free = !std::mem::replace(&mut self.disks.state().locked[self.disk], true);
        self.locked.fetch_or(free, Ordering::Relaxed);
        Ok(free)
    }

    fn unlock(&self) -> io::Result<()> {
        if self.locked.swap(false, Ordering::Relaxed) {
            self.disks.state().locked[self.disk] = false;
        }
        Ok(())
    }
}
