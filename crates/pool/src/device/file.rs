//! A file or block device.
//!
//! Writes use O_DIRECT where the file system allows it, so that a flush only has to empty the
//! device's cache. Reads use a second descriptor and the page cache. A direct write invalidates the
//! pages that it covers; a page that is stale nevertheless fails its checksum and is reread
//! directly.
//!
//! Data that will be read again soon, such as metadata pages, is written through the page cache and
//! stays there. Writeback starts immediately, so that an unrelated flush does not have to wait for
//! it.

use std::fs::{File, OpenOptions, TryLockError};
use std::io::{self, IoSlice, IoSliceMut};
use std::num::NonZeroU64;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::{FileExt, FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use rustix::fs::{Advice, FallocateFlags, OFlags};
use rustix::io::{Errno, ReadWriteFlags};
use smallvec::SmallVec;

use super::Device;
use super::aligned::{AlignedBuf, is_aligned};
use super::system::aio_batch::AioBatches;
use super::system::{Rings, VectoredWrite, WriteBack, discard_blocks, write_back};
use crate::types::IoBackend;

/// The most slices (IOV_MAX is 1024) and bytes in one vectored write.
const MAX_SLICES: usize = 512;
const MAX_WRITE: usize = 1 << 20;

/// A file or block device.
#[derive(Debug)]
pub(crate) struct FileDevice {
    path: PathBuf,
    len: u64,
    block_device: bool,
    /// Uses the page cache.
    cached: File,
    /// Uses O_DIRECT, or the page cache where that is not supported.
    direct: File,
    is_direct: bool,
    has_fua: bool,
    rings: Option<Rings>,
    /// Submits several writes at once where there are no rings, and several reads.
    aio: Option<AioBatches>,
    /// The lock on a block device: an O_EXCL descriptor, which keeps out other pools, mounts, mkfs and the device mapper.
    claim: Mutex<Option<File>>,
}

impl std::fmt::Debug for Rings {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Rings")
    }
}

impl FileDevice {
    pub(crate) fn open(path: &Path, io: IoBackend) -> io::Result<Self> {
        Self::open_mode(path, io, true)
    }

    pub(crate) fn open_read_only(path: &Path) -> io::Result<Self> {
        Self::open_mode(path, IoBackend::Threads, false)
    }

