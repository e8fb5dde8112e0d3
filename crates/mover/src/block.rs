//! Copies and compares block devices with direct I/O.
//!
//! Zeroes are written only where the destination does not read as zeroes already. A thin volume thus stays
//! thin, and an encrypted one, whose unwritten blocks read as noise, still gets an exact copy.

use std::fs::{File, OpenOptions};
use std::io::{self, Seek as _, SeekFrom};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;

use rustix::fs::{OFlags, ioctl_blksszget};

use crate::Summary;
use crate::error::{Context as _, Error, Result};
use crate::report::Reporter;
use crate::workers::{self, ALIGNMENT, CHUNK};

/// The unit in which zeroes are skipped. A smaller one would split the writes.
const PIECE: usize = 64 << 10;
static ZEROES: [u8; PIECE] = [0; PIECE];

struct Device<'a> {
    file: File,
    path: &'a Path,
    size: u64,
}

impl<'a> Device<'a> {
    fn open(path: &'a Path, write: bool) -> Result<Self> {
        let direct = OFlags::DIRECT.bits().cast_signed();
        let mut file = OpenOptions::new().read(true).write(write).custom_flags(direct).open(path).to("open", path)?;
        let size = file.seek(SeekFrom::End(0)).to("measure", path)?;
        Ok(Self { file, path, size })
    }

    /// Reads the chunk at `offset`, which is short at the end of the device.
    fn read<'b>(&self, offset: u64, buffer: &'b mut [u8]) -> Result<&'b mut [u8]> {
        let (length, mut done) = ((self.size - offset).min(CHUNK as u64) as usize, 0);
        while done < length {
            let rest = &mut buffer[done..length.next_multiple_of(ALIGNMENT)];
            match self.file.read_at(rest, offset + done as u64).to("read", self.path)? {
                0 => return Err(io::ErrorKind::UnexpectedEof).to("read", self.path),
                count => done += count,
            }
        }
        Ok(&mut buffer[..length])
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<()> {
        self.file.write_all_at(data, offset).to("write", self.path)
    }
}

fn open<'a>(source: &'a Path, destination: &'a Path, write: bool) -> Result<(Device<'a>, Device<'a>, Summary)> {
    let (from, to) = (Device::open(source, false)?, Device::open(destination, write)?);
    if to.size < from.size {
        return Err(Error::TooSmall { needed: from.size, available: to.size, unit: "bytes" });
    }
    let sectors = ioctl_blksszget(&from.file).ok().zip(ioctl_blksszget(&to.file).ok());
    let sector_sizes = sectors.filter(|(old, new)| old != new);
    let summary = Summary { bytes: from.size, sector_sizes, ..Summary::default() };
    Ok((from, to, summary))
}

/// Reports a checkpoint after each `interval` bytes, a multiple of [`CHUNK`].
pub(crate) fn copy(
    source: &Path,
    destination: &Path,
    resume_at: u64,
    interval: u64,
    reporter: &Reporter,
) -> Result<Summary> {
    let (from, to, summary) = open(source, destination, true)?;
    let start = resume_at.min(from.size) / CHUNK as u64 * CHUNK as u64;
    reporter.stage("Copying", from.size, 0);
    reporter.add(start, 0);
    let work = |offset, first: &mut [u8], second: &mut [u8]| {
        let data = from.read(offset, first)?;
        copy_chunk(data, &to, offset, second)?;
        reporter.add(data.len() as u64, 0);
        Ok(())
    };
    workers::run(work, |queue| {
        for offset in (start..from.size).step_by(CHUNK) {
            queue.push(offset)?;
            let end = from.size.min(offset + CHUNK as u64);
            if end.is_multiple_of(interval) || end == from.size {
                queue.drain()?;
                to.file.sync_data().to("flush", destination)?;
                reporter.checkpoint(end);
            }
        }
        Ok(summary)
    })
}

