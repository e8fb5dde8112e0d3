//! A file, device or pipe, as the destination of a snapshot's raw image.

mod copy;
mod stream_sink;
#[cfg(test)]
mod tests;

use std::fs::{self, File};
use std::io::{self, IsTerminal as _, Seek as _, SeekFrom};
use std::os::fd::AsFd as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use ballast_backup::OnProgress;
use ballast_backup::volume::{Source, VolumeError};
use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;

use self::stream_sink::StreamSink;
use crate::file_sink::{FileSink, directory};

/// Why a snapshot cannot be exported. The messages are meant to follow the destination's path.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ExportError {
    /// The destination cannot be opened or examined.
    #[error("{0}")]
    Open(#[from] io::Error),
    /// A file is never overwritten.
    #[error("it already exists; choose another file, or remove it first")]
    Exists,
    /// The path names a directory.
    #[error("it is a directory; add a file name")]
    Directory,
    /// A mistyped device must not become a file in memory.
    #[error("there is no such device")]
    NoDevice,
    /// A device is written only on request.
    #[error("it is a device; add --overwrite to destroy its contents")]
    NotConfirmed,
    /// The kernel or another process holds the device exclusively.
    #[error("the device is in use; unmount it and its partitions, and stop any pool, RAID, LVM or swap on it")]
    Busy,
    /// An image is not text.
    #[error("it is a terminal; redirect it, or name a file")]
    Terminal,
    /// Nothing was written.
    #[error("the device has {actual} bytes, but the volume needs {needed}")]
    #[non_exhaustive]
    TooSmall {
        /// The device's size.
        actual: u64,
        /// The snapshot's size.
        needed: u64,
    },
    /// The copy to a file failed.
    #[error("{0}")]
    File(VolumeError),
    /// The copy to a device or pipe failed, and cannot be taken back.
    #[error("{0}; the image is incomplete")]
    Stream(VolumeError),
}

/// Where an export goes. A block device is held exclusively, so nobody can mount it meanwhile.
#[derive(Debug)]
pub struct Destination(Place);

#[derive(Debug)]
enum Place {
    NewFile(PathBuf),
    Stream(File),
}

impl Destination {
    /// Accepts a file that does not exist, a pipe, or with `overwrite` a device. It writes nothing, and blocks
    /// until a named pipe has a reader.
    pub fn open(path: &Path, overwrite: bool) -> Result<Self, ExportError> {
        let kind = match fs::metadata(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Self::new_file(path),
            metadata => metadata?.file_type(),
        };
        if kind.is_dir() {
            return Err(ExportError::Directory);
        }
        if kind.is_file() || kind.is_socket() {
            return Err(ExportError::Exists);
        }
        if !kind.is_fifo() && !overwrite {
            return Err(ExportError::NotConfirmed);
        }
        let mut flags = OFlags::WRONLY | OFlags::CLOEXEC | OFlags::NOCTTY;
        flags.set(OFlags::EXCL, kind.is_block_device());
        let file = match rustix::fs::open(path, flags, Mode::empty()) {
            Err(Errno::BUSY) => return Err(ExportError::Busy),
            opened => File::from(opened.map_err(io::Error::from)?),
        };
        // Something else may have taken the name since it was examined.
        if file.metadata()?.file_type() != kind {
            return Err(ExportError::Exists);
        }
        Self::stream(file)
    }

    /// Standard output, unless it is a terminal.
    pub fn standard_output() -> Result<Self, ExportError> {
        Self::stream(io::stdout().as_fd().try_clone_to_owned()?.into())
    }

    fn stream(file: File) -> Result<Self, ExportError> {
        if file.is_terminal() { Err(ExportError::Terminal) } else { Ok(Self(Place::Stream(file))) }
    }

    fn new_file(path: &Path) -> Result<Self, ExportError> {
        if path.is_symlink() {
            return Err(ExportError::Exists);
        }
        if path.as_os_str().as_bytes().ends_with(b"/") {
            return Err(ExportError::Directory);
        }
        let parent = directory(path).canonicalize()?;
        // /dev/shm is another file system, and is meant for files.
        if parent.starts_with("/dev") && parent.metadata()?.dev() == fs::metadata("/dev")?.dev() {
            return Err(ExportError::NoDevice);
        }
        Ok(Self(Place::NewFile(path.to_owned())))
    }

    /// Writes the image and makes it durable. Returns the bytes in the blocks that are not all zeroes.
    pub async fn fill(self, source: impl Source + 'static, progress: OnProgress<'_>) -> Result<u64, ExportError> {
        let size = source.info().size;
        match self.0 {
            Place::NewFile(path) => {
                let sink = FileSink::restart(&path, size).map_err(|error| ExportError::File(error.into()))?;
                copy::in_order(source, &sink, progress).await.map_err(ExportError::File)
            }
            Place::Stream(file) => {
                check_capacity(&file, size)?;
                copy::in_order(source, &StreamSink::new(file, size), progress).await.map_err(ExportError::Stream)
            }
        }
    }
}

fn check_capacity(mut file: &File, needed: u64) -> Result<(), ExportError> {
    if !file.metadata()?.file_type().is_block_device() {
        return Ok(());
    }
    let start = file.stream_position()?;
    let actual = file.seek(SeekFrom::End(0))?.saturating_sub(start);
    file.seek(SeekFrom::Start(start))?;
    if actual < needed { Err(ExportError::TooSmall { actual, needed }) } else { Ok(()) }
}
