//! Writes the archive of a file system. An unchanged tree gives the same bytes, so that an upload can resume.
//!
//! GNU tar would keep the path of every hard-linked file in memory until its end.

use std::os::unix::ffi::OsStringExt as _;
use std::path::Path;

use ballast_backup::volume::{MAX_IO, VolumeError};
use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, stream};
use rustix::fs::FileType;
use tokio::sync::mpsc;

use super::error::Error;
use super::member::{Kind, MAX_EXTENTS, Member, RECORD, padding};
use super::source::{self, Data};
use super::walk::{Entry, MAX_MEMORY, walk};
use crate::tree::attributes::Attributes;
use crate::tree::kind;

/// Raise it whenever a tree gets other bytes, so that no upload continues that of another version.
pub(super) const REVISION: u64 = 2;
const CHUNK: usize = MAX_IO as usize;
const QUEUED_CHUNKS: usize = 2;

/// The archive of `root` in full chunks, and a shorter last one.
pub(super) fn create(root: &Path) -> impl Stream<Item = Result<Bytes, VolumeError>> + use<> {
    let (sender, mut receiver) = mpsc::channel(QUEUED_CHUNKS);
    let root = root.to_owned();
    let writer = tokio::task::spawn_blocking(move || {
        let mut output = Output { sender, chunk: Vec::with_capacity(CHUNK) };
        let mut buffer = vec![0; CHUNK];
        walk(&root, MAX_MEMORY, |entry| append(&entry, &mut output, &mut buffer))?;
        output.write(&[0; 2 * RECORD])?;
        output.flush()
    });
    let failure = async {
        match writer.await {
            Ok(result) => result.err().map(VolumeError::from),
            Err(panic) => Some(panic.into()),
        }
    };
    let chunks = stream::poll_fn(move |context| receiver.poll_recv(context));
    chunks.map(Ok).chain(stream::once(failure).filter_map(std::future::ready).map(Err))
}

fn append(entry: &Entry<'_>, output: &mut Output, buffer: &mut [u8]) -> Result<(), Error> {
    let Entry { path, stat, .. } = entry;
    let attributes = match entry.first_name {
        Some(_) => Attributes::new(stat, [].into()),
        None => source::attributes(entry)?.0,
    };
    let header = |kind| Member { name: entry.name.to_vec(), kind, attributes }.encode();
    let kind = match (&entry.first_name, kind(stat)) {
        (Some(first), _) => Kind::Link(first.clone()),
        (None, FileType::Socket) => return Ok(()),
        (None, FileType::Directory) => Kind::Directory,
        (None, FileType::Symlink) => {
            Kind::Symlink(std::fs::read_link(path).map_err(Error::at(path))?.into_os_string().into_vec())
        }
        (None, FileType::RegularFile) => {
            let data = Data::open(entry)?;
            let (mut extents, mut offset, mut stored) = (Vec::new(), 0, 0);
            while let Some(extent) = data.next_extent(offset)? {
                if extents.len() == MAX_EXTENTS {
                    return Err(Error::TooManyExtents { path: path.to_path_buf(), limit: MAX_EXTENTS });
                }
                offset = extent.end;
                stored += extent.end - extent.start;
                extents.push(extent);
            }
            output.write(&header(Kind::File { len: stat.stx_size, extents: extents.clone() }))?;
            for extent in &extents {
                data.read(extent, buffer, |_, piece| output.write(piece))?;
            }
            return output.write(padding(stored));
        }
        (None, kind) => Kind::Special { kind, major: stat.stx_rdev_major, minor: stat.stx_rdev_minor },
    };
    output.write(&header(kind))
}

struct Output {
    sender: mpsc::Sender<Bytes>,
    chunk: Vec<u8>,
}

impl Output {
    fn write(&mut self, mut bytes: &[u8]) -> Result<(), Error> {
        while !bytes.is_empty() {
            // Only before more bytes, so that the last chunk is never empty.
            if self.chunk.len() == CHUNK {
                self.flush()?;
            }
            let (piece, rest) = bytes.split_at(bytes.len().min(CHUNK - self.chunk.len()));
            self.chunk.extend_from_slice(piece);
            bytes = rest;
        }
        Ok(())
    }

    fn flush(&mut self) -> Result<(), Error> {
        let chunk = std::mem::replace(&mut self.chunk, Vec::with_capacity(CHUNK));
        self.sender.blocking_send(chunk.into()).map_err(|_| Error::UploadEnded)
    }
}
