//! The writer of `kubectl ballast self-test`, and the check of a snapshot of its file.
//!
//! Writes are numbered, and go round a file of [`SLOTS`] blocks. Each block is read and compared before it is
//! overwritten, and once more at the end, so every acknowledged write is checked. Direct I/O keeps the node's page
//! cache from answering those reads.

use std::fs::{File, OpenOptions};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::time::{Duration, Instant};

use rustix::fs::{OFlags, fstatvfs};
use serde::{Deserialize, Serialize};
use twox_hash::XxHash3_64;

use crate::error::{Context as _, Error, Result};
use crate::report::{Failure, Progress, Reporter};

const FILE: &str = "self-test";
const BLOCK: usize = 4096;
const SLOTS: u64 = 1024;
/// Odd, so that consecutive writes are far apart and still visit every slot.
const STRIDE: u64 = 397;
/// Latency is measured for this many writes or this long, whichever comes first.
const MEASURED: (usize, Duration) = (2000, Duration::from_secs(20));
/// Between later writes, so that they take little from other volumes.
const REST: Duration = Duration::from_millis(10);
/// As many as fit in a termination message.
const SLOWEST: usize = 100;
const WRITING: &str = "Writing";

/// Percentiles of a request's duration, in microseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Latency {
    /// Half of the requests were faster.
    pub median_us: u64,
    /// All but a hundredth were faster.
    pub p99_us: u64,
}

/// The outcome of [`write()`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Written {
    /// The number of writes. Each was read back.
    pub writes: u64,
    /// Of a read of 4 KiB.
    pub read: Latency,
    /// Of a write of 4 KiB and its flush.
    pub write: Latency,
    /// The numbers of the slowest writes, each with its milliseconds, including the read before it.
    pub slowest: Vec<(u64, u64)>,
}

/// The number of acknowledged writes, once the latency has been measured.
pub fn acknowledged(progress: &Progress) -> Option<u64> {
    (progress.stage == WRITING && progress.bytes > 0).then_some(progress.bytes / BLOCK as u64)
}

/// Writes to a new file in `directory` until its file system has grown by half.
pub fn write(directory: &Path, reporter: &Reporter) -> Result<Written, Failure> {
    let path = directory.join(FILE);
    let ring = Ring { file: direct().write(true).create_new(true).open(&path).to("create", &path)?, path: &path };
    File::open(directory).and_then(|directory| directory.sync_all()).to("flush", directory)?;
    let size = || fstatvfs(&ring.file).map(|space| space.f_blocks).to("measure", directory);
    let before = size()?;
    Ok(ring.write_until(reporter, || Ok(size()? > before + before / 2))?)
}

/// Checks that a copy of the directory shows one instant, after at least `writes` writes. Returns their number.
pub fn check(directory: &Path, writes: u64) -> Result<u64, Failure> {
    let path = directory.join(FILE);
    Ok(Ring { file: direct().open(&path).to("open", &path)?, path: &path }.instant(writes)?)
}

fn direct() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.read(true).custom_flags(OFlags::DIRECT.bits().cast_signed());
    options
}

#[derive(PartialEq)]
#[repr(align(4096))]
struct Block([u8; BLOCK]);

impl Block {
    /// The write's number, and then words that depend on it and on their position.
    fn of(number: u64) -> Self {
        let mut block = Self([0; BLOCK]);
        for (index, word) in block.0.as_chunks_mut::<8>().0.iter_mut().enumerate() {
            *word = if index == 0 { number } else { XxHash3_64::oneshot_with_seed(number, &index.to_le_bytes()) }
                .to_le_bytes();
        }
        block
    }

    fn number(&self) -> u64 {
        u64::from_le_bytes(self.0.as_chunks::<8>().0[0])
    }
}

struct Ring<'a> {
    file: File,
    path: &'a Path,
}

