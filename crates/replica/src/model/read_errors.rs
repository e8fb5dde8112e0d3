//! Decides when a pool's read errors are frequent enough to move its leaders. No I/O.

use std::time::Duration;

use tokio::time::Instant;

/// A single bad sector, which a repair fixes, stays below this.
const THRESHOLD: u32 = 8;
/// A pool that leads nothing reads little, so the verdict outlasts the last error by this long.
const MEMORY: Duration = Duration::from_secs(600);

/// The number of read errors without a pause of [`MEMORY`], and the time of the last.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ReadErrors(Option<(u32, Instant)>);

impl ReadErrors {
    fn count(self, now: Instant) -> u32 {
        self.0.filter(|(_, last)| now - *last < MEMORY).map_or(0, |(count, _)| count)
    }

    pub(crate) fn record(&mut self, now: Instant) {
        self.0 = Some((self.count(now).saturating_add(1), now));
    }

    pub(crate) fn is_failing(self, now: Instant) -> bool {
        self.count(now) >= THRESHOLD
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_series_of_errors_makes_a_pool_failing() {
        let (mut errors, start) = (ReadErrors::default(), Instant::now());
        (0..=THRESHOLD).for_each(|nth| errors.record(start + nth * MEMORY));
        let now = start + THRESHOLD * MEMORY;
        assert!(!errors.is_failing(now));
        (1..THRESHOLD).for_each(|_| errors.record(now));
        assert!(errors.is_failing(now) && !errors.is_failing(now + MEMORY));
    }
}
