//! Instants, in milliseconds since 1970, and the pace of retries.

use std::time::Duration;

use ballast_backup::Settings;
use jiff::Timestamp;

/// How far the source's clock may be ahead of this one.
const MAX_SKEW_MS: u64 = 5 * 60 * 1000;
/// A standby that waits further ahead than this reports the clocks, because its lag means nothing.
const REPORTED_SKEW_MS: u64 = 30 * 1000;
/// An outage of the store is reported after this long.
const STORE_TIMEOUT: Duration = Duration::from_secs(20);

/// The present, in milliseconds since 1970.
pub fn now_ms() -> u64 {
    std::time::UNIX_EPOCH.elapsed().map_or(0, |elapsed| elapsed.as_millis() as u64)
}

/// Formats milliseconds since 1970, such as `2027-01-01T12:00:00.250Z`.
pub fn rfc3339(instant_ms: u64) -> String {
    format!("{:.3}", timestamp(instant_ms))
}

pub(crate) fn timestamp(instant_ms: u64) -> Timestamp {
    i64::try_from(instant_ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok()).unwrap_or(Timestamp::MAX)
}

/// Whether only a wrong clock can explain this instant.
pub(crate) fn is_in_future(instant_ms: u64) -> bool {
    instant_ms > now_ms() + MAX_SKEW_MS
}

/// Whether this instant is further ahead than synchronised clocks would be.
pub(crate) fn is_suspect(instant_ms: u64) -> bool {
    instant_ms > now_ms() + REPORTED_SKEW_MS
}

/// The pause after this many consecutive failures.
pub(crate) fn backoff(interval: Duration, failures: u32) -> Duration {
    interval.min(Duration::from_secs(1)) * (1 << failures.min(4))
}

/// The callers retry by themselves.
pub(crate) fn with_store_timeout(settings: &Settings) -> Settings {
    let mut settings = settings.clone();
    settings.retry_for.get_or_insert(STORE_TIMEOUT);
    settings
}
