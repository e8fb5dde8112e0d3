//! A raw disk image or a block device, as the source of a new volume.

mod container;

use std::fs::{self, File, Metadata};
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::num::NonZeroU64;
use std::ops::Range;
use std::os::fd::AsFd as _;
use std::os::unix::fs::{FileExt as _, FileTypeExt as _, MetadataExt as _};
use std::path::Path;

use ballast_backup::volume::{BLOCK, MAX_IO, Sink};
use ballast_backup::{OnProgress, Phase, Progress};
use ballast_client::DeviceError;
use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use rustix::fs::{Advice, Mode, OFlags};
use rustix::io::Errno;

use self::container::Container;
use crate::error::Error;

const WRITES_IN_FLIGHT: usize = 16;
static ZEROES: [u8; BLOCK as usize] = [0; BLOCK as usize];

/// Why an image cannot be imported. The messages do not repeat its path.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ImageError {
    /// It cannot be opened or examined.
    #[error("{0}")]
    Open(io::Error),
    /// A pipe has no size, and a volume needs one before the first write.
    #[error("it is neither a regular file nor a block device; to import a stream, give its length with --size")]
    NotSeekable,
    /// The kernel or another process holds the device exclusively.
    #[error("the device is in use; unmount it and its partitions, and stop any RAID, LVM or swap on it")]
    Busy,
    /// It has no bytes.
    #[error("it is empty")]
    Empty,
    /// Its bytes are not those of the disk that it holds.
    #[error("it looks like {format}, not a raw image; {advice}, or add --raw to copy its bytes as they are")]
    NotRaw {
        /// The format that its signature shows.
        format: &'static str,
        /// How to get a raw image.
        advice: &'static str,
    },
    /// A read failed.
    #[error("cannot read at byte {offset}: {error}; copy a failing disk with ddrescue first")]
    Read {
        /// Where the read of up to 1 MiB began.
        offset: u64,
        /// The system's error.
        error: io::Error,
    },
    /// The copy may mix older and newer data.
    #[error("it changed during the copy; stop whatever writes to it")]
    Changed,
    /// A pool refused a write.
    #[error("a pool is full; free space or add devices")]
    PoolFull,
    /// The volume cannot be written.
    #[error("{0}")]
    Volume(Error),
    /// Like [`Self::NotRaw`], with the name of a less common format.
    #[error("its format looks like {0}, not a raw image; unpack it, or add --raw to copy its bytes as they are")]
    Packed(String),
    /// The program that writes a stream may have failed.
    #[doc(hidden)]
    #[error("the stream does not have the {0} bytes that --size gives")]
    WrongLength(u64),
}

impl From<Errno> for ImageError {
    fn from(errno: Errno) -> Self {
        Self::Open(errno.into())
    }
}

/// An open image. A device is held exclusively, so nobody can mount it meanwhile.
#[derive(Debug)]
pub struct Image {
    file: File,
    opened: Metadata,
    len: u64,
    /// The first bytes of a stream, which were read to check its format. `None` if the image is seekable.
    stream_head: Option<Vec<u8>>,
}

impl Image {
    /// Opens it for reading. Unless `is_raw`, it refuses the formats of hypervisors and archivers.
    pub fn open(path: &Path, is_raw: bool) -> Result<Self, ImageError> {
        let kind = fs::metadata(path).map_err(ImageError::Open)?.file_type();
        let exclusive = match (kind.is_file(), kind.is_block_device()) {
            (true, _) => OFlags::empty(),
            (_, true) => OFlags::EXCL,
            _ => return Err(ImageError::NotSeekable),
        };
        let mut file = match rustix::fs::open(path, OFlags::RDONLY | OFlags::CLOEXEC | exclusive, Mode::empty()) {
            Err(Errno::BUSY) => return Err(ImageError::Busy),
            opened => File::from(opened?),
        };
        let opened = file.metadata().map_err(ImageError::Open)?;
        let len = file.seek(SeekFrom::End(0)).map_err(ImageError::Open)?;
        let image = Self { file, opened, len, stream_head: None };
        if len == 0 {
            return Err(ImageError::Empty);
        }
        if !is_raw {
            let (head, tail) = (image.read(0..len.min(512))?, image.read(len.saturating_sub(512)..len)?);
            check_format(path, &head, &tail)?;
        }
        Ok(image)
    }

    /// Like [`Self::open`], for a pipe, or for standard input if the path is `-`. It must have exactly `len` bytes,
    /// because nothing else shows that its writer has not failed.
    #[doc(hidden)]
    pub fn open_stream(path: &Path, len: u64, is_raw: bool) -> Result<Self, ImageError> {
        let file = match path.to_str() {
            Some("-") => io::stdin().as_fd().try_clone_to_owned().map(File::from),
            _ => File::open(path),
        };
        let file = file.map_err(ImageError::Open)?;
        let opened = file.metadata().map_err(ImageError::Open)?;
        // These get the checks for a device in use, and for changes during the copy.
        if path != "-" && (opened.is_file() || opened.file_type().is_block_device()) {
            return Self::open(path, is_raw)
                .and_then(|image| if image.len == len { Ok(image) } else { Err(ImageError::WrongLength(len)) });
        }
        // Other errors do not count, because the shell may have had more rights than this process.
        if opened.file_type().is_block_device()
            && let Err(busy @ ImageError::Busy) = Self::open(Path::new("/dev/stdin"), true)
        {
            return Err(busy);
        }
        let mut image = Self { file, opened, len, stream_head: Some(Vec::new()) };
        let head = image.read(0..len.min(512))?;
        if !is_raw {
            check_format(Path::new("-"), &head, &[])?;
        }
        image.stream_head = Some(head);
        Ok(image)
    }

