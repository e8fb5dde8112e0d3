//! Devices: the I/O trait, files and mirrors, labels and superblocks, and the threads that may block on them.
//!
//! All calls block. A crash may lose, reorder or tear any write that no [`Device::flush`] followed, at
//! any 512-byte boundary.

mod aligned;
mod append_only;
pub(crate) mod async_read;
mod bad_blocks;
mod buffers;
mod file;
mod flushes;
mod in_flight;
pub(crate) mod jobs;
mod label_writer;
pub(crate) mod labels;
pub(crate) mod latency;
pub(crate) mod mirror;
mod overlay;
pub(crate) mod probe;
mod set;
#[cfg(feature = "sim")]
pub mod sim;
mod superblock;
mod system;
pub(crate) mod threads;

use std::fmt;
use std::io;
use std::os::fd::BorrowedFd;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use ballast_api::BLOCK_SIZE;

pub(crate) use aligned::AlignedBuf;
pub(crate) use file::FileDevice;
pub(crate) use in_flight::Samples;
use mirror::{Cause, Mirror};
pub(crate) use overlay::Overlay;
pub(crate) use set::{DeviceSet, MAX_DEVICES};
pub(crate) use superblock::SuperblockStore;

use crate::error::{PoolError, Result};
use bad_blocks::BadBlocks;
use flushes::Flushes;
use in_flight::InFlight;

/// Whether the file system under a sparse file is out of space.
pub(crate) fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// A disk, a partition, a file, or a simulation of one.
#[allow(clippy::len_without_is_empty)]
pub trait Device: Send + Sync + fmt::Debug {
    /// The name used in messages, usually its path.
    fn name(&self) -> String;
    /// Its size in bytes.
    fn len(&self) -> u64;
    /// Fills `buf`, possibly from a cache.
    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()>;
    /// Fills `buf` from the medium, bypassing caches.
    fn read_direct_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        self.read_at(offset, buf)
    }
    /// Like [`Device::read_direct_at`] for each offset and buffer, concurrently if possible.
    fn read_direct_many(&self, reads: &mut [(u64, &mut [u8])]) -> io::Result<()> {
        reads.iter_mut().try_for_each(|(offset, buf)| self.read_direct_at(*offset, buf))
    }
    /// Fills `buf` if that is possible without blocking, and returns `false` otherwise.
    fn try_read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<bool> {
        let _ = (offset, buf);
        Ok(false)
    }
    /// A descriptor for direct I/O, if reading from it is the same as [`Device::read_direct_at`].
    fn direct_fd(&self) -> Option<BorrowedFd<'_>> {
        None
    }
    /// Starts reading a range into the cache, if there is one, without waiting.
    fn read_ahead(&self, offset: u64, len: u64) {
        let _ = (offset, len);
    }
    /// Performs all writes. Offsets and lengths are multiples of 4 KiB, and the ranges do not
    /// overlap.
    fn write_many(&self, writes: &[(u64, &[u8])]) -> io::Result<()>;
    /// Like [`Device::write_many`], for data that will be read again soon. It stays in the cache,
    /// if there is one.
    fn write_to_cache(&self, writes: &[(u64, &[u8])]) -> io::Result<()> {
        self.write_many(writes)
    }
    /// Whether [`Device::write_through`] needs no flush, because the device has Force Unit Access.
    fn has_fua(&self) -> bool {
        false
    }
    /// Like [`Device::write_many`], and makes these writes durable. Earlier writes may not be.
    fn write_through(&self, writes: &[(u64, &[u8])]) -> io::Result<()> {
        self.write_many(writes).and_then(|()| self.flush())
    }
    /// Makes every completed write durable.
    fn flush(&self) -> io::Result<()>;
    /// Whether space must be preallocated before use, as in a sparse file.
    fn needs_preparation(&self) -> bool {
        false
    }
    /// Returns a range to the underlying storage, which leaves its contents undefined. Fails with
    /// `Unsupported` if the device cannot discard.
    fn discard(&self, offset: u64, len: u64) -> io::Result<()> {
        let _ = (offset, len);
        Err(io::ErrorKind::Unsupported.into())
    }
    /// Allocates the holes in a range of a sparse file. The contents stay.
    #[doc(hidden)]
    fn reserve(&self, offset: u64, len: u64) -> io::Result<()> {
        let _ = (offset, len);
        Ok(())
    }
    /// Free bytes in the file system that holds a sparse file; `None` if unknown.
    fn room_below(&self) -> io::Result<Option<u64>> {
        Ok(None)
    }
    /// The size of the file system that holds a sparse file.
    fn size_below(&self) -> Option<u64> {
        None
    }
    /// Whether it is a file that has been deleted, so that its contents end with this process.
    fn is_deleted(&self) -> bool {
        false
    }
    /// Takes the exclusive lock. Returns `false` if it is already held.
    fn lock(&self) -> io::Result<bool> {
        Ok(true)
    }
    /// Releases the lock.
    fn unlock(&self) -> io::Result<()> {
        Ok(())
    }
}