    fn open_mode(path: &Path, io: IoBackend, write: bool) -> io::Result<Self> {
        let cached = OpenOptions::new().read(true).write(write).open(path)?;
        let kind = cached.metadata()?.file_type();
        let block_device = kind.is_block_device();
        if !block_device && !kind.is_file() {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "neither a file nor a block device"));
        }
        let len = io::Seek::seek(&mut &cached, io::SeekFrom::End(0))?;
        let direct =
            OpenOptions::new().read(true).write(write).custom_flags(OFlags::DIRECT.bits() as i32).open(path).ok();
        // Small random reads must not trigger readahead.
        let _ = rustix::fs::fadvise(&cached, 0, None, Advice::Random);
        let rings = match io {
            IoBackend::Threads => None,
            IoBackend::Auto => Rings::probe(),
            IoBackend::IoUring => Some(
                Rings::probe()
                    .ok_or_else(|| io::Error::new(io::ErrorKind::Unsupported, "the kernel does not allow io_uring"))?,
            ),
        };
        let is_direct = direct.is_some();
        let direct = match direct {
            Some(direct) => direct,
            None => cached.try_clone()?,
        };
        let has_fua = block_device && is_direct && supports_fua(Path::new("/sys"), cached.metadata()?.rdev());
        let aio = (is_direct && io != IoBackend::Threads).then(AioBatches::default);
        let (path, claim) = (path.to_owned(), Mutex::default());
        Ok(Self { path, len, block_device, cached, direct, is_direct, has_fua, rings, aio, claim })
    }

    /// Opens a block device exclusively. Returns `false` if another process or the kernel is using
    /// it.
    fn claim(&self) -> bool {
        let mut claim = self.claim.lock().unwrap_or_else(PoisonError::into_inner);
        if claim.is_some() {
            return true;
        }
        let opened = OpenOptions::new().read(true).custom_flags(OFlags::EXCL.bits() as i32).open(&self.path);
        // Any other error means that the device has just failed, which the next operation reports.
        let busy = opened.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::ResourceBusy);
        *claim = opened.ok();
        !busy
    }

    fn write_runs(&self, runs: &[VectoredWrite<'_>], flags: ReadWriteFlags) -> io::Result<()> {
        let fd = self.direct.as_fd();
        let results = match (&self.rings, &self.aio) {
            (Some(rings), _) if runs.len() > 1 => rings.write(fd, runs, flags.bits() as i32)?,
            (None, Some(aio)) if runs.len() > 1 => aio.write(fd, runs, flags.bits() as i32),
            // A single run gains nothing from either.
            _ => runs.iter().map(|_| Ok(0)).collect(),
        };
        runs.iter().zip(results).try_for_each(|(run, written)| finish_run(&self.direct, run, written?, flags))
    }

    fn write_direct(&self, writes: &[(u64, &[u8])], flags: ReadWriteFlags) -> io::Result<()> {
        // Direct I/O needs aligned memory. Unaligned writes are copied into one bounce buffer.
        let needs_copy = |bytes: &[u8]| self.is_direct && !is_aligned(bytes);
        let unaligned = || writes.iter().map(|(_, bytes)| *bytes).filter(|bytes| needs_copy(bytes));
        let bounce = AlignedBuf::concat(unaligned());
        let mut rest = bounce.as_slice();
        let aligned = writes.iter().map(|(offset, bytes)| {
            let mut bytes = *bytes;
            if needs_copy(bytes) {
                (bytes, rest) = rest.split_at(bytes.len());
            }
            (*offset, bytes)
        });
        self.write_runs(&runs(aligned), flags)
    }

    /// Writes through the page cache, and writes all runs back concurrently without flushing the
    /// device.
    fn write_cached(&self, runs: &[VectoredWrite<'_>]) -> io::Result<()> {
        runs.iter().try_for_each(|run| finish_run(&self.cached, run, 0, ReadWriteFlags::empty()))?;
        let all = |step| {
            let one = |run: &VectoredWrite<'_>| write_back(self.cached.as_fd(), run.offset, run.len() as u64, step);
            runs.iter().try_for_each(one)
        };
        all(WriteBack::Start)?;
        all(WriteBack::Wait)
    }
}

/// Whether the kernel passes Force Unit Access to this block device, or to the disk of this partition.
fn supports_fua(sysfs: &Path, device: u64) -> bool {
    let dir = sysfs.join(format!("dev/block/{}:{}", rustix::fs::major(device), rustix::fs::minor(device)));
    let flag = ["queue/fua", "../queue/fua"].iter().find_map(|file| std::fs::read_to_string(dir.join(file)).ok());
    flag.is_some_and(|flag| flag.trim() == "1")
}

/// Writes the rest of a run, of which `done` bytes are written.
fn finish_run(file: &File, run: &VectoredWrite<'_>, mut done: usize, flags: ReadWriteFlags) -> io::Result<()> {
    let mut retries = 0;
    while done < run.len() {
        let mut skip = done;
        let rest: Vec<IoSlice<'_>> = run
            .slices
            .iter()
            .filter_map(|slice| {
                let cut = skip.min(slice.len());
                skip -= cut;
                (cut < slice.len()).then(|| IoSlice::new(&slice[cut..]))
            })
            .collect();
        let offset = run.offset + done as u64;
        let written = match flags.is_empty() {
            true => rustix::io::pwritev(file, &rest, offset),
            false => rustix::io::pwritev2(file, &rest, offset, flags),
        };
        match written {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(n) => done += n,
            Err(rustix::io::Errno::INTR | rustix::io::Errno::AGAIN) if retries < 1000 => retries += 1,
            Err(e) => return Err(e.into()),
        }
    }
    Ok(())
}

/// Coalesces adjacent writes.
fn runs<'a>(writes: impl Iterator<Item = (u64, &'a [u8])>) -> SmallVec<VectoredWrite<'a>, 4> {
    let mut runs: SmallVec<VectoredWrite<'a>, 4> = SmallVec::new();
    let (mut run_end, mut run_len) = (u64::MAX, 0);
    for (offset, bytes) in writes {
        for (nth, piece) in bytes.chunks(MAX_WRITE).enumerate() {
            let at = offset + (nth * MAX_WRITE) as u64;
            match runs.last_mut() {
                Some(run) if run_end == at && run.slices.len() < MAX_SLICES && run_len + piece.len() <= MAX_WRITE => {
                    run.slices.push(IoSlice::new(piece));
                    run_len += piece.len();
                }
                _ => {
                    runs.push(VectoredWrite { offset: at, slices: SmallVec::from([IoSlice::new(piece)]) });
                    run_len = piece.len();
                }
            }
            run_end = at + piece.len() as u64;
        }
    }
    runs
}