    /// The image's length in bytes.
    pub fn byte_len(&self) -> u64 {
        self.len
    }

    /// The length in whole blocks. The volume has zeroes after the image's end.
    pub fn volume_size(&self) -> u64 {
        self.len.next_multiple_of(BLOCK)
    }

    /// Writes the blocks that are not all zeroes, and finishes the sink if the image has not changed.
    /// Returns the bytes written.
    pub async fn copy_to(self, sink: &impl Sink, progress: OnProgress<'_>) -> Result<u64, ImageError> {
        let total = self.volume_size();
        let (sender, mut receiver) = tokio::sync::mpsc::channel(WRITES_IN_FLIGHT);
        let reader = tokio::task::spawn_blocking(move || self.send(&|piece| sender.blocking_send(piece).is_ok()));
        let write = async |piece: Piece| {
            let step = (piece.phase, piece.offset, piece.data.len() as u64);
            if !piece.data.is_empty() {
                sink.write(piece.offset, piece.data).await?;
            }
            Ok(step)
        };
        let mut written = 0;
        let steps = stream::poll_fn(move |context| receiver.poll_recv(context)).map(write).buffered(WRITES_IN_FLIGHT);
        let mut steps = std::pin::pin!(steps);
        while let Some((phase, done, bytes)) = steps.try_next().await.map_err(write_error)? {
            written += bytes;
            let transferred_bytes = if phase == Phase::Verifying { done } else { written };
            progress(Progress { phase, done, total, transferred_bytes });
        }
        reader.await.map_err(|error| ImageError::Open(error.into()))??;
        sink.finish().await.map_err(write_error)?;
        Ok(written)
    }

    /// Stops early when `send` returns false.
    fn send(&self, send: &dyn Fn(Piece) -> bool) -> Result<(), ImageError> {
        let copied = self.scan(|offset, chunk| {
            let piece = |run: Range<usize>| Piece {
                phase: Phase::Restoring,
                offset: offset + run.start as u64,
                data: chunk.slice(run),
            };
            data_runs(chunk).into_iter().chain(std::iter::once(chunk.len()..chunk.len())).map(piece).all(send)
        })?;
        if self.stream_head.is_some() {
            return match (&self.file).take(1).read_to_end(&mut Vec::new()) {
                Ok(0) => Ok(()),
                Ok(_) => Err(ImageError::WrongLength(self.len)),
                Err(error) => Err(ImageError::Read { offset: self.len, error }),
            };
        }
        // Writes to a device leave no time stamp, and exclusive use does not keep out a plain writer.
        let is_same = if self.opened.is_file() {
            let stamp = |of: &Metadata| (of.len(), of.mtime(), of.mtime_nsec(), of.ctime(), of.ctime_nsec());
            stamp(&self.file.metadata().map_err(ImageError::Open)?) == stamp(&self.opened)
        } else {
            copied == self.scan(|offset, _| send(Piece { phase: Phase::Verifying, offset, data: Bytes::new() }))?
        };
        if is_same { Ok(()) } else { Err(ImageError::Changed) }
    }

    /// Visits whole blocks, skipping a file's holes. Returns their checksum.
    fn scan(&self, mut visit: impl FnMut(u64, &Bytes) -> bool) -> Result<u32, ImageError> {
        let (mut offset, mut checksum) = (0, crc32fast::Hasher::new());
        while offset < self.len {
            let next_data = match self.stream_head {
                Some(_) => Ok(offset),
                None => rustix::fs::seek(&self.file, rustix::fs::SeekFrom::Data(offset)),
            };
            match next_data {
                Ok(data) if data < self.len => offset = offset.max(data - data % BLOCK),
                Ok(_) | Err(Errno::NXIO) => break,
                // Devices and some file systems cannot tell.
                Err(_) => {}
            }
            let mut chunk = self.read(offset..self.len.min(offset + MAX_IO))?;
            chunk.resize(chunk.len().next_multiple_of(BLOCK as usize), 0);
            // A second pass must see the device, not the cache.
            _ = rustix::fs::fadvise(&self.file, offset, NonZeroU64::new(MAX_IO), Advice::DontNeed);
            checksum.update(&chunk);
            if !visit(offset, &chunk.into()) {
                break;
            }
            offset += MAX_IO;
        }
        Ok(checksum.finalize())
    }

