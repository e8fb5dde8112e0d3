//! Makes a volume equal to one of its snapshots.

use std::collections::VecDeque;
use std::ops::Range;

use ballast_backup::volume::{Change, MAX_IO, Source as _};
use ballast_backup::{OnProgress, Phase, Progress};
use futures_util::StreamExt as _;
use futures_util::future::try_join_all;
use futures_util::stream::FuturesUnordered;

use super::writer::Writer;
use crate::error::Error;
use crate::source::PoolSource;

const JOBS_IN_FLIGHT: usize = 16;
/// Each range of a job is a read and at least one write of the volume.
const RANGES_PER_JOB: usize = 16;

enum Job {
    Unmap(Range<u64>),
    /// At most [`MAX_IO`] in all.
    Copy(Vec<Range<u64>>),
}

/// What a pass over the volume does. Each counts bytes to write; unmapping needs no space.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Pass {
    /// Reads only maps, and gives an upper bound.
    Estimate,
    /// Compares the data.
    Measure,
    Write,
}

async fn run(job: Job, pass: Pass, target: &PoolSource, writer: Writer<'_>) -> Result<u64, Error> {
    let ranges = match (job, pass) {
        (Job::Unmap(range), Pass::Write) => return writer.unmap(range).await.map(|()| 0),
        (Job::Unmap(_), _) => return Ok(0),
        (Job::Copy(ranges), Pass::Estimate) => return Ok(ranges.iter().map(|range| range.end - range.start).sum()),
        (Job::Copy(ranges), _) => ranges,
    };
    let mut data = target.read(&ranges).await.map_err(Error::unbox)?;
    let mut puts = Vec::with_capacity(ranges.len());
    for range in ranges {
        let (offset, part) = (range.start, data.split_to((range.end - range.start) as usize));
        puts.push(async move {
            if pass == Pass::Write { writer.put(offset, part).await } else { writer.measure(offset, part).await }
        });
    }
    Ok(try_join_all(puts).await?.into_iter().sum())
}

/// The pages of a list of changes, read in ascending order.
struct Pages<'a> {
    snapshot: &'a PoolSource,
    base: Option<&'a str>,
    ranges: VecDeque<Range<u64>>,
    /// Where the next page starts.
    end: u64,
}

impl<'a> Pages<'a> {
    fn new(snapshot: &'a PoolSource, base: Option<&'a PoolSource>) -> Self {
        Self { snapshot, base: base.map(|base| base.info().snapshot_id.as_str()), ranges: VecDeque::new(), end: 0 }
    }

    /// Whether the block at `at` is listed, and an offset up to which the next blocks are alike. `at` must
    /// not decrease between calls.
    async fn run_at(&mut self, at: u64) -> Result<(bool, u64), Error> {
        if at >= self.snapshot.info().size {
            return Ok((false, u64::MAX));
        }
        if at >= self.end {
            let page = self.snapshot.changes(self.base, at).await.map_err(Error::unbox)?;
            self.ranges = page.changes.into_iter().map(|(Change::Data(range) | Change::Hole(range))| range).collect();
            self.end = page.end;
        }
        while self.ranges.front().is_some_and(|range| range.end <= at) {
            self.ranges.pop_front();
        }
        Ok(match self.ranges.front() {
            Some(range) if range.start <= at => (true, range.end),
            Some(range) => (false, range.start),
            None => (false, self.end),
        })
    }
}

/// Divides the volume into jobs.
struct Plan<'a> {
    /// The blocks that may differ from the target; `None` if all may.
    suspect: Option<Pages<'a>>,
    /// The target's mapped blocks.
    mapped: Pages<'a>,
    at: u64,
    size: u64,
    batch: Vec<Range<u64>>,
}

impl Plan<'_> {
    async fn next(&mut self) -> Result<Option<Job>, Error> {
        while self.at < self.size && self.batch.len() < RANGES_PER_JOB {
            let free = MAX_IO - self.batch.iter().map(|range| range.end - range.start).sum::<u64>();
            if free == 0 {
                break;
            }
            let start = self.at;
            let (is_suspect, end) = match &mut self.suspect {
                Some(pages) => pages.run_at(start).await?,
                None => (true, self.size),
            };
            self.at = end.min(self.size);
            if is_suspect {
                let (is_mapped, end) = self.mapped.run_at(start).await?;
                self.at = self.at.min(end);
                if !is_mapped {
                    return Ok(Some(Job::Unmap(start..self.at)));
                }
                self.at = self.at.min(start + free);
                self.batch.push(start..self.at);
            }
        }
        Ok((!self.batch.is_empty()).then(|| Job::Copy(std::mem::take(&mut self.batch))))
    }
}

/// Reads the whole list of the changes from an older to a newer snapshot.
pub(super) async fn check_changes((older, newer): (&PoolSource, &PoolSource)) -> Result<(), Error> {
    let mut at = 0;
    while at < newer.info().size {
        at = newer.changes(Some(&older.info().snapshot_id), at).await.map_err(Error::unbox)?.end;
    }
    Ok(())
}

/// With `between`, an older and a newer snapshot, it visits only the blocks in which those differ.
pub(super) async fn visit(
    pass: Pass,
    writer: Writer<'_>,
    target: &PoolSource,
    between: Option<(&PoolSource, &PoolSource)>,
    progress: OnProgress<'_>,
) -> Result<u64, Error> {
    let size = writer.0.blocks().bytes();
    let suspect = between.map(|(older, newer)| Pages::new(newer, Some(older)));
    let mut plan = Plan { suspect, mapped: Pages::new(target, None), at: 0, size, batch: Vec::new() };
    let (mut jobs, mut bytes) = (FuturesUnordered::new(), 0);
    loop {
        while jobs.len() < JOBS_IN_FLIGHT {
            let Some(job) = plan.next().await? else { break };
            jobs.push(run(job, pass, target, writer));
        }
        let (phase, transferred_bytes) =
            if pass == Pass::Write { (Phase::Restoring, bytes) } else { (Phase::Verifying, 0) };
        progress(Progress { phase, done: plan.at, total: size, transferred_bytes });
        let Some(counted) = jobs.next().await else { return Ok(bytes) };
        bytes += counted?;
    }
}