fn copy_chunk(data: &[u8], to: &Device<'_>, offset: u64, buffer: &mut [u8]) -> Result<()> {
    if data.len() == CHUNK && data.chunks(PIECE).all(|piece| *piece != ZEROES) {
        return to.write(offset, data);
    }
    // Whole pieces of the destination are written back, because its sectors may be larger than the source's.
    let present = to.read(offset, buffer)?;
    let mut changed = None;
    for (piece, at) in data.chunks(PIECE).zip((0..).step_by(PIECE)) {
        if present[at..at + piece.len()] != *piece {
            present[at..at + piece.len()].copy_from_slice(piece);
            changed.get_or_insert(at);
        } else if let Some(start) = changed.take() {
            to.write(offset + start as u64, &present[start..at])?;
        }
    }
    let end = data.len().next_multiple_of(PIECE).min(present.len());
    changed.map_or(Ok(()), |start| to.write(offset + start as u64, &present[start..end]))
}

pub(crate) fn verify(source: &Path, destination: &Path, reporter: &Reporter) -> Result<Summary> {
    let (from, to, summary) = open(source, destination, false)?;
    reporter.stage("Verifying", from.size, 0);
    let work = |offset, first: &mut [u8], second: &mut [u8]| {
        let data = from.read(offset, first)?;
        if to.read(offset, second)?[..data.len()] != *data {
            return Err(Error::differs(source, format_args!("contents after byte {offset}")));
        }
        reporter.add(data.len() as u64, 0);
        Ok(())
    };
    workers::run(work, |queue| (0..from.size).step_by(CHUNK).try_for_each(|offset| queue.push(offset)))?;
    Ok(summary)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::MetadataExt as _;
    use std::path::PathBuf;
    use std::sync::mpsc::channel;

    use super::*;

    const MIB: u64 = CHUNK as u64;

    /// A source of 4 MiB and 4 KiB: a full chunk, one byte, and a tail. The destination is 6 MiB of `fill`.
    fn devices(fill: u8) -> (tempfile::TempDir, PathBuf, PathBuf) {
        let directory = tempfile::tempdir().unwrap();
        let (source, destination) = (directory.path().join("source"), directory.path().join("destination"));
        let mut data = vec![0; 4 * CHUNK + 4096];
        data[..CHUNK].fill(1);
        (data[2 * CHUNK + PIECE], data[4 * CHUNK + 4095]) = (2, 3);
        fs::write(&source, data).unwrap();
        fs::write(&destination, vec![fill; if fill == 0 { 0 } else { 6 * CHUNK }]).unwrap();
        File::options().write(true).open(&destination).unwrap().set_len(6 * MIB).unwrap();
        (directory, source, destination)
    }

    fn silent() -> Reporter {
        Reporter::new(|_| {})
    }

    #[test]
    fn zeroes_are_written_only_over_noise() {
        for fill in [0, 0xee] {
            let (_directory, source, destination) = devices(fill);
            assert!(matches!(verify(&source, &destination, &silent()), Err(Error::Differs { .. })));
            copy(&source, &destination, 0, MIB, &silent()).unwrap();
            verify(&source, &destination, &silent()).unwrap();
            let mut expected = fs::read(&source).unwrap();
            expected.resize(6 * CHUNK, fill);
            assert!(fs::read(&destination).unwrap() == expected);
            assert!(fill != 0 || destination.metadata().unwrap().blocks() * 512 < 2 * MIB);
        }
    }

    #[test]
    fn a_copy_resumes_at_its_checkpoint() {
        let (_directory, source, destination) = devices(0xee);
        let (sender, receiver) = channel();
        let reporter = Reporter::new(move |progress| sender.send(progress.checkpoint).unwrap());
        copy(&source, &destination, 2 * MIB, 2 * MIB, &reporter).unwrap();
        let mut checkpoints: Vec<u64> = receiver.try_iter().collect();
        checkpoints.dedup();
        assert_eq!(checkpoints, [0, 4 * MIB, 4 * MIB + 4096]);
        let copied = fs::read(&destination).unwrap();
        assert_eq!((copied[2 * CHUNK - 1], copied[2 * CHUNK], copied[2 * CHUNK + PIECE]), (0xee, 0, 2));
    }

    #[test]
    fn a_smaller_destination_is_left_untouched() {
        let (_directory, small, large) = devices(0xee);
        assert!(matches!(copy(&large, &small, 0, MIB, &silent()), Err(Error::TooSmall { .. })));
        assert_eq!(fs::read(&small).unwrap()[0], 1);
    }
}
