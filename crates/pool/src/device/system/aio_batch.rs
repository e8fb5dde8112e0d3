//! Submits several direct reads or writes at once with Linux AIO, and waits for all of them.
//!
//! Containers usually deny io_uring. Without this, the parts of a batch would reach the device one by one.

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};

use smallvec::SmallVec;

use super::aio::{Event, IOCB_CMD_PREAD, Iocb};
use super::{Transfers, VectoredWrite};

const IOCB_CMD_PWRITEV: u16 = 8;
const DEPTH: usize = 64;

/// A context without operations in flight, except during [`Context::run`].
#[derive(Debug)]
struct Context(libc::c_ulong);

impl Context {
    fn new() -> Option<Self> {
        let mut id: libc::c_ulong = 0;
        // SAFETY: the kernel writes one `aio_context_t`, which is an unsigned long.
        let is_ready = cfg!(target_endian = "little")
            && unsafe { libc::syscall(libc::SYS_io_setup, DEPTH as libc::c_long, &raw mut id) } == 0;
        is_ready.then(|| Self(id))
    }

    /// Runs at most [`DEPTH`] operations. One that the kernel does not accept keeps its result.
    ///
    /// # Safety
    /// The memory that the operations name must be valid for them until this returns.
    unsafe fn run(&self, iocbs: &mut [Iocb], results: &mut [io::Result<usize>]) {
        iocbs.iter_mut().enumerate().for_each(|(at, iocb)| iocb.data = at as u64);
        let pointers: SmallVec<*mut Iocb, 8> = iocbs.iter_mut().map(std::ptr::from_mut).collect();
        // SAFETY: the control blocks are valid during the call, and the loop below waits for what it starts.
        let submitted = unsafe { libc::syscall(libc::SYS_io_submit, self.0, pointers.len(), pointers.as_ptr()) };
        let (mut left, mut events) = (usize::try_from(submitted).unwrap_or(0), [Event::default(); DEPTH]);
        while left > 0 {
            let no_timeout = std::ptr::null::<libc::timespec>();
            // SAFETY: the kernel writes at most `DEPTH` events.
            let count =
                unsafe { libc::syscall(libc::SYS_io_getevents, self.0, left, DEPTH, events.as_mut_ptr(), no_timeout) };
            let count = match usize::try_from(count) {
                Ok(count) => count,
                Err(_) if io::Error::last_os_error().kind() == io::ErrorKind::Interrupted => 0,
                // The kernel may still be using the buffers, so they must not be freed.
                Err(_) => std::process::abort(),
            };
            for event in &events[..count] {
                let error = |_| io::Error::from_raw_os_error(-event.result as i32);
                results[event.data as usize] = usize::try_from(event.result).map_err(error);
            }
            left -= count;
        }
    }
}

impl Drop for Context {
    fn drop(&mut self) {
        // SAFETY: the call takes no pointers, and nothing uses the context any more.
        unsafe { libc::syscall(libc::SYS_io_destroy, self.0) };
    }
}

/// Idle contexts. A caller takes one, or creates one if there is none.
///
/// Each operation returns the bytes that it transferred, which are 0 where AIO is not available. The caller
/// transfers the rest itself.
#[derive(Debug, Default)]
pub(crate) struct AioBatches {
    idle: Mutex<Vec<Context>>,
    is_unavailable: AtomicBool,
}

impl AioBatches {
    /// `flags` are those of pwritev2(2).
    pub(crate) fn write(&self, fd: BorrowedFd<'_>, writes: &[VectoredWrite<'_>], flags: i32) -> Transfers {
        let iocb = |write: &VectoredWrite<'_>| Iocb {
            rw_flags: flags,
            opcode: IOCB_CMD_PWRITEV,
            fd: fd.as_raw_fd(),
            // std documents IoSlice as ABI-compatible with iovec.
            buffer: write.slices.as_ptr().expose_provenance() as u64,
            bytes: write.slices.len() as u64,
            offset: write.offset,
            ..Iocb::default()
        };
        // SAFETY: `writes` borrows the slices, and the memory they point at, until this function returns.
        unsafe { self.run(writes.iter().map(iocb).collect()) }
    }

    pub(crate) fn read(&self, fd: BorrowedFd<'_>, reads: &mut [(u64, &mut [u8])]) -> Transfers {
        let iocb = |(offset, buffer): &mut (u64, &mut [u8])| Iocb {
            opcode: IOCB_CMD_PREAD,
            fd: fd.as_raw_fd(),
            buffer: buffer.as_mut_ptr().expose_provenance() as u64,
            bytes: buffer.len() as u64,
            offset: *offset,
            ..Iocb::default()
        };
        // SAFETY: `reads` borrows the buffers exclusively until this function returns.
        unsafe { self.run(reads.iter_mut().map(iocb).collect()) }
    }

    /// # Safety
    /// As for [`Context::run`].
    unsafe fn run(&self, mut iocbs: SmallVec<Iocb, 4>) -> Transfers {
        let mut results: Transfers = iocbs.iter().map(|_| Ok(0)).collect();
        let idle = || self.idle.lock().unwrap_or_else(PoisonError::into_inner);
        let reused = idle().pop();
        let create = || if self.is_unavailable.load(Ordering::Relaxed) { None } else { Context::new() };
        let Some(context) = reused.or_else(create) else {
            self.is_unavailable.store(true, Ordering::Relaxed);
            return results;
        };
        for (iocbs, results) in iocbs.chunks_mut(DEPTH).zip(results.chunks_mut(DEPTH)) {
            // SAFETY: the caller guarantees it.
            unsafe { context.run(iocbs, results) };
        }
        idle().push(context);
        results
    }
}