    fn read(&self, range: Range<u64>) -> Result<Vec<u8>, ImageError> {
        let mut bytes = vec![0; (range.end - range.start) as usize];
        let read = match &self.stream_head {
            // A stream is read once, in order.
            Some(head) => head.get(range.start as usize..).unwrap_or_default().chain(&self.file).read_exact(&mut bytes),
            None => self.file.read_exact_at(&mut bytes, range.start),
        };
        match read {
            Ok(()) => Ok(bytes),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                Err(if self.stream_head.is_some() { ImageError::WrongLength(self.len) } else { ImageError::Changed })
            }
            Err(error) => Err(ImageError::Read { offset: range.start, error }),
        }
    }
}

fn check_format(path: &Path, head: &[u8], tail: &[u8]) -> Result<(), ImageError> {
    if let Some(Container { format, advice }) = container::detect(head, tail).or_else(|| container::by_name(path)) {
        return Err(ImageError::NotRaw { format, advice });
    }
    container::packed_format(head).map_or(Ok(()), |format| Err(ImageError::Packed(format.name().to_owned())))
}

/// Data to write, or without data only a report of progress.
struct Piece {
    phase: Phase,
    offset: u64,
    data: Bytes,
}

fn write_error(error: ballast_backup::volume::VolumeError) -> ImageError {
    match Error::unbox(error) {
        Error::Volume(DeviceError::NoSpace) => ImageError::PoolFull,
        other => ImageError::Volume(other),
    }
}

/// The ranges of consecutive blocks that are not all zeroes.
pub(crate) fn data_runs(chunk: &[u8]) -> Vec<Range<usize>> {
    let mut runs: Vec<Range<usize>> = Vec::new();
    for (index, _) in chunk.chunks(ZEROES.len()).enumerate().filter(|(_, block)| *block != ZEROES) {
        let block = index * ZEROES.len()..(index + 1) * ZEROES.len();
        match runs.last_mut() {
            Some(last) if last.end == block.start => last.end = block.end,
            _ => runs.push(block),
        }
    }
    runs
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;
    use std::sync::atomic::{AtomicBool, Ordering};

    use ballast_backup::volume::VolumeError;

    use super::*;

    #[derive(Default)]
    struct Recorder {
        writes: Mutex<Vec<(u64, usize)>>,
        is_full: bool,
        is_finished: AtomicBool,
    }

    impl Sink for Recorder {
        async fn write(&self, offset: u64, data: Bytes) -> Result<(), VolumeError> {
            self.writes.lock().unwrap().push((offset, data.len()));
            if self.is_full { Err(Error::Volume(DeviceError::NoSpace).into()) } else { Ok(()) }
        }

        async fn finish(&self) -> Result<(), VolumeError> {
            self.is_finished.store(true, Ordering::Relaxed);
            Ok(())
        }
    }

    fn sparse_image() -> tempfile::NamedTempFile {
        let file = tempfile::NamedTempFile::new().unwrap();
        for (offset, bytes) in [(4095, &[1, 1][..]), (16384, &[0; 8192]), (32 << 20, &[1; 5])] {
            file.as_file().write_all_at(bytes, offset).unwrap();
        }
        file
    }

    #[tokio::test]
    async fn only_blocks_with_data_are_written() {
        let (file, sink) = (sparse_image(), Recorder::default());
        let image = Image::open(file.path(), false).unwrap();
        assert_eq!(image.volume_size(), (32 << 20) + 4096);
        assert_eq!(image.copy_to(&sink, &|_| {}).await.unwrap(), 12288);
        assert_eq!(*sink.writes.lock().unwrap(), [(0, 8192), (32 << 20, 4096)]);
        assert!(sink.is_finished.into_inner());
    }

    #[tokio::test]
    async fn changed_image_or_full_pool_leaves_the_sink_unfinished() {
        for len in [100, 64 << 20] {
            let (file, sink) = (sparse_image(), Recorder::default());
            let image = Image::open(file.path(), false).unwrap();
            file.as_file().set_len(len).unwrap();
            assert!(matches!(image.copy_to(&sink, &|_| {}).await, Err(ImageError::Changed)));
            assert!(!sink.is_finished.into_inner());
        }
        let (file, sink) = (sparse_image(), Recorder { is_full: true, ..Recorder::default() });
        let result = Image::open(file.path(), false).unwrap().copy_to(&sink, &|_| {}).await;
        assert!(matches!(result, Err(ImageError::PoolFull)) && !sink.is_finished.into_inner());
    }

    #[test]
    fn pipes_directories_and_empty_files_are_refused() {
        let directory = tempfile::tempdir().unwrap();
        let (pipe, empty) = (directory.path().join("pipe"), directory.path().join("empty"));
        rustix::fs::mknodat(rustix::fs::CWD, &pipe, rustix::fs::FileType::Fifo, Mode::RUSR, 0).unwrap();
        fs::write(&empty, "").unwrap();
        assert!(matches!(Image::open(&pipe, true), Err(ImageError::NotSeekable)));
        assert!(matches!(Image::open(directory.path(), true), Err(ImageError::NotSeekable)));
        assert!(matches!(Image::open(&empty, true), Err(ImageError::Empty)));
    }
}