/// How long a background caller waits to share a flush. The journal of a busy pool flushes hundreds
/// of times per second. The wait is no longer than a flush may take, because the work may become
/// urgent meanwhile.
const SHARED_FLUSH_WAIT: Duration = Duration::from_millis(10);

/// A batch of up to this many parts is written with FUA. For more, one flush is cheaper.
const FUA_WRITES: usize = 4;

/// How much of a range was discarded.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Discarded {
    All,
    Nothing,
    /// The discard failed, possibly partway.
    Unknown,
}

/// The category of a write, for the counters.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Purpose {
    Payload,
    Journal,
    Checkpoint,
    Preallocation,
    Superblock,
    Relocation,
}

/// A device with counters, which refuses all I/O after the first failed write or flush.
#[derive(Debug)]
pub(crate) struct PoolDevice {
    inner: Arc<dyn Device>,
    /// The same device as `inner`, if it is a mirror.
    mirror: Option<Arc<Mirror>>,
    pub(crate) name: String,
    pub(crate) written: [AtomicU64; 6],
    pub(crate) flushes: AtomicU64,
    shared_flushes: Flushes,
    pub(crate) in_flight: InFlight,
    pub(crate) bad_blocks: BadBlocks,
    failed: OnceLock<String>,
    /// Set after a failed discard.
    refuses_discards: AtomicBool,
    refuses_async_reads: AtomicBool,
}

impl PoolDevice {
    /// Writes zeroes, so that later writes change no file system metadata. `piece` returns the size
    /// of the next write, at most 1 MiB.
    pub(crate) fn preallocate(&self, offset: u64, len: u64, mut piece: impl FnMut() -> u64) -> Result<()> {
        let zeroes = AlignedBuf::new(1 << 20);
        let mut at = offset;
        while at < offset + len {
            let step = (offset + len - at).min(piece());
            self.write_at(at, &zeroes.as_slice()[..step as usize], Purpose::Preallocation)?;
            at += step;
        }
        Ok(())
    }

    pub(crate) fn new(inner: Arc<dyn Device>) -> Self {
        let name = inner.name();
        Self {
            inner,
            mirror: None,
            name,
            written: std::array::from_fn(|_| AtomicU64::new(0)),
            flushes: AtomicU64::new(0),
            shared_flushes: Flushes::default(),
            in_flight: InFlight::new(),
            bad_blocks: BadBlocks::default(),
            failed: OnceLock::new(),
            refuses_discards: AtomicBool::new(false),
            refuses_async_reads: AtomicBool::new(false),
        }
    }

    pub(crate) fn mirrored(mirror: Arc<Mirror>) -> Self {
        Self { mirror: Some(Arc::clone(&mirror)), ..Self::new(mirror) }
    }

    pub(crate) fn raw(&self) -> &dyn Device {
        &*self.inner
    }

