//! Reads and writes a block device.

use std::fs::File;
use std::io::{self, Seek as _, SeekFrom};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use ballast_backup::Digest;
use ballast_backup::volume::{BLOCK, MAX_IO};
use rustix::fs::Advice;

use super::error::Error;
use super::stream::Contents;
use crate::report::Reporter;

/// Bounds the dirty pages, which count against the pod's memory.
const SYNC_BYTES: usize = 32 << 20;

pub(super) fn len(path: &Path) -> Result<u64, Error> {
    File::open(path).and_then(|mut file| file.seek(SeekFrom::End(0))).map_err(Error::at(path))
}

/// The digest of the first `len` bytes, as the device has them and not the cache.
pub(super) fn digest(path: &Path, len: u64, reporter: &Reporter) -> Result<String, Error> {
    reporter.stage("Reading the device", len, 0);
    let read = || {
        let (file, mut digest, mut buffer) = (File::open(path)?, Digest::default(), vec![0; MAX_IO as usize]);
        rustix::fs::fadvise(&file, 0, None, Advice::DontNeed)?;
        for offset in (0..len).step_by(buffer.len()) {
            let chunk = &mut buffer[..MAX_IO.min(len - offset) as usize];
            file.read_exact_at(chunk, offset)?;
            digest.update(offset, chunk);
            reporter.add(chunk.len() as u64, 0);
        }
        io::Result::Ok(digest.finish())
    };
    read().map_err(Error::at(path))
}

/// Writes the blocks that differ. So a second attempt continues the first, a plain volume stays thin, and an
/// encrypted one, which reads as noise until it is written, gets its zeroes.
pub(super) async fn fill(path: &Path, needed: u64, mut contents: Contents<'_>) -> Result<(), Error> {
    let actual = len(path)?;
    if actual < needed {
        return Err(Error::TooSmall { actual, needed });
    }
    let file = File::options().read(true).write(true).open(path).map_err(Error::at(path))?;
    let (mut buffer, mut dirty) = (vec![0; MAX_IO as usize], 0);
    while let Some((offset, data)) = contents.next().await? {
        // The backup is padded to whole blocks.
        let data = &data[..needed.saturating_sub(offset).min(data.len() as u64) as usize];
        dirty += overwrite(&file, offset, data, &mut buffer[..data.len()]).map_err(Error::at(path))?;
        if dirty >= SYNC_BYTES {
            file.sync_data().map_err(Error::at(path))?;
            dirty = 0;
        }
    }
    file.sync_all().map_err(Error::at(path))
}

/// Returns the bytes written.
fn overwrite(file: &File, offset: u64, new: &[u8], old: &mut [u8]) -> io::Result<usize> {
    file.read_exact_at(old, offset)?;
    let (block, mut written) = (BLOCK as usize, 0);
    let differs: Vec<bool> = new.chunks(block).zip(old.chunks(block)).map(|(new, old)| new != old).collect();
    let mut start = 0;
    for run in differs.chunk_by(|one, next| one == next) {
        let end = new.len().min(start + run.len() * block);
        if run[0] {
            file.write_all_at(&new[start..end], offset + start as u64)?;
            written += end - start;
        }
        start = end;
    }
    Ok(written)
}
