//! The token buckets of a volume. No I/O: the caller passes the time.
//!
//! A command starts when no bucket is in debt, and is then charged in full. So a command of any size
//! passes, and those after it wait until the debt is repaid.

use std::num::NonZeroU32;
use std::time::Duration;

use ballast_api::IoLimits;
use tokio::time::Instant;

/// An idle volume accumulates tokens for at most this long. The burst also absorbs late timers.
const BURST: Duration = Duration::from_millis(100);
/// Balances count billionths of a token, so that a refill per nanosecond is exact.
const SCALE: i128 = 1_000_000_000;

#[derive(Debug)]
struct Bucket {
    /// Tokens per second; positive.
    rate: i128,
    balance: i128,
}

impl Bucket {
    /// A new bucket is full. One that replaces `old` keeps its debt, and repays it at the new rate.
    fn new(limit: Option<NonZeroU32>, tokens_per_unit: i128, old: Option<&Self>) -> Option<Self> {
        let mut bucket = Self { rate: i128::from(limit?.get()) * tokens_per_unit, balance: 0 };
        bucket.balance = old.map_or(i128::MAX, |old| old.balance).min(bucket.earned_in(BURST));
        Some(bucket)
    }

    fn earned_in(&self, time: Duration) -> i128 {
        self.rate * i128::from(u64::try_from(time.as_nanos()).unwrap_or(u64::MAX))
    }

    fn delay(&self) -> Duration {
        let nanos = self.balance.min(0).unsigned_abs().div_ceil(self.rate.unsigned_abs());
        Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
    }
}

#[derive(Debug)]
pub(super) struct Buckets {
    commands: Option<Bucket>,
    bytes: Option<Bucket>,
    refilled: Instant,
}

impl Buckets {
    pub(super) fn unlimited(now: Instant) -> Self {
        Self { commands: None, bytes: None, refilled: now }
    }

    pub(super) fn set_limits(&mut self, now: Instant, limits: IoLimits) {
        self.refill(now);
        self.commands = Bucket::new(limits.iops, 1, self.commands.as_ref());
        self.bytes = Bucket::new(limits.mib_per_second, 1 << 20, self.bytes.as_ref());
    }

    /// The time until the next command may start.
    pub(super) fn delay(&mut self, now: Instant) -> Duration {
        self.refill(now);
        self.commands.iter().chain(&self.bytes).map(Bucket::delay).max().unwrap_or_default()
    }

    /// Charges one command of `bytes`.
    pub(super) fn charge(&mut self, bytes: u64) {
        for (bucket, tokens) in [(&mut self.commands, 1), (&mut self.bytes, bytes)] {
            if let Some(bucket) = bucket {
                bucket.balance -= i128::from(tokens) * SCALE;
            }
        }
    }

    fn refill(&mut self, now: Instant) {
        let elapsed = now.saturating_duration_since(self.refilled);
        self.refilled += elapsed;
        for bucket in self.commands.iter_mut().chain(&mut self.bytes) {
            bucket.balance = (bucket.balance + bucket.earned_in(elapsed)).min(bucket.earned_in(BURST));
        }
    }
}
