//! Blocks that could not be read, or were not what had been written. One now and then is what checksums and replicas are for;
//! many in a short time are a device that dies, and somebody should be told before it does.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// So many within this time are a failing device.
const MANY: u32 = 32;
const SHORT: Duration = Duration::from_secs(3600);

/// The bad blocks of one device, since the pool was opened. One that is met twice counts twice.
#[derive(Debug, Default)]
pub(crate) struct BadBlocks {
    count: AtomicU64,
    /// When the hour began, and how many came since.
    recent: Mutex<Option<(Instant, u32)>>,
}

impl BadBlocks {
    pub(crate) fn count(&self) -> u64 {
        self.count.load(Ordering::Relaxed)
    }

    /// Counts one; `true`: the device is failing, and this is the moment to say so.
    fn add(&self, now: Instant) -> bool {
        self.count.fetch_add(1, Ordering::Relaxed);
        let mut recent = self.recent.lock().unwrap_or_else(PoisonError::into_inner);
        let (since, blocks) = recent.filter(|(since, _)| now.duration_since(*since) < SHORT).unwrap_or((now, 0));
        *recent = Some((since, blocks.saturating_add(1)));
        blocks + 1 == MANY
    }

    pub(crate) fn note(&self, device: &str) {
        if self.add(Instant::now()) {
            tracing::error!(
                device,
                "{MANY} blocks could not be read or were damaged within an hour: the device is failing. Replace it"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_in_a_short_time_are_told_once() {
        let bad = BadBlocks::default();
        let begun = Instant::now();
        let at = |seconds| begun + Duration::from_secs(seconds);
        // One in two minutes is not many.
        assert!((0..1000).all(|nth| !bad.add(at(nth * 120))));
        let told = (0..1000).filter(|nth| bad.add(at(200_000 + nth))).count();
        assert_eq!((told, bad.count()), (1, 2000));
    }
}