impl Ring<'_> {
    fn offset(number: u64) -> u64 {
        number % SLOTS * STRIDE % SLOTS * BLOCK as u64
    }

    fn put(&self, number: u64) -> Result<()> {
        self.file.write_all_at(&Block::of(number).0, Self::offset(number)).to("write", self.path)
    }

    /// The block in the slot of this write.
    fn get(&self, number: u64) -> Result<Block> {
        let mut block = Block([0; BLOCK]);
        self.file.read_exact_at(&mut block.0, Self::offset(number)).to("read", self.path)?;
        Ok(block)
    }

    fn expect(&self, number: u64) -> Result<()> {
        let found = self.get(number)?;
        if found == Block::of(number) {
            return Ok(());
        }
        Err(Error::LostWrite { number, found: (found == Block::of(found.number())).then(|| found.number()) })
    }

    fn write_until(&self, reporter: &Reporter, mut is_done: impl FnMut() -> Result<bool>) -> Result<Written> {
        reporter.stage("Measuring", 0, 0);
        (0..SLOTS).try_for_each(|number| self.put(number))?;
        self.file.sync_all().to("flush", self.path)?;
        let (mut next, mut reads, mut writes, began) = (SLOTS, Vec::new(), Vec::new(), Instant::now());
        while writes.is_empty() || (writes.len() < MEASURED.0 && began.elapsed() < MEASURED.1) {
            let (read, write) = self.replace(next)?;
            reads.push(read);
            writes.push(write);
            next += 1;
        }
        reporter.stage(WRITING, 0, 0);
        reporter.add(next * BLOCK as u64, 0);
        let mut slowest = Vec::new();
        while !is_done()? {
            let (read, write) = self.replace(next)?;
            slowest.push((next, (read + write).as_millis() as u64));
            slowest.sort_by_key(|(_, milliseconds)| std::cmp::Reverse(*milliseconds));
            slowest.truncate(SLOWEST);
            next += 1;
            reporter.add(BLOCK as u64, 0);
            std::thread::sleep(REST);
        }
        (next - SLOTS..next).try_for_each(|number| self.expect(number))?;
        Ok(Written { writes: next, read: latency(reads), write: latency(writes), slowest })
    }

    /// Checks a slot, and overwrites it durably. Returns how long each took.
    fn replace(&self, number: u64) -> Result<(Duration, Duration)> {
        let began = Instant::now();
        self.expect(number - SLOTS)?;
        let read = began.elapsed();
        self.put(number)?;
        self.file.sync_data().to("flush", self.path)?;
        Ok((read, began.elapsed() - read))
    }

    fn instant(&self, at_least: u64) -> Result<u64> {
        let mut writes = at_least.max(SLOTS);
        for slot in 0..SLOTS {
            let block = self.get(slot)?;
            if block == Block::of(block.number()) {
                writes = writes.max(block.number().saturating_add(1));
            }
        }
        (writes - SLOTS..writes).try_for_each(|number| self.expect(number))?;
        Ok(writes)
    }
}

fn latency(mut samples: Vec<Duration>) -> Latency {
    samples.sort();
    let at = |percent: usize| samples[(samples.len() - 1) * percent / 100].as_micros() as u64;
    Latency { median_us: at(50), p99_us: at(99) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ring(writes: u64) -> Ring<'static> {
        let ring = Ring { file: tempfile::tempfile().unwrap(), path: Path::new(FILE) };
        (0..writes).for_each(|number| ring.put(number).unwrap());
        ring
    }

    fn lost<T: std::fmt::Debug>(result: Result<T>) -> (u64, Option<u64>) {
        match result {
            Err(Error::LostWrite { number, found }) => (number, found),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_snapshot_must_show_one_instant_that_is_late_enough() {
        let ring = ring(3000);
        assert_eq!(ring.instant(2500).unwrap(), 3000);
        assert_eq!(lost(ring.instant(3001)), (3000, Some(3000 - SLOTS)));
        ring.put(2900 - SLOTS).unwrap();
        assert_eq!(lost(ring.instant(0)), (2900, Some(2900 - SLOTS)));
    }

    #[test]
    fn a_changed_byte_is_found_before_the_block_is_overwritten() {
        let ring = ring(SLOTS);
        ring.file.write_all_at(&[!Block::of(5).0[4000]], Ring::offset(5) + 4000).unwrap();
        ring.replace(SLOTS + 4).unwrap();
        assert_eq!(lost(ring.replace(SLOTS + 5)), (5, None));
    }

    #[test]
    fn the_last_writes_are_checked_too() {
        let (ring, reporter) = (ring(0), Reporter::new(|_| {}));
        let written = ring.write_until(&reporter, || Ok(true)).unwrap();
        assert_eq!(ring.instant(0).unwrap(), written.writes);
        let mut undone = 0;
        let undo_the_last_write = || {
            undone = ring.instant(0)? - 1;
            ring.put(undone - SLOTS).map(|()| true)
        };
        let result = ring.write_until(&reporter, undo_the_last_write);
        assert_eq!(lost(result), (undone, Some(undone - SLOTS)));
    }
}
