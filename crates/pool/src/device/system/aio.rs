//! Linux native asynchronous I/O (io_submit(2)), for direct reads.
//!
//! Unlike io_uring, the default seccomp profile of containers allows it.

use std::io;
use std::ops::Range;
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd};

use rustix::event::{EventfdFlags, eventfd};
use smallvec::SmallVec;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use crate::device::AlignedBuf;

pub(super) const IOCB_CMD_PREAD: u16 = 0;
const IOCB_FLAG_RESFD: u32 = 1;

/// `struct iocb` of linux/aio_abi.h, in its little-endian layout.
#[repr(C)]
#[derive(Default)]
pub(super) struct Iocb {
    pub(super) data: u64,
    pub(super) key: u32,
    pub(super) rw_flags: i32,
    pub(super) opcode: u16,
    pub(super) priority: i16,
    pub(super) fd: i32,
    pub(super) buffer: u64,
    pub(super) bytes: u64,
    pub(super) offset: u64,
    pub(super) reserved: u64,
    pub(super) flags: u32,
    pub(super) event_fd: i32,
}

/// `struct io_event`.
#[repr(C)]
#[derive(Clone, Copy, Default)]
pub(super) struct Event {
    pub(super) data: u64,
    iocb: u64,
    pub(super) result: i64,
    result2: i64,
}

/// Reads into disjoint parts of one buffer. A part is a file, an offset in it, and a range of the buffer.
pub(crate) struct Read<'a, T> {
    pub(crate) parts: SmallVec<(BorrowedFd<'a>, u64, Range<usize>), 1>,
    pub(crate) buffer: AlignedBuf,
    pub(crate) owner: T,
}

pub(crate) struct Finished<T> {
    pub(crate) owner: T,
    pub(crate) buffer: AlignedBuf,
    pub(crate) result: Result<(), io::ErrorKind>,
}

/// A read, and how many of its parts are incomplete. Nothing touches the buffer until that is 0.
type Slot<T> = Option<(Finished<T>, usize)>;

pub(crate) struct Context<T: Send + 'static> {
    id: libc::c_ulong,
    event_fd: OwnedFd,
    slots: Vec<Slot<T>>,
    free: Vec<usize>,
}

