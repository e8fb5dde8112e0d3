//! Delays between retries.

use std::time::Duration;

/// `first`, doubled `times` times, and at most `max`.
pub(crate) fn doubled(first: Duration, times: u32, max: Duration) -> Duration {
    first.saturating_mul(2u32.saturating_pow(times)).min(max)
}
