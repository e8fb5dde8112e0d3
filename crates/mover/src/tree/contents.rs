//! The data of a regular file. Whole chunks bypass the page cache, which counts as the pod's memory.

use std::ffi::CStr;
use std::fs::File;
use std::io;
use std::os::fd::BorrowedFd;
use std::os::unix::fs::FileExt as _;

use rustix::fs::{OFlags, SeekFrom, seek};
use rustix::io::Errno;

use super::walk::open;
use crate::workers::{ALIGNMENT, CHUNK};

/// The most that one job copies or compares.
pub(super) const SPAN: u64 = 4 << 20;

pub(super) struct Contents {
    pub(super) file: File,
    /// `None` for a small file, and on a file system without direct I/O.
    direct: Option<File>,
}

impl Contents {
    pub(super) fn open(parent: BorrowedFd<'_>, name: &CStr, flags: OFlags, size: u64) -> rustix::io::Result<Self> {
        let existing = flags.difference(OFlags::CREATE);
        let file = match open(parent, name, flags) {
            // fs.protected_regular refuses O_CREAT on another user's file in a sticky directory, even to root.
            Err(Errno::ACCESS) if existing != flags => open(parent, name, existing).or(Err(Errno::ACCESS))?,
            other => other?,
        };
        let direct = if size >= CHUNK as u64 { open(parent, name, existing | OFlags::DIRECT).ok() } else { None };
        Ok(Self { file, direct })
    }

    pub(super) fn read(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.transfer(offset, buffer.len(), |file| file.read_exact_at(buffer, offset))
    }

    pub(super) fn write(&self, data: &[u8], offset: u64) -> io::Result<()> {
        self.transfer(offset, data.len(), |file| file.write_all_at(data, offset))
    }

    fn transfer(&self, offset: u64, length: usize, mut call: impl FnMut(&File) -> io::Result<()>) -> io::Result<()> {
        let direct = self.direct.as_ref().filter(|_| length == CHUNK && offset.is_multiple_of(ALIGNMENT as u64));
        match direct.map(&mut call) {
            // Some file systems need a larger alignment.
            Some(Err(error)) if error.kind() == io::ErrorKind::InvalidInput => call(&self.file),
            Some(result) => result,
            None => call(&self.file),
        }
    }

    /// The first offset from `offset` on that is not in a hole, or `size`.
    pub(super) fn next_data(&self, offset: u64, size: u64) -> rustix::io::Result<u64> {
        match seek(&self.file, SeekFrom::Data(offset)) {
            Err(Errno::NXIO) => Ok(size),
            other => other.map(|found| found.min(size)),
        }
    }
}