impl Device for FileDevice {
    fn name(&self) -> String {
        self.path.display().to_string()
    }

    fn len(&self) -> u64 {
        self.len
    }

    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        self.cached.read_exact_at(buf, offset)
    }

    fn read_direct_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        if !self.is_direct {
            return self.cached.read_exact_at(buf, offset);
        }
        if is_aligned(buf) {
            return self.direct.read_exact_at(buf, offset);
        }
        let mut aligned = AlignedBuf::new(buf.len());
        self.direct.read_exact_at(aligned.as_mut_slice(), offset)?;
        buf.copy_from_slice(aligned.as_slice());
        Ok(())
    }

    fn read_direct_many(&self, reads: &mut [(u64, &mut [u8])]) -> io::Result<()> {
        let aio = self.aio.as_ref().filter(|_| reads.len() > 1 && reads.iter().all(|(_, buf)| is_aligned(buf)));
        let mut results = aio.map(|aio| aio.read(self.direct.as_fd(), reads)).unwrap_or_default().into_iter();
        for (offset, buf) in reads {
            if results.next().transpose()? != Some(buf.len()) {
                self.read_direct_at(*offset, buf)?;
            }
        }
        Ok(())
    }

    fn direct_fd(&self) -> Option<BorrowedFd<'_>> {
        self.is_direct.then(|| self.direct.as_fd())
    }

    fn try_read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<bool> {
        let len = buf.len();
        match rustix::io::preadv2(&self.cached, &mut [IoSliceMut::new(buf)], offset, ReadWriteFlags::NOWAIT) {
            Ok(n) => Ok(n == len),
            Err(_) => Ok(false),
        }
    }

    fn read_ahead(&self, offset: u64, len: u64) {
        // This is only a hint, so errors are ignored.
        let _ = rustix::fs::fadvise(&self.cached, offset, NonZeroU64::new(len), Advice::WillNeed);
    }

    fn write_many(&self, writes: &[(u64, &[u8])]) -> io::Result<()> {
        self.write_direct(writes, ReadWriteFlags::empty())
    }

    fn has_fua(&self) -> bool {
        self.has_fua
    }

    fn write_through(&self, writes: &[(u64, &[u8])]) -> io::Result<()> {
        self.write_direct(writes, ReadWriteFlags::DSYNC)
    }

    fn write_to_cache(&self, writes: &[(u64, &[u8])]) -> io::Result<()> {
        // With the 16 or 64 KiB pages of some arm64 kernels, writeback can rewrite the other blocks
        // of a page, and so undo a concurrent direct write to them.
        if !self.is_direct || rustix::param::page_size() > ballast_api::BLOCK_SIZE {
            return self.write_many(writes);
        }
        self.write_cached(&runs(writes.iter().copied()))
    }

    fn flush(&self) -> io::Result<()> {
        self.direct.sync_data()
    }

    fn is_deleted(&self) -> bool {
        !self.block_device && self.cached.metadata().is_ok_and(|file| file.nlink() == 0)
    }

    fn needs_preparation(&self) -> bool {
        !self.block_device
    }

    fn discard(&self, offset: u64, len: u64) -> io::Result<()> {
        // On a block device this is a discard that guarantees zeroes (fallocate(2), block/fops.c),
        // which many disks do not support.
        let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        match rustix::fs::fallocate(&self.cached, flags, offset, len) {
            Err(Errno::OPNOTSUPP) if self.block_device => discard_blocks(self.cached.as_fd(), offset, len),
            done => done.map_err(io::Error::from),
        }
    }

    fn reserve(&self, offset: u64, len: u64) -> io::Result<()> {
        if self.block_device {
            return Ok(());
        }
        Ok(rustix::fs::fallocate(&self.cached, FallocateFlags::KEEP_SIZE, offset, len)?)
    }

    fn room_below(&self) -> io::Result<Option<u64>> {
        if self.block_device {
            return Ok(None);
        }
        let host = rustix::fs::fstatvfs(&self.cached)?;
        Ok(Some(host.f_bavail * host.f_frsize))
    }

    fn size_below(&self) -> Option<u64> {
        let host = rustix::fs::fstatvfs(&self.cached).ok().filter(|_| !self.block_device)?;
        Some(host.f_blocks * host.f_frsize)
    }

    fn lock(&self) -> io::Result<bool> {
        // udev does not process a disk while a process holds a flock on it.
        if self.block_device {
            return Ok(self.claim());
        }
        match self.cached.try_lock() {
            Ok(()) => Ok(true),
            Err(TryLockError::WouldBlock) => Ok(false),
            Err(TryLockError::Error(e)) => Err(e),
        }
    }

    fn unlock(&self) -> io::Result<()> {
        *self.claim.lock().unwrap_or_else(PoisonError::into_inner) = None;
        self.cached.unlock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_way_to_write_and_read_a_batch_gives_the_same_blocks() {
        let dir = tempfile::tempdir_in(std::env::current_exe().unwrap().parent().unwrap()).unwrap();
        let path = dir.path().join("disk");
        std::fs::write(&path, vec![0; 300 * 4096]).unwrap();
        let open = |io| FileDevice::open(&path, io).unwrap();
        let without_rings = FileDevice { rings: None, ..open(IoBackend::Auto) };
        for (way, device) in [open(IoBackend::Auto), without_rings, open(IoBackend::Threads)].iter().enumerate() {
            for is_durable in [false, true] {
                // More separate runs than one submission takes, from unaligned memory.
                let fill = |at: usize| vec![(at + 2 * way + usize::from(is_durable)) as u8; 4097];
                let blocks: Vec<Vec<u8>> = (0..150).map(fill).collect();
                let writes: Vec<_> = (0..).step_by(8192).zip(blocks.iter().map(|block| &block[1..])).collect();
                if is_durable { device.write_through(&writes) } else { device.write_many(&writes) }.unwrap();
                let mut buf = AlignedBuf::new(150 * 4096);
                let mut reads: Vec<_> = (0..).step_by(8192).zip(buf.as_mut_slice().chunks_mut(4096)).collect();
                device.read_direct_many(&mut reads).unwrap();
                assert!(reads.iter().zip(&writes).all(|(read, write)| *read.1 == *write.1), "way {way}");
                reads[1].0 = 300 * 4096;
                assert!(device.read_direct_many(&mut reads).is_err(), "it is beyond the file");
            }
        }
    }

    #[test]
    fn a_partition_has_fua_if_its_disk_does() {
        let sysfs = tempfile::tempdir().unwrap();
        let path = |name: &str| sysfs.path().join(name);
        for dir in ["dev/block", "nvme/queue", "nvme/part", "sata/queue"] {
            std::fs::create_dir_all(path(dir)).unwrap();
        }
        std::fs::write(path("nvme/queue/fua"), "1\n").unwrap();
        std::fs::write(path("sata/queue/fua"), "0\n").unwrap();
        for (minor, dir) in ["nvme", "nvme/part", "sata"].iter().enumerate() {
            std::os::unix::fs::symlink(path(dir), path(&format!("dev/block/8:{minor}"))).unwrap();
        }
        let found = [0, 1, 2, 3].map(|minor| supports_fua(sysfs.path(), rustix::fs::makedev(8, minor)));
        assert_eq!(found, [true, true, false, false]);
    }
}