impl<T: Send + 'static> Context<T> {
    pub(crate) fn new(depth: usize) -> io::Result<Self> {
        if cfg!(target_endian = "big") {
            return Err(io::ErrorKind::Unsupported.into());
        }
        let event_fd = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?;
        let mut id: libc::c_ulong = 0;
        // SAFETY: the kernel writes one `aio_context_t`, which is an unsigned long.
        if unsafe { libc::syscall(libc::SYS_io_setup, depth as libc::c_long, &raw mut id) } < 0 {
            return Err(io::Error::last_os_error());
        }
        Ok(Self { id, event_fd, slots: (0..depth).map(|_| None).collect(), free: (0..depth).rev().collect() })
    }

    /// Becomes readable at each completion. Call this in a tokio runtime.
    pub(crate) fn completions(&self) -> io::Result<AsyncFd<OwnedFd>> {
        let fd = self.event_fd.try_clone()?;
        // SAFETY: the `AsyncFd` owns the descriptor, which therefore stays open and unchanged.
        Ok(unsafe { AsyncFd::register_with_interest(fd, Interest::READABLE) }?)
    }

    pub(crate) fn len(&self) -> usize {
        self.slots.len() - self.free.len()
    }

    pub(crate) fn in_flight(&mut self) -> impl Iterator<Item = &mut T> {
        self.slots.iter_mut().flatten().map(|(read, _)| &mut read.owner)
    }

    /// Starts reads without blocking. `finish` gets those that fail immediately.
    pub(crate) fn submit<'a>(&mut self, reads: impl Iterator<Item = Read<'a, T>>, finish: fn(Finished<T>)) {
        let mut iocbs = SmallVec::<Iocb, 8>::new();
        for Read { parts, mut buffer, owner } in reads {
            let Some(slot) = self.free.pop_if(|_| !parts.is_empty()) else {
                finish(Finished { owner, buffer, result: Err(io::ErrorKind::WouldBlock) });
                continue;
            };
            let (start, len) = (buffer.as_mut_slice().as_mut_ptr().expose_provenance(), buffer.as_slice().len());
            iocbs.extend(parts.iter().map(|(fd, offset, range)| {
                assert!(range.start <= range.end && range.end <= len.min(u32::MAX as usize));
                Iocb {
                    data: (slot as u64) << 32 | range.len() as u64,
                    rw_flags: libc::RWF_NOWAIT,
                    opcode: IOCB_CMD_PREAD,
                    fd: fd.as_raw_fd(),
                    buffer: (start + range.start) as u64,
                    bytes: range.len() as u64,
                    offset: *offset,
                    flags: IOCB_FLAG_RESFD,
                    event_fd: self.event_fd.as_raw_fd(),
                    ..Iocb::default()
                }
            }));
            self.slots[slot] = Some((Finished { owner, buffer, result: Ok(()) }, parts.len()));
        }
        let pointers: SmallVec<*mut Iocb, 8> = iocbs.iter_mut().map(std::ptr::from_mut).collect();
        let mut done = 0;
        while done < pointers.len() {
            let rest = &pointers[done..];
            // SAFETY: the control blocks and descriptors are valid during the call, and the kernel needs neither
            // afterwards. Each block names a range inside a heap buffer that stays in `slots` until all of its
            // parts have completed, or until the context is destroyed.
            let submitted = unsafe { libc::syscall(libc::SYS_io_submit, self.id, rest.len(), rest.as_ptr()) };
            if submitted > 0 {
                done += submitted as usize;
            } else {
                // The first block was refused.
                self.complete(iocbs[done].data, Err(io::Error::last_os_error().kind()), finish);
                done += 1;
            }
        }
    }

    /// Passes every completed read to `finish`, without blocking.
    pub(crate) fn reap(&mut self, finish: fn(Finished<T>)) {
        let mut events = [Event::default(); 64];
        loop {
            let (now, most) = (libc::timespec { tv_sec: 0, tv_nsec: 0 }, events.len());
            // SAFETY: the kernel writes at most `most` events, and only reads the timeout.
            let count = unsafe {
                libc::syscall(libc::SYS_io_getevents, self.id, 0_usize, most, events.as_mut_ptr(), &raw const now)
            };
            if count < 0 && io::Error::last_os_error().kind() == io::ErrorKind::Interrupted {
                continue;
            }
            let count = usize::try_from(count).unwrap_or(0);
            for event in &events[..count] {
                let result = match event.result {
                    bytes if bytes == i64::from(event.data as u32) => Ok(()),
                    0.. => Err(io::ErrorKind::UnexpectedEof),
                    errno => Err(io::Error::from_raw_os_error(-errno as i32).kind()),
                };
                self.complete(event.data, result, finish);
            }
            if count < most {
                return;
            }
        }
    }

    fn complete(&mut self, data: u64, result: Result<(), io::ErrorKind>, finish: fn(Finished<T>)) {
        let slot = (data >> 32) as usize;
        let Some((read, parts)) = &mut self.slots[slot] else { return };
        read.result = read.result.and(result);
        *parts -= 1;
        if let Some((read, _)) = self.slots[slot].take_if(|(_, parts)| *parts == 0) {
            self.free.push(slot);
            finish(read);
        }
    }
}

impl<T: Send + 'static> Drop for Context<T> {
    /// Destroying a context waits for its reads, which may hang, so a thread does it.
    fn drop(&mut self) {
        // Without that thread the buffers are leaked, because the kernel may still write to them.
        let (id, slots) = (self.id, std::mem::ManuallyDrop::new(std::mem::take(&mut self.slots)));
        let _ = std::thread::Builder::new().name(String::from("pool-aio-close")).spawn(move || {
            // SAFETY: the call takes no pointers, and nothing uses the context any more.
            if unsafe { libc::syscall(libc::SYS_io_destroy, id) } == 0 {
                drop(std::mem::ManuallyDrop::into_inner(slots));
            }
        });
    }
}
