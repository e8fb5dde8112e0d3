//! Recent device latency, in a form that can be compared between pools.
//!
//! A busy disk takes longer than an idle one without being worse. Each sample is therefore divided by
//! the square root of the work in flight: a disk that is only saturated then stays near its idle figure,
//! and one that delays every operation still stands out. The result is the lowest of the last three
//! one-second means, so a single stall does not show.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

const WINDOW: Duration = Duration::from_secs(1);
const WINDOWS: usize = 3;
/// An idle pool has no figure after this long.
const LIFETIME: Duration = Duration::from_secs(60);
/// Blocks that count as one unit of work.
const UNIT_BLOCKS: u64 = 8;

/// A pool's latency, corrected for its load. `None` without recent samples.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct DiskLatency {
    /// Of writing and flushing a journal batch.
    pub write: Option<Duration>,
    /// Of a read that no cache served.
    pub read: Option<Duration>,
}

impl DiskLatency {
    /// The figures that another pool has reported.
    pub fn new(write: Option<Duration>, read: Option<Duration>) -> Self {
        Self { write, read }
    }
}

#[derive(Debug, Default)]
struct Series {
    means: VecDeque<Duration>,
    /// When the open window started, and the sum and number of its samples.
    open: Option<(Instant, Duration, u32)>,
    last: Option<Instant>,
}

impl Series {
    fn record(&mut self, began: Instant, now: Instant, units: u64) {
        if self.last.replace(now).is_some_and(|last| began.saturating_duration_since(last) > LIFETIME) {
            (self.means, self.open) = (VecDeque::new(), None);
        }
        let took = now - began;
        let (start, sum, count) = self.open.get_or_insert((began, Duration::ZERO, 0));
        (*sum, *count) = (*sum + took.div_f64((units.max(1) as f64).sqrt()), *count + 1);
        if now - *start >= WINDOW {
            // One long operation fills every window that it spans.
            let spanned = (took.as_secs() as usize).clamp(1, WINDOWS);
            self.means.extend(std::iter::repeat_n(*sum / *count, spanned));
            self.means.drain(..self.means.len().saturating_sub(WINDOWS));
            self.open = None;
        }
    }

    /// The highest recent mean, including that of the open window.
    fn peak(&self, now: Instant) -> Option<Duration> {
        self.last.filter(|last| now - *last < LIFETIME)?;
        self.means.iter().copied().chain(self.open.map(|(_, sum, count)| sum / count)).max()
    }

    fn recent(&self, now: Instant) -> Option<Duration> {
        let is_known = self.means.len() == WINDOWS && self.last.is_some_and(|last| now - last < LIFETIME);
        self.means.iter().min().copied().filter(|_| is_known)
    }
}

/// Measures one pool.
#[derive(Debug, Default)]
pub(crate) struct Meter {
    /// Also when the batch in flight started.
    writes: Mutex<(Series, Option<Instant>)>,
    reads: Mutex<Series>,
    read_units: AtomicU64,
    #[cfg(feature = "sim")]
    simulated: Mutex<Option<DiskLatency>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Meter {
    /// Times a batch with this many blocks.
    pub(crate) fn write<T>(&self, blocks: u64, work: impl FnOnce() -> T) -> T {
        let began = Instant::now();
        lock(&self.writes).1 = Some(began);
        let result = work();
        let (series, in_flight) = &mut *lock(&self.writes);
        series.record(began, Instant::now(), blocks.div_ceil(UNIT_BLOCKS));
        *in_flight = None;
        result
    }

    /// Times a read until the result is dropped.
    pub(crate) fn begin_read(&self, blocks: usize) -> TimedRead<'_> {
        let units = (blocks as u64).div_ceil(UNIT_BLOCKS);
        let in_flight = self.read_units.fetch_add(units, Ordering::Relaxed) + units;
        TimedRead { meter: self, began: Instant::now(), units, in_flight }
    }

    pub(crate) fn recent(&self) -> DiskLatency {
        #[cfg(feature = "sim")]
        if let Some(simulated) = *lock(&self.simulated) {
            return simulated;
        }
        let (writes, reads) = (lock(&self.writes), lock(&self.reads));
        let now = Instant::now();
        let stalled = writes.1.map(|began| now - began).filter(|age| *age >= WINDOW * WINDOWS as u32);
        DiskLatency { write: stalled.or(writes.0.recent(now)), read: reads.recent(now) }
    }

    /// Like [`Self::recent`], but the worst figure. It rises with the first slow operation.
    pub(crate) fn peak(&self) -> DiskLatency {
        #[cfg(feature = "sim")]
        if let Some(simulated) = *lock(&self.simulated) {
            return simulated;
        }
        let (writes, reads) = (lock(&self.writes), lock(&self.reads));
        let now = Instant::now();
        let in_flight = writes.1.map(|began| now - began).filter(|age| *age >= WINDOW / 4);
        DiskLatency { write: in_flight.max(writes.0.peak(now)), read: reads.peak(now) }
    }

    #[cfg(feature = "sim")]
    pub(crate) fn simulate(&self, latency: DiskLatency) {
        *lock(&self.simulated) = Some(latency);
    }
}

pub(crate) struct TimedRead<'a> {
    meter: &'a Meter,
    began: Instant,
    units: u64,
    in_flight: u64,
}

impl Drop for TimedRead<'_> {
    fn drop(&mut self) {
        let in_flight = self.meter.read_units.fetch_sub(self.units, Ordering::Relaxed).max(self.in_flight);
        let mut reads = lock(&self.meter.reads);
        reads.record(self.began, Instant::now(), in_flight);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MILLI: Duration = Duration::from_millis(1);

    /// Runs operations of one duration back to back.
    fn run(series: &mut Series, now: &mut Instant, each: Duration, units: u64, total: Duration) {
        let end = *now + total;
        while *now < end {
            series.record(*now, *now + each, units);
            *now += each;
        }
    }

    #[test]
    fn only_a_lasting_delay_raises_the_figure() {
        let (mut series, mut now) = (Series::default(), Instant::now());
        run(&mut series, &mut now, MILLI, 1, 2 * WINDOW);
        assert_eq!(series.recent(now), None);
        run(&mut series, &mut now, MILLI, 1, WINDOW);
        run(&mut series, &mut now, 100 * MILLI, 1, 2 * WINDOW);
        assert_eq!(series.recent(now), Some(MILLI));
        assert_eq!(series.peak(now), Some(100 * MILLI));
        run(&mut series, &mut now, 100 * MILLI, 1, WINDOW);
        assert_eq!(series.recent(now), Some(100 * MILLI));
        assert_eq!(series.recent(now + LIFETIME), None);
        run(&mut series, &mut now, 8 * MILLI, 64, WINDOW);
        assert_eq!(series.recent(now), Some(MILLI), "a full queue");
        run(&mut series, &mut now, 5 * WINDOW, 1, WINDOW);
        assert_eq!(series.recent(now), Some(5 * WINDOW));
    }
}
