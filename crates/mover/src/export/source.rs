//! Reads the attributes and the data of the entries that a walk finds.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use ballast_backup::volume::BLOCK;
use rustix::fs::{Advice, SeekFrom, fadvise, seek};
use rustix::io::Errno;

use super::error::Error;
use super::walk::Entry;
use crate::tree::attributes::{Attributes, Inode};

/// The attributes that are kept, and the names of all extended attributes.
pub(super) fn attributes(entry: &Entry<'_>) -> Result<(Attributes, Vec<Vec<u8>>), Error> {
    let inode = Inode::Path(entry.path);
    let names = inode.attribute_names().map_err(Error::at(entry.path))?;
    let extended = inode.kept_values(&names).map_err(Error::at(entry.path))?;
    Ok((Attributes::new(&entry.stat, extended), names))
}

pub(super) struct Data<'a> {
    file: File,
    path: &'a Path,
    len: u64,
}

impl<'a> Data<'a> {
    pub(super) fn open(entry: &Entry<'a>) -> Result<Self, Error> {
        let file = File::open(entry.path).map_err(Error::at(entry.path))?;
        // What the volume has counts, not the cache. Cached pages would also make preallocated space look like data.
        _ = fadvise(&file, 0, None, Advice::DontNeed);
        Ok(Self { file, path: entry.path, len: entry.stat.stx_size })
    }

    /// The first extent from `offset` on. It has whole blocks, except at the end of the file.
    pub(super) fn next_extent(&self, offset: u64) -> Result<Option<Range<u64>>, Error> {
        if offset >= self.len {
            return Ok(None);
        }
        let start = match seek(&self.file, SeekFrom::Data(offset)) {
            Ok(start) if start < self.len => start,
            Ok(_) | Err(Errno::NXIO) => return Ok(None),
            Err(error) => return Err(Error::at(self.path)(error)),
        };
        let end = seek(&self.file, SeekFrom::Hole(start)).map_err(Error::at(self.path))?;
        Ok(Some(start - start % BLOCK..end.max(start + 1).next_multiple_of(BLOCK).min(self.len)))
    }

    /// Passes an extent in pieces of the buffer's length, each with its offset in the file.
    pub(super) fn read(
        &self,
        extent: &Range<u64>,
        buffer: &mut [u8],
        mut visit: impl FnMut(u64, &[u8]) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let step = buffer.len();
        for offset in extent.clone().step_by(step) {
            let piece = &mut buffer[..(extent.end - offset).min(step as u64) as usize];
            match self.file.read_exact_at(piece, offset) {
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Err(Error::Changed),
                read => read.map_err(Error::at(self.path))?,
            }
            visit(offset, piece)?;
        }
        Ok(())
    }
}