    /// The descriptor for asynchronous reads. A mirror has none, because it must notice a hung leg.
    pub(crate) fn async_fd(&self) -> Option<BorrowedFd<'_>> {
        self.inner.direct_fd().filter(|_| !self.refuses_async_reads.load(Ordering::Relaxed) && self.failure().is_none())
    }

    fn disable_async_reads(&self) {
        if !self.refuses_async_reads.swap(true, Ordering::Relaxed) {
            tracing::info!(
                device = self.name,
                "asynchronous reads are not supported; using threads and the page cache"
            );
        }
    }

    pub(crate) fn inner(&self) -> Arc<dyn Device> {
        Arc::clone(&self.inner)
    }

    pub(crate) fn mirror(&self) -> Option<&Arc<Mirror>> {
        self.mirror.as_ref()
    }

    /// Reads for a caller that verifies a checksum, and calls [`PoolDevice::restore`] on a
    /// mismatch. Returns `false` if a mirror leg was unreadable, which leaves `buf` undefined.
    pub(crate) fn read_unverified(&self, offset: u64, buf: &mut [u8], direct: bool) -> Result<bool> {
        match &self.mirror {
            Some(mirror) => {
                let _operation = self.in_flight.begin();
                Ok(mirror.read_one(offset, buf, direct).is_ok())
            }
            None if direct => self.read_direct_at(offset, buf).map(|()| true),
            None => self.read_at(offset, buf).map(|()| true),
        }
    }

    /// The number of current mirror legs, or 1 without a mirror.
    pub(crate) fn copies(&self) -> usize {
        self.mirror.as_ref().map_or(1, |mirror| mirror.current())
    }

    /// Reads one of the copies.
    pub(crate) fn read_copy(&self, copy: usize, offset: u64, buf: &mut [u8]) -> Result<()> {
        match &self.mirror {
            Some(mirror) => {
                let _operation = self.in_flight.begin();
                mirror.read_copy(copy, offset, buf, false).map_err(|e| PoolError::io(&self.name, "read", e))
            }
            None => self.read_at(offset, buf),
        }
    }

    /// The name of the device that holds a copy.
    pub(crate) fn copy_name(&self, copy: usize) -> String {
        self.mirror.as_ref().map_or_else(|| self.name.clone(), |mirror| mirror.copy_name(copy))
    }

    /// Whether no copy of this block can be read.
    pub(crate) fn is_unreadable(&self, offset: u64) -> bool {
        let _operation = self.in_flight.begin();
        let mut buf = vec![0; BLOCK_SIZE];
        let mut read = |copy| match &self.mirror {
            Some(mirror) => mirror.read_copy(copy, offset, &mut buf, true),
            None => self.inner.read_direct_at(offset, &mut buf),
        };
        (0..self.copies()).all(|copy| read(copy).is_err())
    }

    /// Reads every copy of these blocks from the medium. Returns the indices of those with a copy
    /// that is unreadable or fails `good`, which takes the index and the contents.
    pub(crate) fn bad_copies(&self, offset: u64, blocks: usize, good: &dyn Fn(usize, &[u8]) -> bool) -> Vec<usize> {
        let _operation = self.in_flight.begin();
        let mut bad = Vec::new();
        for copy in 0..self.copies() {
            let mut buf = vec![0; blocks * BLOCK_SIZE];
            let read = match &self.mirror {
                Some(mirror) => mirror.read_copy(copy, offset, &mut buf, true),
                None => self.inner.read_direct_at(offset, &mut buf),
            };
            let is_bad = |(at, block): (usize, &[u8; BLOCK_SIZE])| (read.is_err() || !good(at, block)).then_some(at);
            bad.extend(buf.as_chunks::<BLOCK_SIZE>().0.iter().enumerate().filter_map(is_bad));
        }
        bad.sort_unstable();
        bad.dedup();
        bad
    }

    /// Fills `buf` with a `good` copy from any mirror leg, and repairs the legs that differ.
    /// Returns `false` if there is no good copy. The caller must exclude other writes to the range.
    pub(crate) fn restore(
        &self,
        offset: u64,
        buf: &mut [u8],
        good: &dyn Fn(&[u8]) -> bool,
        cause: Cause,
        what: &str,
    ) -> Result<bool> {
        let Some(mirror) = &self.mirror else {
            self.read_direct_at(offset, buf)?;
            return Ok(good(buf));
        };
        let Some(found) = mirror.find_good_copy(offset, buf.len(), good, cause) else { return Ok(false) };
        buf.copy_from_slice(&found.bytes);
        if !found.is_on_all_legs() {
            mirror.repair_legs(offset, &found, cause, what).map_err(|e| self.fail("write", e))?;
        }
        Ok(true)
    }

    /// Why the device is faulted, if it is.
    pub(crate) fn failure(&self) -> Option<&str> {
        self.failed.get().map(String::as_str)
    }

    pub(crate) fn written_total(&self) -> u64 {
        self.written.iter().map(|n| n.load(Ordering::Relaxed)).sum()
    }

    pub(crate) fn read_at(&self, offset: u64, buf: &mut [u8]) -> Result<()> {
        let _operation = self.in_flight.begin();
        self.inner.read_at(offset, buf).map_err(|e| PoolError::io(&self.name, "read", e))
    }

    pub(crate) fn read_direct_at(&self, offset: u64, buf: &mut [u8]) -> Result<()> {
        let _operation = self.in_flight.begin();
        self.inner.read_direct_at(offset, buf).map_err(|e| PoolError::io(&self.name, "direct read", e))
    }

    /// Reads blocks whose checksums the caller verifies. An unreadable block is returned as zeroes,
    /// so it fails its checksum like any corrupt block, unless zeroes are its correct contents.
    pub(crate) fn read_payload(&self, offset: u64, buf: &mut [u8], direct: bool) {
        if self.mirror.is_some() {
            let _ = self.read_unverified(offset, buf, direct);
            return;
        }
        let read = |offset, buf: &mut [u8]| match direct {
            true => self.read_direct_at(offset, buf),
            false => self.read_at(offset, buf),
        };
        if read(offset, buf).is_ok() {
            return;
        }
        // The error does not identify the bad block.
        for (nth, block) in buf.as_chunks_mut::<BLOCK_SIZE>().0.iter_mut().enumerate() {
            let at = offset + (nth * BLOCK_SIZE) as u64;
            if let Err(error) = read(at, block) {
                tracing::debug!(%error, block = at / BLOCK_SIZE as u64, "a block cannot be read");
                block.fill(0);
            }
        }
    }

    /// Like [`PoolDevice::read_payload`] with `direct`, for several ranges at once.
    pub(crate) fn read_scattered(&self, reads: &mut [(u64, &mut [u8])]) {
        let is_read = self.mirror.is_none() && {
            let _operation = self.in_flight.begin();
            self.inner.read_direct_many(reads).is_ok()
        };
        if !is_read {
            reads.iter_mut().for_each(|(offset, buf)| self.read_payload(*offset, buf, true));
        }
    }

    /// Reads writes back. Returns the numbers of the blocks that differ on any mirror leg.
    pub(crate) fn lost_writes(&self, writes: &[(u64, &[u8])]) -> Vec<u64> {
        let lost = writes.iter().flat_map(|(offset, bytes)| {
            let is_same = |nth: usize, block: &[u8]| *block == bytes[nth * BLOCK_SIZE..][..BLOCK_SIZE];
            let bad = self.bad_copies(*offset, bytes.len() / BLOCK_SIZE, &is_same);
            bad.into_iter().map(move |nth| offset / BLOCK_SIZE as u64 + nth as u64)
        });
        lost.collect()
    }

    fn count_writes(&self, writes: &[(u64, &[u8])], purpose: impl Fn(usize) -> Purpose) {
        for (at, (_, bytes)) in writes.iter().enumerate() {
            self.written[purpose(at) as usize].fetch_add(bytes.len() as u64, Ordering::Relaxed);
        }
    }

    /// Like [`PoolDevice::write_many`], and makes these writes durable. Earlier writes may not be.
    pub(crate) fn write_durably(&self, writes: &[(u64, &[u8])], purpose: impl Fn(usize) -> Purpose) -> Result<()> {
        if !self.inner.has_fua() || writes.len() > FUA_WRITES {
            return self.write_many(writes, purpose).and_then(|()| self.flush());
        }
        self.check()?;
        self.count_writes(writes, purpose);
        let _operation = self.in_flight.begin();
        self.inner.write_through(writes).map_err(|e| self.fail("write", e))
    }

    /// Writes pieces of one or more purposes in one submission.
    pub(crate) fn write_many(&self, writes: &[(u64, &[u8])], purpose: impl Fn(usize) -> Purpose) -> Result<()> {
        self.check()?;
        self.count_writes(writes, &purpose);
        // If preallocation finds the file system full, no data is lost, so the device is not
        // faulted.
        let are_all = |expected| (0..writes.len()).all(|at| purpose(at) == expected);
        let (only_growth, is_checkpoint) = (are_all(Purpose::Preallocation), are_all(Purpose::Checkpoint));
        let _operation = self.in_flight.begin();
        let written = match &self.mirror {
            Some(mirror) => mirror.write(writes, only_growth, is_checkpoint),
            None if is_checkpoint => self.inner.write_to_cache(writes),
            None => self.inner.write_many(writes),
        };
        written.map_err(|e| {
            if only_growth && is_full(&e) {
                return PoolError::io(&self.name, "prepare", e);
            }
            self.fail("write", e)
        })
    }

    pub(crate) fn write_at(&self, offset: u64, bytes: &[u8], purpose: Purpose) -> Result<()> {
        self.write_many(&[(offset, bytes)], |_| purpose)
    }

    pub(crate) fn flush(&self) -> Result<()> {
        self.check()?;
        self.flushes.fetch_add(1, Ordering::Relaxed);
        let number = self.shared_flushes.begin();
        let flushed = {
            let _operation = self.in_flight.begin();
            self.inner.flush().map_err(|e| self.fail("flush", e))
        };
        let all_succeeded = self.shared_flushes.end(number, flushed.is_ok());
        flushed?;
        // An overlapping flush may have received the error for this caller's writes.
        if all_succeeded { Ok(()) } else { self.check().and(Err(PoolError::Closed)) }
    }

    /// Like [`PoolDevice::flush`], but first waits briefly to share another caller's flush.
    pub(crate) fn flush_shared(&self) -> Result<()> {
        if self.shared_flushes.await_next(SHARED_FLUSH_WAIT) { Ok(()) } else { self.flush() }
    }

    /// Discards a range. The first error is logged, and disables discards on this device.
    pub(crate) fn discard(&self, offset: u64, len: u64) -> Discarded {
        if !self.can_discard() {
            return Discarded::Nothing;
        }
        let discarded = {
            let _operation = self.in_flight.begin();
            self.inner.discard(offset, len)
        };
        let Err(error) = discarded else { return Discarded::All };
        if !self.refuses_discards.swap(true, Ordering::Relaxed) {
            tracing::info!(device = self.name, %error, "discard is disabled for this device");
        }
        if error.kind() == io::ErrorKind::Unsupported { Discarded::Nothing } else { Discarded::Unknown }
    }

    pub(crate) fn can_discard(&self) -> bool {
        self.failed.get().is_none() && !self.refuses_discards.load(Ordering::Relaxed)
    }

    /// Faults a hung or replaced device, so that nothing more is written to it.
    pub(crate) fn fault(&self, reason: &str) {
        let _ = self.failed.set(reason.to_owned());
    }

    fn check(&self) -> Result<()> {
        match self.failed.get() {
            None => Ok(()),
            Some(reason) => Err(PoolError::Fenced { reason: reason.clone() }),
        }
    }

    /// Faults the device. After a failed write or flush the state of the medium is unknown, and a
    /// retry is unsafe: the page cache would report success for data that it dropped.
    fn fail(&self, op: &'static str, error: io::Error) -> PoolError {
        let _ = self.failed.set(format!("{}: {op} failed: {error}", self.name));
        PoolError::io(&self.name, op, error)
    }
}
