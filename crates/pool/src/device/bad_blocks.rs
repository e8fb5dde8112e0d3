//! Counts unreadable and corrupt blocks. Checksums and replicas deal with occasional ones. Many in
//! a short time indicate a failing device, which is reported so that it can be replaced in time.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// This many bad blocks within [`WINDOW`] indicate a failing device.
const THRESHOLD: u32 = 32;
const WINDOW: Duration = Duration::from_secs(3600);

/// The bad blocks of one device since the pool was opened. A block counts each time it is found.
#[derive(Debug, Default)]
pub(crate) struct BadBlocks {
    count: AtomicU64,
    /// The start of the current window, and the bad blocks in it.
    recent: Mutex<Option<(Instant, u32)>>,
    /// Whether any window has reached the threshold.
    is_failing: AtomicBool,
}

impl BadBlocks {
    pub(crate) fn count(&self) -> u64 {
        self.count.load(Ordering::Relaxed)
    }

    pub(crate) fn is_failing(&self) -> bool {
        self.is_failing.load(Ordering::Relaxed)
    }

    /// Counts a bad block. Returns `true` once per window, when the count reaches the threshold.
    fn add(&self, now: Instant) -> bool {
        self.count.fetch_add(1, Ordering::Relaxed);
        let mut recent = self.recent.lock().unwrap_or_else(PoisonError::into_inner);
        let (since, blocks) = recent.filter(|(since, _)| now.duration_since(*since) < WINDOW).unwrap_or((now, 0));
        *recent = Some((since, blocks.saturating_add(1)));
        blocks + 1 == THRESHOLD
    }

    pub(crate) fn note(&self, device: &str) {
        if self.add(Instant::now()) {
            self.is_failing.store(true, Ordering::Relaxed);
            tracing::error!(
                device,
                "{THRESHOLD} blocks could not be read or were damaged within an hour: the device is failing. Replace it"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_of_bad_blocks_is_reported_once() {
        let bad = BadBlocks::default();
        let begun = Instant::now();
        let at = |seconds| begun + Duration::from_secs(seconds);
        // One every two minutes stays below the threshold.
        assert!((0..1000).all(|nth| !bad.add(at(nth * 120))));
        let reports = (0..1000).filter(|nth| bad.add(at(200_000 + nth))).count();
        assert_eq!((reports, bad.count()), (1, 2000));
    }
}
