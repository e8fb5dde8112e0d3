//! System calls without a safe wrapper. This is the only module with unsafe code.
//!
//! *io_uring* submits all writes of a batch and waits for them with one system call. A ring has one
//! user at a time, and is empty between calls.
//!
//! *sync_file_range* writes dirty pages back to the device, and keeps them in the page cache.
//!
//! *BLKDISCARD* marks blocks of a disk as unused.
#![allow(unsafe_code)]

pub(super) mod aio;
pub(super) mod aio_batch;

use std::io::{self, IoSlice};
use std::os::fd::{AsRawFd, BorrowedFd};
use std::sync::{Mutex, PoisonError};

use io_uring::{IoUring, opcode, types};
use rustix::ioctl::{self, Opcode, Setter};
use smallvec::SmallVec;

const ENTRIES: u32 = 64;

/// The byte count or the error of each operation of a submission.
pub(crate) type Transfers = SmallVec<io::Result<usize>, 4>;

/// One vectored write.
pub(crate) struct VectoredWrite<'a> {
    pub(crate) offset: u64,
    pub(crate) slices: SmallVec<IoSlice<'a>, 2>,
}

impl VectoredWrite<'_> {
    pub(crate) fn len(&self) -> usize {
        self.slices.iter().map(|slice| slice.len()).sum()
    }
}

/// Idle rings. A caller takes one, or creates one if there is none.
pub(crate) struct Rings {
    idle: Mutex<Vec<IoUring>>,
}

impl Rings {
    /// `None` when the kernel does not allow io_uring.
    pub(crate) fn probe() -> Option<Self> {
        let ring = IoUring::new(ENTRIES).ok()?;
        let mut probe = io_uring::Probe::new();
        ring.submitter().register_probe(&mut probe).ok()?;
        probe.is_supported(opcode::Writev::CODE).then(|| Self { idle: Mutex::new(vec![ring]) })
    }

    /// Submits all writes, with the flags of pwritev2(2).
    pub(crate) fn write(&self, fd: BorrowedFd<'_>, writes: &[VectoredWrite<'_>], flags: i32) -> io::Result<Transfers> {
        let idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner).pop();
        let mut ring = match idle {
            Some(ring) => ring,
            None => IoUring::new(ENTRIES)?,
        };
        let mut results = Transfers::with_capacity(writes.len());
        for part in writes.chunks(ENTRIES as usize) {
            submit(&mut ring, fd, part, flags, &mut results)?;
        }
        self.idle.lock().unwrap_or_else(PoisonError::into_inner).push(ring);
        Ok(results)
    }
}

/// A writeback step for the dirty pages of a range (sync_file_range(2)).
#[derive(Clone, Copy)]
pub(crate) enum WriteBack {
    /// Starts writeback.
    Start,
    /// Waits for writeback that has started. A flush then makes all pages durable, including any
    /// that were modified meanwhile.
    Wait,
}

pub(crate) fn write_back(fd: BorrowedFd<'_>, offset: u64, len: u64, step: WriteBack) -> io::Result<()> {
    let flags = match step {
        WriteBack::Start => libc::SYNC_FILE_RANGE_WRITE,
        WriteBack::Wait => libc::SYNC_FILE_RANGE_WAIT_BEFORE,
    };
    let (offset, len) = (offset as libc::off64_t, len as libc::off64_t);
    // SAFETY: the call takes no pointers, and the descriptor is open as long as it is borrowed.
    match unsafe { libc::sync_file_range(fd.as_raw_fd(), offset, len, flags) } {
        0 => Ok(()),
        _ => match io::Error::last_os_error() {
            // Where the call is missing (gVisor), the flush does the writeback.
            error if error.kind() == io::ErrorKind::Unsupported => Ok(()),
            error => Err(error),
        },
    }
}

/// Discards a range of a block device. Its contents afterwards depend on the device.
pub(crate) fn discard_blocks(fd: BorrowedFd<'_>, offset: u64, len: u64) -> io::Result<()> {
    const BLKDISCARD: Opcode = ioctl::opcode::none(0x12, 119);
    // SAFETY: the request reads two numbers, the first byte and the length, and writes no memory (linux/fs.h).
    let request = unsafe { Setter::<BLKDISCARD, [u64; 2]>::new([offset, len]) };
    // SAFETY: as above.
    unsafe { ioctl::ioctl(fd, request) }.map_err(io::Error::from)
}

fn submit(
    ring: &mut IoUring,
    fd: BorrowedFd<'_>,
    writes: &[VectoredWrite<'_>],
    flags: i32,
    results: &mut Transfers,
) -> io::Result<()> {
    let base = results.len();
    for (at, write) in writes.iter().enumerate() {
        results.push(Ok(0));
        // std documents IoSlice as ABI-compatible with iovec.
        let entry =
            opcode::Writev::new(types::Fd(fd.as_raw_fd()), write.slices.as_ptr().cast(), write.slices.len() as u32)
                .offset(write.offset)
                .rw_flags(flags)
                .build()
                .user_data(at as u64);
        // SAFETY: the slices, and the memory they point at, are borrowed by `writes` until this function returns, and
        // it returns only when every submitted write has completed (the loop below), or aborts the process.
        let pushed = unsafe { ring.submission().push(&entry) };
        if pushed.is_err() {
            return Err(io::Error::other("io_uring submission queue is full"));
        }
    }
    let mut done = 0;
    while done < writes.len() {
        match ring.submit_and_wait(writes.len() - done) {
            Ok(_) => {}
            Err(e)
                if matches!(
                    e.kind(),
                    io::ErrorKind::Interrupted | io::ErrorKind::ResourceBusy | io::ErrorKind::WouldBlock
                ) => {}
            // The kernel may still be reading the buffers: they must not be freed under it.
            Err(_) => std::process::abort(),
        }
        for completion in ring.completion() {
            let at = base + completion.user_data() as usize;
            if let Some(slot) = results.get_mut(at) {
                *slot = usize::try_from(completion.result())
                    .map_err(|_| io::Error::from_raw_os_error(-completion.result()));
            }
            done += 1;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::os::fd::AsFd;
    use std::os::unix::fs::MetadataExt;
    use std::process::Command;

    use super::*;

    #[test]
    fn discarding_blocks_of_a_loop_device_frees_them_in_its_file() {
        const MIB: usize = 1 << 20;
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("disk");
        std::fs::write(&path, vec![7; 8 * MIB]).unwrap();
        let losetup = |args: &[&str]| {
            let output = Command::new("losetup").args(args).output().ok().filter(|output| output.status.success())?;
            Some(String::from_utf8_lossy(&output.stdout).trim().to_owned())
        };
        let Some(device) = losetup(&["--find", "--show", path.to_str().unwrap()]) else {
            return println!("SKIPPED: no loop devices here");
        };
        let disk = File::options().read(true).write(true).open(&device);
        // The detach takes effect when the last descriptor is closed.
        losetup(&["--detach", &device]);
        let on_disk = || path.metadata().unwrap().blocks() * 512;
        let before = on_disk();
        discard_blocks(disk.unwrap().as_fd(), 2 * MIB as u64, 4 * MIB as u64).unwrap();
        assert_eq!(on_disk() + 4 * MIB as u64, before);
    }
}
